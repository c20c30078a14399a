"""Defines the connection options, JSON output and exit codes that all subcommands share.

The exit codes are:

0  success, and everything is up
1  a failure or negative result, such as a process that is down or a slot that is unassigned
2  invalid command line
3  the server is unreachable, or is not shardis
4  the server refused: wrong password, no permission, or an invalid value
"""

from __future__ import annotations

import contextlib
import functools
import json
import re
import ssl
import sys
from collections.abc import Callable, Iterator
from typing import Any, Final, NoReturn

import click
from click.core import ParameterSource

from shardctl.common.client import (
    TIMEOUT_SECONDS,
    UNKNOWN_CA_CODES,
    ProtocolError,
    ServerError,
    Target,
)
from shardctl.common.escaping import printable
from shardctl.common.quantities import Duration
from shardctl.common.url import URL_SYNTAX, parse_url

EXIT_NO: Final = 1
EXIT_UNREACHABLE: Final = 3
EXIT_REFUSED: Final = 4
TIMEOUT_SECONDS_MAX: Final = 2**32


def parsed_by(parse: Callable[[str], Any]) -> Callable[[click.Context, click.Parameter, str], Any]:
    """Return an option callback that reports the ValueError of `parse` as a usage error."""

    def callback(context: click.Context, option: click.Parameter, text: str) -> Any:
        try:
            return parse(text)
        except ValueError as error:
            raise click.BadParameter(str(error)) from None

    return callback


def count_option[Command: Callable[..., Any]](
    default: int, allowed: click.IntRange, text: str
) -> Callable[[Command], Command]:
    """Return a decorator that adds the -n/--count option, with `text` as its help."""
    shown = default != 0
    return click.option(
        "-n", "--count", default=default, show_default=shown, type=allowed, help=text
    )


def _url_fields(text: str) -> dict[str, Any]:
    """Parse the --url option into `Target` fields.

    A database number in the URL is ignored, because subcommands work on all databases.
    """
    return parse_url(text)[0] if text else {}


DBFILENAME: Final = click.option(
    "--dbfilename",
    default="dump.rdb",
    show_default=True,
    help="The server's dbfilename (with --data).",
)


CONNECTION: Final = (
    click.option(
        "-h",
        "--host",
        default="127.0.0.1",
        show_default=True,
        envvar="SHARDCTL_HOST",
        help="Server hostname.",
    ),
    click.option(
        "-p",
        "--port",
        default=6379,
        show_default=True,
        type=click.IntRange(1, 65535),
        envvar="SHARDCTL_PORT",
        help="Server port.",
    ),
    click.option(
        "-s", "--socket", "path", default="", help="Unix socket path (overrides host and port)."
    ),
    click.option(
        "-u",
        "--url",
        default="",
        metavar="URL",
        callback=parsed_by(_url_fields),
        help=f"Server URL: {URL_SYNTAX}. Other options override its parts.",
    ),
    click.option("--user", default="", envvar="SHARDCTL_USER", help="ACL username."),
    click.option(
        "-a",
        "--password",
        default="",
        envvar=["SHARDCTL_PASSWORD", "REDISCLI_AUTH"],
        help="Password. Prefer SHARDCTL_PASSWORD: other local users can see command arguments.",
    ),
    click.option("--tls", is_flag=True, help="Connect with TLS."),
    click.option(
        "--cacert", "ca_file", default="", help="CA certificate file (default: system CAs)."
    ),
    click.option("--cert", "certificate_file", default="", help="Client certificate file."),
    click.option("--key", "key_file", default="", help="Client private key file."),
    click.option("--insecure", is_flag=True, help="Skip TLS certificate verification."),
    click.option(
        "--timeout",
        "timeout_seconds",
        default=TIMEOUT_SECONDS,
        show_default=True,
        type=Duration(0.001, TIMEOUT_SECONDS_MAX),
        help="Connection and reply timeout in seconds.",
    ),
    click.option("--json", "as_json", is_flag=True, help="Print JSON."),
)


