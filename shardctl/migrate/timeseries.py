"""Compares time series in a migration, and recreates their compaction rules, which DUMP omits."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from shardctl.common.left_out import LeftOut
from shardctl.migrate.servers import Server

TIME_SERIES: Final = "TSDB-TYPE"
COMPARED: Final = (
    *("totalSamples", "firstTimestamp", "lastTimestamp"),
    *("retentionTime", "sourceKey", "labels"),
)
SPREADS: Final = ("std.", "var.")
"""These aggregators subtract sums of squares, so a rounding error can exceed their result."""
SCAN_COUNT: Final = "1000"
DRIFT: Final = (
    "Most RedisTimeSeries releases replicate TS.INCRBY and TS.DECRBY without the time that they "
    "chose, so these samples get later timestamps on the target."
)
DRIFT_ADVICE: Final = "Have clients pass TIMESTAMP until the cutover, or use --mode scan."


def may_drift(source: Server) -> bool:
    """Return whether replicated time series samples may get other timestamps than on `source`.

    Redis may replicate TS.INCRBY and TS.DECRBY without a timestamp, so the target uses its own
    clock. This is therefore True if `source` has run either command and is not shardis.
    """
    used = {name.lower() for name in source.optional_info("commandstats")}
    increments = used & {"cmdstat_ts.incrby", "cmdstat_ts.decrby"}
    return bool(increments) and "shardis_version" not in source.info("server")


def _describe(server: Server, keys: Sequence[str]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield (key, TS.INFO fields) for each of `keys` that is a time series on the server."""
    for key, info in zip(keys, server.call_all([("TS.INFO", key) for key in keys]), strict=True):
        if isinstance(info, list):
            yield key, dict(zip(info[::2], info[1::2], strict=True))


def summaries(server: Server, keys: Sequence[str]) -> Iterator[tuple[str, object]]:
    """Yield (key, summary) for each of `keys` that is a time series.

    The summary holds metadata and compaction rules, so it is cheap to compare for a series of any
    size.
    """
    for key, info in _describe(server, keys):
        yield key, ([info[name] for name in COMPARED], sorted(info["rules"]))


def rollups(server: Server, keys: Sequence[str]) -> dict[str, str]:
    """Return the keys that a compaction rule writes, each with its aggregator, or "" if unknown."""
    parents = {key: info["sourceKey"] for key, info in _describe(server, keys) if info["sourceKey"]}
    described = _describe(server, sorted({*parents.values()}))
    aggregators = {rule[0]: rule[2].lower() for _, info in described for rule in info["rules"]}
    return {key: aggregators.get(key, "") for key in parents}


def recreate_rules(sources: Sequence[Server], target: Server) -> LeftOut:
    """Give each time series on the target the compaction rules that it has on the source.

    Return the destinations whose open bucket could not be copied. Calling this again is safe.
    """
    from shardctl.migrate.open_buckets import copy_open_buckets  # needs the compiled extensions

    inexact = LeftOut()
    for database in target.key_counts():
        target.select(database)
        for _, keys in target.scan_pages("COUNT", SCAN_COUNT, "TYPE", TIME_SERIES):
            if not keys:
                continue
            copies = dict(_describe(target, keys))
            for source in sources:
                source.select(database)
                series = {key: info for key, info in _describe(source, keys) if key in copies}
                _replace_rules(target, series, copies)
                for destination, reason in copy_open_buckets(source, target, series):
                    inexact.add(database, destination, reason)
    return inexact


def _replace_rules(
    target: Server, series: Mapping[str, dict[str, Any]], copies: Mapping[str, dict[str, Any]]
) -> None:
    """Replace the rules of `copies` by those of `series`. Both hold TS.INFO fields by key."""
    # The target batches a run of commands of one kind, so they are not interleaved.
    commands = [["TS.DELETERULE", key, rule[0]] for key in series for rule in copies[key]["rules"]]
    for key, info in series.items():
        for destination, duration, aggregator, *alignment in info["rules"]:
            bucket = map(str, (duration, *alignment))
            commands.append(["TS.CREATERULE", key, destination, "AGGREGATION", aggregator, *bucket])
    commands += [  # a no-op TS.ADD makes the rules compute their open buckets
        ["TS.ADD", key, str(info["lastTimestamp"]), "nan", "ON_DUPLICATE", "FIRST"]
        for key, info in series.items()
        if info["rules"] and info["totalSamples"]
    ]
    target.pipeline(commands)
