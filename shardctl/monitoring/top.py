"""shardctl top: a live view of a server's processes and busiest commands."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Generator, Iterator
from typing import Any, Final

import click

from shardctl.common import render
from shardctl.common.client import Client, ProtocolError, Target
from shardctl.common.options import EXIT_NO, EXIT_UNREACHABLE, count_option, server_command
from shardctl.common.quantities import Duration
from shardctl.common.status import Status, add_rates, busiest_commands, take_status
from shardctl.monitoring.status import as_json_object

INTERVAL_SECONDS: Final = 1.0
COMMANDS_SHOWN: Final = 10

Look = tuple[Status | None, list[dict[str, Any]], str]
"""One sample: a status and its busiest commands, or None and an error message."""


def looks(target: Target, interval_seconds: float) -> Generator[Look]:
    """Yield (status, busiest commands, error message) at each interval.

    If the connection is lost, yield None as the status, and reconnect for the next sample. A
    failure of the first connection is raised instead, and so is any error reply.
    """
    first = Client(target)  # a failure here suggests a wrong address, so do not retry
    client: Client | None = first
    try:
        earlier: Status | None = take_status(first)
        due = time.monotonic()
        while True:
            due = max(due + interval_seconds, time.monotonic())
            time.sleep(max(0.0, due - time.monotonic()))
            try:
                if client is None:
                    client = Client(target)
                found = take_status(client)
            except (OSError, ProtocolError) as error:  # not ServerError: a retry cannot fix that
                if client is not None:
                    client.close()
                client = earlier = None
                yield None, [], str(error)
                continue
            commands: list[dict[str, Any]] = []
            if earlier is not None:
                add_rates(found, earlier)
                commands = busiest_commands(found, earlier, COMMANDS_SHOWN)
            earlier = found
            yield found, commands, ""
    finally:
        if client is not None:
            client.close()


@click.command()
@click.option(
    "-i",
    "--interval",
    "interval_seconds",
    default=INTERVAL_SECONDS,
    show_default=True,
    type=Duration(0.1),
    help="Refresh interval in seconds.",
)
@count_option(0, click.IntRange(min=0), "Exit after this many refreshes; 0 runs until Ctrl-C.")
@server_command
def top(target: Target, as_json: bool, interval_seconds: float, count: int) -> None:
    """Show a live view of processes and the busiest commands.

    With --json, prints one line per refresh. Ctrl-C exits with 0. With --count, the exit code
    reflects the last refresh: 1 if a process is down or the server is damaged, 3 if the server
    is unreachable.
    """
    code = 0
    with contextlib.suppress(KeyboardInterrupt):
        shown = _json_lines if as_json else _pictures
        taken = looks(target, interval_seconds)
        with contextlib.closing(taken), shown(target) as show:
            for number, look in enumerate(taken, 1):
                show(look)
                if number == count:
                    code = _code(look[0])
                    break
    click.get_current_context().exit(code)


def _code(status: Status | None) -> int:
    if status is None:
        return EXIT_UNREACHABLE
    return 0 if status.healthy else EXIT_NO


@contextlib.contextmanager
def _json_lines(target: Target) -> Iterator[Any]:
    def show(look: Look) -> None:
        status, commands, problem = look
        if status is None:
            found: dict[str, Any] = {"error": problem, "exit_code": EXIT_UNREACHABLE}
        else:
            found = {"time": time.time(), **as_json_object(status), "commands": commands}
        click.echo(json.dumps(found))

    yield show


@contextlib.contextmanager
def _pictures(target: Target) -> Iterator[Any]:
    from rich.console import Console
    from rich.live import Live
    from rich.text import Text

    console = Console(highlight=False, emoji=False)
    if not console.is_terminal:  # print the frames one after another
        yield lambda look: render.show(_picture(target, look), "")
        return
    waiting = Text(f"{target}: connecting...")
    with Live(waiting, console=console, screen=True, auto_refresh=False) as live:
        yield lambda look: live.update(_picture(target, look), refresh=True)


def _picture(target: Target, look: Look) -> Any:
    from rich.text import Text

    status, commands, problem = look
    if status is None:
        return Text(f"{target}: {problem}; retrying", style="red")
    return render.screen(target, status, commands)
