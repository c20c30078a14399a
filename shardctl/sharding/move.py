"""shardctl move and moves: migrate slots between shards while clients are being served."""

from __future__ import annotations

import contextlib
import json
import re
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import click

from shardctl.common import render
from shardctl.common.client import Client, ServerError, Target
from shardctl.common.escaping import printable
from shardctl.common.key_slots import SLOTS
from shardctl.common.options import EXIT_NO, print_json, print_result, server_command

LOOK_SECONDS: Final = 0.1
RANGE: Final = re.compile(r"(\d{1,5})(?:-(\d{1,5}))?", re.ASCII)
SIZE: Final = re.compile(r"(\d+)([kmg]b?|b?)", re.ASCII)
UNITS: Final = {
    **{"": 1, "b": 1, "k": 1000, "m": 1000**2, "g": 1000**3},
    **{"kb": 1 << 10, "mb": 1 << 20, "gb": 1 << 30},
}
UNFINISHED: Final = ("waiting", "moving")
MAY_BE_RUNNING: Final = "The move may still be running; check 'shardctl moves'"
AUTO_IS_OFF: Final = (
    "'shards auto' is now off, because {}. To turn it on again: shardctl config set shards auto"
)

Job = dict[str, Any]
"""A slot migration job, as reported by SHARDIS MOVES."""


def check_slots(context: click.Context, parameter: click.Parameter, text: str) -> str:
    """Validate a list of slots and slot ranges. Raises click.BadParameter."""
    for part in text.split(","):
        found = RANGE.fullmatch(part)
        if found is None or not int(found[1]) <= int(found[2] or found[1]) < SLOTS:
            raise click.BadParameter(f"{part!r} is not a slot or slot range (example: 0-5460,7000)")
    return text


