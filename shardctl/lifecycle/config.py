"""shardctl config: shows and changes the configuration of a running server."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import click

from protocol.client.redaction import REDACTED
from protocol.settings.words import bytes_of
from shardctl.common.client import Client, ServerError, Target, config_of
from shardctl.common.completion import directives
from shardctl.common.escaping import printable
from shardctl.common.options import EXIT_NO, print_json, server_command
from shardctl.common.status import parse_info

if TYPE_CHECKING:
    from router.config import Config

UNKNOWN: Final = "ERR Unknown option or number of arguments for CONFIG SET"
QUOTE: Final = "Put a value with spaces in quotes"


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


class SetCommand(click.Command):
    """Does not repeat an unknown option, which may be a password that starts with a dash."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption:
            message = (
                'unknown option. If a value starts with a dash, put "--" before the first name'
            )
            raise click.UsageError(message, ctx) from None


@config.command("set", cls=SetCommand)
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
        if len(pairs) > 1 and (_names_secret(pairs[:-1]) or not _is_directive(pairs[-1])):
            raise click.UsageError(f"the last name has no value. {QUOTE}")
        raise click.UsageError(f"{_first_word(pairs[-1])} has no value")
    with Client(target) as client:
        try:
            client.call("CONFIG", "SET", *pairs)
        except ServerError as error:
            # The server quotes an unknown name, which may be a part of a password.
            if str(error).startswith(UNKNOWN) and _names_secret(pairs):
                raise ServerError(f"{UNKNOWN} - '{REDACTED}'. {QUOTE}") from None
            raise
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
    A value that the server has chosen, as under maxmemory-auto, matches the setting that asks for
    it, and a group member's replicaof is not compared. With FILE, exits with 1 if there are
    differences.
    """
    from router.config import DIRECTIVES, derived

    wanted = _load(file)
    expected: dict[str, str] = {
        one.name: wanted.show(one.name) for one in DIRECTIVES if one.name != "dir"
    }
    with Client(target) as client:
        running = config_of(client, *expected)
        health = parse_info(str(client.optional("INFO", "health")))
    if derived.FIELD in health:
        requested = derived.decode(health[derived.FIELD])
    else:  # Redis does not tell, and a user may lack INFO
        requested = {name: expected[name] for name in derived.predict(wanted)}
    if running.get("sentinel-group"):  # the sentinels decide, not the file
        del running["replicaof"]
    found = {
        name: {"value": _redacted(name, value), "expected": _redacted(name, expected[name])}
        for name, value in sorted(running.items())
        if expected[name] not in (value, requested.get(name))
    }
    if as_json:
        print_json(found)
    else:
        for name, one in found.items():
            click.echo(f"{name} {quoted(one['value'])}  # {quoted(one['expected'])}")
    click.get_current_context().exit(EXIT_NO if file and found else 0)


LOCAL: Final = re.compile(r"^\s*dir\s.*$", re.IGNORECASE | re.MULTILINE)
"""Matches `dir` lines, which would change our own working directory if loaded."""


def _first_word(name: str) -> str:
    return re.split(r"[=\s]", name)[0]  # the rest may be a password


def _is_directive(name: str) -> bool:
    from router.config import DIRECTIVES

    return any(one.name == name.lower() for one in DIRECTIVES)


def _names_secret(words: tuple[str, ...]) -> bool:
    from router.config import is_sensitive

    return any(is_sensitive(bytes_of(_first_word(word))) for word in words)


def _redacted(name: str, value: str) -> str:
    """Return a directive's value for display, or "(redacted)" if it is a non-empty secret."""
    from router.config import is_sensitive

    return REDACTED if value and is_sensitive(bytes_of(name)) else value


def _load(file: str | None) -> Config:
    """Return the configuration in `file`, or the defaults if that is None.

    `dir` is left out, because loading it would change this process's working directory.
    """
    from router.config import Config, ConfigError
    from router.config.reader import read_text

    config = Config()
    config.opens_log = False
    if file is not None:
        try:
            config.load(LOCAL.sub("", read_text(file)))
        except ConfigError as error:
            raise click.ClickException(str(error).strip()) from None
    return config


def quoted(value: str) -> str:
    """Format a value for a config file, quoting it if necessary."""
    plain = value and not any(character.isspace() or character in "\"'\\" for character in value)
    if plain and value.isprintable():
        return value
    text = value.replace("\\", "\\\\").replace('"', '\\"')
    text = text.replace("\n", "\\n").replace("\r", "\\r").replace("\t", "\\t")
    return f'"{printable(text)}"'
