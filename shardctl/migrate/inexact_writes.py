"""Notices the writes that a source does not replicate exactly, which no sample is sure to find.

INFO commandstats shows that such a command has run, but not its arguments. So a harmless call stops
the cutover too, unless the operator vouches for the command with --trust-command.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from shardctl.diagnosis.checks.model import Finding, risk
from shardctl.migrate.search import pairs
from shardctl.migrate.servers import MigrationError, Server
from shardctl.migrate.timeseries import DRIFT
from shardctl.migrate.verify import START_OVER

ALL_COMMANDS: Final = "total_commands_processed"
"""Stored beside the calls of each command. It falls only if the statistics are reset."""

Calls = dict[str, dict[str, int]]
"""By the run ID of a primary, how often it has run each inexact write."""


@dataclass(frozen=True, slots=True)
class Hazard:
    commands: tuple[str, ...]
    problem: str
    harmless_if: str
    module: str = ""  # as in MODULE LIST, if only that implementation is affected


HAZARDS: Final = (
    Hazard(
        ("VADD",),
        "Redis does not replicate a VADD that updates an existing element.",
        "clients send VREM before such an update",
    ),
    Hazard(("TS.DECRBY", "TS.INCRBY"), DRIFT, "clients always pass TIMESTAMP with a number"),
    Hazard(
        (
            *("JSON.ARRAPPEND", "JSON.ARRINSERT", "JSON.ARRPOP", "JSON.ARRTRIM", "JSON.CLEAR"),
            *("JSON.DEL", "JSON.FORGET", "JSON.MERGE", "JSON.MSET", "JSON.NUMINCRBY"),
            *("JSON.NUMMULTBY", "JSON.SET", "JSON.STRAPPEND", "JSON.TOGGLE"),
        ),
        "Some writes act differently in the source's json module: JSON.DEL, JSON.CLEAR, "
        "JSON.ARRTRIM, and any whose path has wildcards, filters or overlapping matches.",
        "clients avoid those",
        module="json",
    ),
)
COMMANDS: Final = tuple(name for hazard in HAZARDS for name in hazard.commands)


def _hazards(source: Server) -> list[Hazard]:
    if "shardis_version" in source.info("server"):
        return []
    modules = {pairs(one).get("name") for one in source.optional("MODULE", "LIST") or ()}
    return [hazard for hazard in HAZARDS if not hazard.module or hazard.module in modules]


def _calls(source: Server) -> dict[str, int]:
    total = int(source.optional_info("stats").get(ALL_COMMANDS, 0))
    return {ALL_COMMANDS: total} | {n: one for n, one in source.calls().items() if n in COMMANDS}


def count_calls(sources: Sequence[Server]) -> Calls:
    """Return the baseline for `require_none_since`. Take it before a full sync begins."""
    return {source.identify(): _calls(source) for source in sources}


def _suspects(source: Server, before: Mapping[str, int]) -> tuple[set[str], str]:
    """Return the commands that may have run since the counts `before`, and the evidence."""
    now = _calls(source)
    if now[ALL_COMMANDS] < before.get(ALL_COMMANDS, 0):
        offered = {name.upper() for name in source.write_commands()} or set(COMMANDS)
        return offered, "The source's statistics were reset, so clients may have run"
    return {name for name in COMMANDS if now.get(name) != before.get(name)}, "Clients have run"


def _trusting(hazard: Hazard, names: Sequence[str]) -> str:
    options = " ".join(f"--trust-command {name}" for name in names)
    return f"If {hazard.harmless_if}, pass {options}."


def findings(sources: Sequence[Server], trusted: Collection[str]) -> Iterator[Finding]:
    """Warn of the inexact writes that clients have used before the migration."""
    for source in sources:
        used = _calls(source)
        for hazard in _hazards(source):
            if names := [one for one in hazard.commands if one in used and one not in trusted]:
                yield risk(
                    f"{hazard.problem} If clients run {', '.join(names)} after the sync has begun, "
                    "the migration stops before the cutover.",
                    f"Use --mode scan, or stop those clients first. {_trusting(hazard, names)}",
                )


def require_none_since(sources: Sequence[Server], before: Calls, trusted: Collection[str]) -> None:
    """Raise MigrationError if a source may have run an inexact write since the counts `before`.

    For a source without counts, as after a sync that was begun by hand, every call is suspect.
    """
    for source in sources:
        suspects, evidence = _suspects(source, before.get(source.identify(), {}))
        for hazard in _hazards(source) if suspects else ():
            if names := [one for one in hazard.commands if one in suspects and one not in trusted]:
                raise MigrationError(
                    f"{evidence} {', '.join(names)} since the sync began, so the copy may differ. "
                    f"{hazard.problem} Nothing was cut over.\n"
                    f"Stop those clients, or use --mode scan. In both cases, {START_OVER} "
                    f"{_trusting(hazard, names)}"
                )