def read_rate(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    """Parse a byte count with redis.conf's units. Raises click.BadParameter."""
    if text is None:
        return None
    found = SIZE.fullmatch(text.lower())
    size = int(found[1]) * UNITS[found[2]] if found is not None else 0
    if not size:
        raise click.BadParameter(f"{text!r} is not a size in bytes (examples: 500000, 10mb)")
    return size


def pace_options[Command: Callable[..., Any]](function: Command) -> Command:
    """Add --max-rate and --pipeline, which throttle a slot migration, to a subcommand."""
    slowly = click.option(
        "--max-rate",
        metavar="BYTES",
        callback=read_rate,
        help="Maximum bytes copied per second, such as 10mb.",
    )
    in_steps = click.option(
        "--pipeline",
        metavar="KEYS",
        type=click.IntRange(min=1),
        help="Approximate keys copied per step (default: as many as take 1 ms).",
    )
    return slowly(in_steps(function))


def pace(max_rate: int | None, pipeline: int | None) -> list[str]:
    """Convert the throttling options to arguments for SHARDIS MOVE."""
    options = {"RATE": max_rate, "KEYS": pipeline}
    return [word for name, value in options.items() if value for word in (name, str(value))]


@click.command()
@click.argument("slots", callback=check_slots)
@click.option("--to", "shard", required=True, type=click.IntRange(min=0), help="Destination shard.")
@pace_options
@server_command
def move(
    target: Target,
    as_json: bool,
    slots: str,
    shard: int,
    max_rate: int | None,
    pipeline: int | None,
) -> None:
    """Move SLOTS (such as 0-5460,7000) to another shard.

    The server stays online. Ctrl-C cancels the remaining moves.
    """
    with Client(target) as client:
        found = run(client, [(slots, shard)], pace(max_rate, pipeline), quiet=as_json)
    report(found, as_json)


@click.command()
@click.option(
    "--cancel",
    "number",
    type=int,
    help="Cancel the move with this ID. Slots already moved are not moved back.",
)
@server_command
def moves(target: Target, as_json: bool, number: int | None) -> None:
    """List pending and recent slot moves, or cancel one."""
    with Client(target) as client:
        if number is not None:
            cancelled = bool(client.call("SHARDIS", "CANCEL-MOVE", str(number)))
            text = f"move {number} " + ("cancelled" if cancelled else "is not in progress")
            print_result(as_json, {"id": number, "cancelled": cancelled}, text)
            click.get_current_context().exit(0 if cancelled else EXIT_NO)
        found = jobs(client)
    if as_json:
        print_json(found)
    else:
        render.show(table(found))


def jobs(client: Client) -> list[Job]:
    """Fetch the migration jobs, oldest first. Raises ServerError, ProtocolError, OSError."""
    found: list[Job] = json.loads(client.call("SHARDIS", "MOVES"))
    return found


def await_queued(client: Client) -> None:
    """Wait for the moves that are running or queued now. Ctrl-C does not cancel them."""
    if ids := [job["id"] for job in jobs(client) if job["state"] in UNFINISHED]:
        click.echo("Waiting for earlier moves; see 'shardctl moves'", err=True)
        watch(client, lambda: (ids, True), threading.Event(), quiet=True)


def is_auto(client: Client) -> bool:
    """Return whether the server chooses its shard count itself (`shards auto`)."""
    with contextlib.suppress(ServerError):  # an ACL may allow SHARDIS MOVE but not SHARDS
        return bool(
            json.loads(client.call("SHARDIS", "SHARDS")).get("shape", {}).get("mode") == "auto"
        )
    return False


def plan_words(wanted: Sequence[tuple[str, int]]) -> list[str]:
    """Return the arguments of one SHARDIS MOVE for all the (slots, shard) pairs in `wanted`."""
    return [word for slots, shard in wanted for word in ("AND", str(shard), slots)][1:]


def start(client: Client, wanted: Sequence[tuple[str, int]], options: Sequence[str]) -> list[int]:
    """Submit the moves as one plan, and return their IDs. The server may first measure its keys."""
    reply = client.call_patiently("SHARDIS", "MOVE", *plan_words(wanted), *options)
    return reply if isinstance(reply, list) else [reply]


def run(
    client: Client, wanted: Sequence[tuple[str, int]], options: Sequence[str], *, quiet: bool
) -> list[Job]:
    """Start a migration for each (slots, shard) in `wanted`, and return the finished jobs.

    `options` are extra arguments for SHARDIS MOVE. `quiet` hides the progress bars.
    """
    was_auto = is_auto(client)
    with cancellable() as cancelled:
        numbers = start(client, wanted, options)
        if was_auto and not is_auto(client):
            click.echo(AUTO_IS_OFF.format("slots were placed by hand"), err=True)
        return watch(client, lambda: (numbers, True), cancelled, quiet=quiet)


@contextlib.contextmanager
def cancellable() -> Iterator[threading.Event]:
    """Yield an event that the first Ctrl-C sets. A second one exits.

    A plan that the server is still assessing has no jobs to cancel yet, and would run unwatched.
    """
    cancelled = threading.Event()

    def interrupt(*_: object) -> None:
        if cancelled.is_set():
            raise KeyboardInterrupt
        cancelled.set()

    with contextlib.ExitStack() as stack:
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            with contextlib.suppress(ValueError):  # only the main thread gets signals
                previous = signal.signal(signal.SIGINT, interrupt)
                stack.callback(signal.signal, signal.SIGINT, previous)
        try:
            yield cancelled
        except ConnectionError as error:
            raise ConnectionError(f"{error.strerror or error}. {MAY_BE_RUNNING}") from error
        except KeyboardInterrupt:
            click.echo(MAY_BE_RUNNING, err=True)
            raise


def watch(
    client: Client,
    numbers: Callable[[], tuple[Sequence[int], bool]],
    cancelled: threading.Event,
    *,
    quiet: bool,
) -> list[Job]:
    """Show the progress of slot migrations, and return the finished or cancelled jobs.

    `numbers` returns the job IDs so far, and whether that list is complete. `quiet` hides the
    progress bars.
    """

    def polls() -> Iterator[list[Job]]:
        while True:
            ids, complete = numbers()
            for number in ids if cancelled.is_set() else ():
                client.call("SHARDIS", "CANCEL-MOVE", str(number))
            found = [job for job in jobs(client) if job["id"] in ids]
            yield found
            if complete and not any(job["state"] in UNFINISHED for job in found):
                return
            time.sleep(LOOK_SECONDS)

    return show_progress(polls(), quiet=quiet)


def show_progress(updates: Iterator[list[Job]], *, quiet: bool) -> list[Job]:
    """Draw a progress bar for each job, unless `quiet`, and return the last list in `updates`."""
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

    columns = ("{task.description}", "{task.fields[figures]}")
    with Progress(
        TextColumn(columns[0], markup=False),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn(columns[1]),
        TimeElapsedColumn(),
        disable=quiet or not sys.stdout.isatty(),
    ) as progress:
        bars: dict[int, Any] = {}
        found: list[Job] = []
        for found in updates:
            for job in found:
                if (number := job["id"]) not in bars:
                    bars[number] = progress.add_task(
                        _destination(job), total=job["slots"], figures=""
                    )
                progress.update(bars[number], completed=job["slots_moved"], figures=_figures(job))
        return found


def _destination(job: Job) -> str:
    """Describe a job's target: a shard number, or the address of a cluster node."""
    target = job["target"]
    return f"to shard {target}" if isinstance(target, int) else printable(f"to {target}")


def _figures(job: Job) -> str:
    rate = job["bytes"] / job["seconds"] if job["seconds"] else 0
    return (
        f"{render.number(job['keys'])} keys, {render.human(job['bytes'])}, "
        f"{render.human(int(rate))}/s, pause {job['pause_ms_max']} ms"
    )


def report(found: Sequence[Job], as_json: bool) -> None:
    """Print a summary of finished slot migrations and exit, with 1 if any did not complete."""
    if as_json:
        print_json(found)
    else:
        pause = max((job["pause_ms_max"] for job in found), default=0.0)
        click.echo(
            f"{render.slot_count(sum(job['slots_moved'] for job in found))} moved with "
            f"{render.number(sum(job['keys'] for job in found))} keys, "
            f"{render.human(sum(job['bytes'] for job in found))}, in "
            f"{sum(job['seconds'] for job in found):.1f} s; longest pause {pause} ms"
        )
        for job in found:
            if job["error"]:
                click.echo(printable(f"{_destination(job)}: {job['error']}"), err=True)
    done = all(job["state"] == "done" for job in found)
    click.get_current_context().exit(0 if done else EXIT_NO)


def table(found: Sequence[Job]) -> Any:
    """Format slot migrations as a table."""
    columns = ("move >", "state", "to shard >", "slots >", "keys >", "size >", "seconds >")
    rows = [
        [
            job["id"],
            job["state"],
            job["target"],
            f"{job['slots_moved']}/{job['slots']}",
            render.number(job["keys"]),
            render.human(job["bytes"]),
            f"{job['seconds']:.1f}",
            job["pause_ms_max"],
        ]
        for job in found
    ]
    return render.table((*columns, "pause ms >"), rows)
