"""Builds the report of `shardctl assess`.

The report holds no values and no key names, except for the prefixes in suggested key groups (rules
that give keys an implied hash tag by prefix).
"""

from __future__ import annotations

from dataclasses import dataclass

from protocol.commands import CommandTable
from protocol.settings.key_groups import BUILT_IN, NO_GROUPS
from router.table import full_table
from shardctl.assess.live import Statistics
from shardctl.assess.monitor import Capture
from shardctl.assess.profile import Profile
from shardctl.assess.verdict import Spanning, Verdict, fixed_shards, judge, spanning
from shardctl.diagnosis.rules import recommend
from shardctl.migrate.compression import CompressionGain


class NoCommands(Exception):
    """The MONITOR capture has no commands to assess. The message is shown to the operator."""

    def __init__(self, message: str, unsupported: dict[str, int]) -> None:
        super().__init__(message)
        self.unsupported = unsupported  # according to the server's stats and indexes


@dataclass(frozen=True, slots=True)
class Assessment:
    commands: int
    requests: int
    seconds: float
    malformed_lines: int
    unsupported_commands: dict[str, int]
    fixed_shards: int
    cross_shard_percent: Spanning
    cross_shard_percent_with_groups: Spanning
    key_groups: list[str]  # lines for the config file
    withheld_key_groups: int  # always 0, because no rule contains an ID; scripts may read it
    verdict: Verdict
    compression: CompressionGain | None  # None for a capture, or if no key could be read


def assessment(capture: Capture, statistics: Statistics, cpus: int) -> Assessment:
    """Assess the workload in a MONITOR capture. Raises NoCommands, OSError."""
    table = full_table()
    profile = Profile(table)
    for command in statistics.indexes:
        profile.add_index(command)
    for line in capture:
        profile.add(line)
    unsupported = _unsupported_calls(statistics, table) | dict(profile.unsupported.most_common())
    if not (profile.requests and profile.round_trips):
        raise NoCommands(
            f"Found no commands (malformed lines: {capture.malformed:,}). Sample a server that is "
            "in use, or pass a file from 'redis-cli monitor > FILE'.",
            unsupported,
        )
    sample = profile.sample()
    groups = recommend(sample, BUILT_IN)
    # Any key-group directive replaces the built-in rule, so list that too if the traffic uses it.
    keys = {key for request in sample.requests for key in request.keys}
    used = {groups.rule_for(key) for key in keys}
    lines = zip(groups.rules, groups.arguments(), strict=True)
    return Assessment(
        profile.commands,
        profile.requests,
        round(profile.seconds, 3),
        capture.malformed,
        unsupported,
        fixed_shards(cpus),
        spanning(sample, NO_GROUPS, cpus),
        spanning(sample, groups, cpus),
        [f"key-group {text}" for rule, text in lines if rule in used],
        0,
        judge(profile, sample, statistics, cpus),
        statistics.compression,
    )


def _unsupported_calls(statistics: Statistics, table: CommandTable) -> dict[str, int]:
    """Return INFO's call count for each command that shardis does not support.

    Unlike a MONITOR sample, INFO covers rarely used commands and administrative ones.
    """
    return {
        name.replace("|", " "): calls
        for name, calls in statistics.calls.items()
        if calls and name not in table
    }
