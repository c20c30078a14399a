"""shardctl config: shows and changes the configuration of a running server."""

from __future__ import annotations

import re
from typing import Final

import click

from protocol.client.redaction import REDACTED
from protocol.settings.words import bytes_of
from shardctl.common.client import Client, Target, config_of
from shardctl.common.completion import directives
from shardctl.common.escaping import printable
from shardctl.common.options import EXIT_NO, print_json, server_command


@click.group()
def config() -> None:
    """Read and change the configuration of a running server."""


@config.command("get")
@click.argument(
    "patterns", nargs=-1, required=True, metavar="PATTERN...", shell_complete=directives
)
@server_command
def config_get(target: Target, as_json: bool, patterns: tuple[str, ...]) -> None:
    """Show the directives that match PATTERN, with their values.

    Prints "name value" lines in config file syntax. Exits with 1 if nothing matches. A wildcard
    does not match dashboard-password or sentinel-auth-pass, so name them to copy them.
    """
    with Client(target) as client:
        found = dict(sorted(config_of(client, *patterns).items()))
    if as_json:
        print_json(found)
    else:
        for name, value in found.items():
            click.echo(f"{name} {quoted(value)}")
    click.get_current_context().exit(0 if found else EXIT_NO)


@config.command("set")
@click.argument(
    "pairs", nargs=-1, required=True, metavar="NAME VALUE...", shell_complete=directives
)
@server_command
def config_set(target: Target, as_json: bool, pairs: tuple[str, ...]) -> None:
    """Set one or more directives atomically.

    Changes are lost at restart unless you run "shardctl config rewrite". If a value starts with a
    dash, put "--" before the first name.
    """
    if len(pairs) % 2:
        name = re.split(r"[=\s]", pairs[-1])[0]  # the rest may be a password
        raise click.UsageError(f"{name} has no value")
    with Client(target) as client:
        client.call("CONFIG", "SET", *pairs)
    if as_json:
        changed = zip(pairs[::2], pairs[1::2], strict=True)
        print_json({name: _redacted(name, value) for name, value in changed})


@config.command("rewrite")
@server_command
def config_rewrite(target: Target, as_json: bool) -> None:
    """Save the running configuration to the server's config file.

    ACL users are saved too, unless the server has an aclfile; use ACL SAVE for that.
    """
    with Client(target) as client:
        client.call("CONFIG", "REWRITE")
    if as_json:
        print_json({"rewritten": True})


@config.command("diff")
@click.argument("file", required=False, type=click.Path(exists=True, dir_okay=False))
@server_command
def config_diff(target: Target, as_json: bool, file: str | None) -> None:
    """Show the directives that differ from the defaults, or from a config FILE.

    Each line shows the running value, then the expected value after "#". Passwords are redacted.
    With FILE, exits with 1 if there are differences.
    """
    expected = _expected(file)
    with Client(target) as client:
        running = config_of(client, *expected)
    found = {
        name: {"value": _redacted(name, value), "expected": _redacted(name, expected[name])}
        for name, value in sorted(running.items())
        if value != expected[name] and expected[name] not in DERIVED.get(name, ())
    }
    if as_json:
        print_json(found)
    else:
        for name, one in found.items():
            click.echo(f"{name} {quoted(one['value'])}  # {quoted(one['expected'])}")
    click.get_current_context().exit(EXIT_NO if file and found else 0)


DERIVED: Final = {
    "shards": ("0", "auto"),
    "io-workers": ("0",),
    "sched-batch": ("auto",),
    "key-group": ("",),
}
"""Values that mean "automatic". `diff` skips them, as CONFIG GET may show the resolved value."""
LOCAL: Final = re.compile(r"^\s*dir\s.*$", re.IGNORECASE | re.MULTILINE)
"""Matches `dir` lines, which would change our own working directory if loaded."""


def _redacted(name: str, value: str) -> str:
    """Return a directive's value for display, or "(redacted)" if it is a non-empty secret."""
    from router.config import is_sensitive

    return REDACTED if value and is_sensitive(bytes_of(name)) else value


def _expected(file: str | None) -> dict[str, str]:
    """Return each directive's value in the config `file`, or its default if not set there.

    If `file` is None, all values are defaults. `dir` is left out, because loading it would change
    this process's working directory.
    """
    from router.config import DIRECTIVES, Config, ConfigError
    from router.config.reader import read_text

    config = Config()
    config.opens_log = False
    if file is not None:
        try:
            config.load(LOCAL.sub("", read_text(file)))
        except ConfigError as error:
            raise click.ClickException(str(error).strip()) from None
    names = (one.name for one in DIRECTIVES if one.name != "dir")
    return {name: config.show(name) for name in names}


def quoted(value: str) -> str:
    """Format a value for a config file, quoting it if necessary."""
    plain = value and not any(character.isspace() or character in "\"'\\" for character in value)
    if plain and value.isprintable():
        return value
    text = value.replace("\\", "\\\\").replace('"', '\\"')
    text = text.replace("\n", "\\n").replace("\r", "\\r").replace("\t", "\\t")
    return f'"{printable(text)}"'