def server_command[Command: Callable[..., Any]](function: Command) -> Command:
    """Decorate a subcommand to add the connection options, and to exit on connection errors.

    The function receives these options as the arguments `target` (a `Target`) and `as_json`.
    """

    @functools.wraps(function)
    def with_target(*args: Any, **options: Any) -> Any:
        # Options may precede the subcommand, as in redis-cli. Those after it take precedence.
        options |= (click.get_current_context().find_root().obj or {}) | _given(options)
        del options["url"]
        insecure, as_json = options.pop("insecure"), options.pop("as_json")
        names = Target.__dataclass_fields__.keys() & options.keys()
        found = {name: options.pop(name) for name in names}
        files = found["certificate_file"] or found["key_file"] or found["ca_file"]
        if (files or insecure) and not found["tls"]:
            raise click.UsageError("--cacert, --cert, --key and --insecure require --tls")
        target = Target(verify=not insecure, **found)
        with exiting_on_errors(target, as_json):
            return function(*args, target=target, as_json=as_json, **options)

    for option in reversed(CONNECTION):
        with_target = option(with_target)
    return with_target  # type: ignore[return-value]


@contextlib.contextmanager
def exiting_on_errors(target: Target, as_json: bool) -> Iterator[None]:
    """Catch a connection error or error reply in the block, print it, and exit.

    The exit code is EXIT_REFUSED for an error reply, and EXIT_UNREACHABLE otherwise.
    """
    try:
        yield
    except (OSError, ProtocolError) as error:
        _fail(target, as_json, error, EXIT_UNREACHABLE)
    except ServerError as error:
        _fail(target, as_json, error, EXIT_REFUSED)


def with_connection[Command: Callable[..., Any]](function: Command) -> Command:
    """Add the connection options to a click group, whose subcommands then inherit them."""

    @functools.wraps(function)
    def remember(**options: Any) -> Any:
        click.get_current_context().obj = _given(options)
        return function()

    for option in reversed(CONNECTION):
        remember = option(remember)
    return remember  # type: ignore[return-value]


def _given(options: dict[str, Any]) -> dict[str, Any]:
    """Return the options given on the command line, with --url expanded into host, port and so on.

    An explicit option overrides the same part of the URL.
    """
    source = click.get_current_context().get_parameter_source
    named = {name: options[name] for name in options if source(name) is ParameterSource.COMMANDLINE}
    return {**options["url"], **named}


def _explain(error: Exception) -> str:
    """Format an error without its errno, adding a hint if a missing option is the usual cause."""
    if isinstance(error, ConnectionRefusedError):
        return "Connection refused. Check that the server is running, and the -h, -p or -s option."
    if isinstance(error, ssl.SSLCertVerificationError):
        problem = f"Cannot verify the server's certificate: {error.verify_message.rstrip('.')}."
        if error.verify_code in UNKNOWN_CA_CODES:
            return f"{problem} Pass the certificate of the CA that signed it with --cacert."
        return problem
    if isinstance(error, ssl.SSLError) and "CERTIFICATE_REQUIRED" in str(error):
        return "The server requires a client certificate. Pass one with --cert and --key."
    if isinstance(error, ServerError) and str(error).startswith("NOAUTH"):
        return f"{error} Pass the password with -a, or set SHARDCTL_PASSWORD."
    if unknown := re.fullmatch(r"ERR Unknown option .* CONFIG SET - '(.*)'", str(error)):
        from router.config import BY_NAME
        from router.config.reader import suggestion

        return f"{error}{suggestion(unknown[1].lower(), BY_NAME)}".replace("\n", ". ")
    return re.sub(r"^\[Errno -?\d+\] ", "", str(error))


def _fail(target: Target, as_json: bool, error: Exception, code: int) -> None:
    if as_json:
        print_json({"error": str(error), "exit_code": code})
    else:
        click.echo(printable(f"{target}: {_explain(error)}"), err=True)
    click.get_current_context().exit(code)


def print_json(value: Any) -> None:
    click.echo(json.dumps(value, indent=2))


def print_result(as_json: bool, value: Any, text: str) -> None:
    click.echo(json.dumps(value, indent=2) if as_json else text)


def refuse(reason: str, as_json: bool = False, *, code: int = EXIT_NO, **fields: Any) -> NoReturn:
    """Print the error message `reason` to stderr, and exit with `code`.

    With `as_json`, print a JSON object with the error and the extra `fields` to stdout instead.
    """
    if as_json:
        print_json({**fields, "error": reason, "exit_code": code})
    else:
        click.echo("\n".join(map(printable, reason.split("\n"))), err=True)
    sys.exit(code)
