"""Defines the options of `shardctl assess`, runs the assessment and prints its report."""

from __future__ import annotations

import io
import sys
from dataclasses import asdict, replace
from typing import Any, BinaryIO, Final

import click
from click.core import ParameterSource

from shardctl.common import render
from shardctl.common.client import Target
from shardctl.common.options import EXIT_NO, exiting_on_errors, print_json, refuse, server_command
from shardctl.common.quantities import Duration, format_duration
from shardctl.migrate.address import parse_source

SECONDS_MAX: Final = 300
CPUS_MAX: Final = 1024
EXIT_NO_TRAFFIC: Final = 5
ADDRESS_OPTIONS: Final = ("host", "port", "path", "url")
WARNING: Final = (
    "MONITOR can halve the throughput of {target} while it runs, and sends every command to this "
    "machine, values included. It runs for at most {seconds}. Then up to 1,000 random keys are "
    "read, to see how they compress. Nothing is stored."
)
VERDICTS: Final = {
    "faster": "faster",
    "similar": "about as fast",
    "slower": "probably slower",
}


@click.command()
@click.argument("file", type=click.File("rb"), required=False)
@click.option(
    "--from", "source", metavar="HOST:PORT|URL", help="The server to sample, like -h and -p."
)
@click.option(
    "--seconds",
    default=10,
    show_default=True,
    type=Duration(0.1, SECONDS_MAX),
    help="How long to sample a server.",
)
@click.option(
    "--cpus",
    default=8,
    show_default=True,
    type=click.IntRange(1, CPUS_MAX),
    help="CPUs of the machine that shardis would run on.",
)
@click.option(
    "--redis-cpu",
    type=click.FloatRange(0, 100),
    metavar="PERCENT",
    help="Redis's peak usage of its core (default: measured, or estimated from the file).",
)
@click.option("--yes", is_flag=True, help="Sample without asking.")
@server_command
def assess(
    *,
    file: BinaryIO | None,
    source: str | None,
    seconds: float,
    cpus: int,
    redis_cpu: float | None,
    yes: bool,
    target: Target,
    as_json: bool,
) -> None:
    """Judge whether a Redis workload would run, and run faster, on shardis.

    Reads a FILE from "redis-cli monitor" ("-" for standard input), or samples a running server.
    For a server, it also estimates what compress-strings would gain.
    Prints no values, and of key names only the prefixes in key groups. Exits with 1 if clients
    use unsupported commands, or options that it finds to be refused, and otherwise with 5 if there
    is no traffic to assess.
    """
    # Imported lazily: these load the server's command table, which would slow other subcommands.
    from shardctl.assess.live import Statistics, sample_server
    from shardctl.assess.monitor import Capture
    from shardctl.assess.report import NoCommands, assessment

    if (file is None) != (source is not None or _has_address()):
        raise click.UsageError("Pass either a MONITOR file, or a server with --from HOST:PORT")
    statistics = Statistics()
    if file is None:
        target = _named(source, target) if source else target
        warning = WARNING.format(target=target, seconds=format_duration(seconds))
        click.echo(render.wrapped(warning, 0), err=True)
        if not (yes or as_json) and sys.stdin.isatty():
            click.confirm("Continue?", abort=True, err=True)
        with exiting_on_errors(target, as_json):
            statistics, data = sample_server(target, seconds)
        file = io.BytesIO(data)
    if redis_cpu is not None:
        statistics = replace(statistics, cpu_share=redis_cpu / 100)
    capture, gain = Capture(file), statistics.compression
    try:
        found = asdict(assessment(capture, statistics, cpus))
    except NoCommands as error:
        if gain and not as_json:  # an idle server still has values
            _say(gain.describe())
        details: dict[str, Any] = {"compression": asdict(gain)} if gain else {}
        if names := ", ".join(error.unsupported):
            reason = f"{error}\nUnsupported commands: {names}"
            refuse(reason, as_json, unsupported_commands=error.unsupported, **details)
        code = EXIT_NO if capture.malformed else EXIT_NO_TRAFFIC
        refuse(str(error), as_json, code=code, **details)
    except OSError as error:
        refuse(str(error), as_json)
    if as_json:
        print_json(found)
    else:
        _show(found)
        if gain:
            click.echo()
            _say(gain.describe())
    click.get_current_context().exit(EXIT_NO if found["unsupported_commands"] else 0)


def _has_address() -> bool:
    context = click.get_current_context()
    return any(
        level.get_parameter_source(name) is ParameterSource.COMMANDLINE
        for level in (context, context.find_root())
        for name in ADDRESS_OPTIONS
    )


def _named(source: str, options: Target) -> Target:
    """Return the connection `options` with their address replaced by `source`, the --from value.

    Credentials and TLS from `source` also take precedence, if it has any.
    """
    try:
        named = parse_source(source)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--from") from None
    return replace(
        options,
        host=named.host,
        port=named.port,
        path="",
        user=named.user or options.user,
        password=named.password or options.password,
        tls=named.tls or options.tls,
    )


def _show(found: dict[str, Any]) -> None:
    click.echo(
        f"Read {found['commands']:,} commands in {found['requests']:,} requests, over "
        f"{found['seconds']:,.1f} seconds. Malformed lines skipped: {found['malformed_lines']:,}.\n"
    )
    unsupported = [f"{name} ({calls:,})" for name, calls in found["unsupported_commands"].items()]
    _say(f"Unsupported commands: {', '.join(unsupported) or 'none'}")
    _say(
        "Options were checked only for data commands, and without your data, which can hide a "
        "refusal. Run your application's tests against shardis too."
    )
    _show_spanning(found)
    _show_groups(found)
    verdict = found["verdict"]
    text = f"On {verdict['cpus']} CPU{'s' * (verdict['cpus'] != 1)}, shardis would be "
    text += VERDICTS[verdict["now"]]
    if verdict["at_saturation"] != verdict["now"]:
        text += f" at this load, and {VERDICTS[verdict['at_saturation']]} once Redis is saturated"
    click.echo()
    _say(f"{text}. This is an estimate; confirm it with a load test.")
    for reason in verdict["reasons"]:
        click.echo(f"  - {render.wrapped(reason, 4)}")


def _show_spanning(found: dict[str, Any]) -> None:
    before, after = found["cross_shard_percent"], found["cross_shard_percent_with_groups"]
    click.echo(f"\nWith {found['fixed_shards']} shards, requests that would")
    for kind, text in (
        ("dependent", "depend on other shards, like scripts or LMOVE (slow)"),
        ("transactions", "span shards as a MULTI block (slower)"),
        ("independent", "span shards independently, like MGET (cheap)"),
    ):
        grouped = f", or {after[kind]:.1f}% with the key groups" * (after[kind] != before[kind])
        click.echo(f"  {text + ':':54}{before[kind]:5.1f}%{grouped}")


def _show_groups(found: dict[str, Any]) -> None:
    click.echo()
    if not found["key_groups"]:
        click.echo("Recommended key groups: none")
    else:
        _say("Recommended key groups. 'shards auto' learns such rules. With a fixed count, add:")
        click.echo("".join(f"  {line}\n" for line in found["key_groups"]), nl=False)


def _say(text: str) -> None:
    click.echo(render.wrapped(text, 0))
