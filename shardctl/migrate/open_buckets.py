"""Copies the unfinished buckets of compaction rules in scan mode, as far as that is possible.

DUMP omits a rule's state, so the target computes it from the series' samples. That is wrong if some
of them have expired, or are older than the rule. The source shows only the bucket's result so far,
with TS.GET LATEST. For a sum or a maximum that is the whole state, but not for an average.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from persistence.rdb.dump import as_restore, restore
from shardctl.migrate.budget import Budget, measure
from shardctl.migrate.servers import MigrationError, Server
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings
from shards.modules.timeseries.model import AGGREGATE, AGGREGATORS, Links, Rule

WHOLE_STATE: Final = frozenset(
    {b"sum", b"min", b"max", b"first", b"last", b"count", b"countnan", b"countall"}
)
"""The aggregators whose result so far is all of their state."""
TOLERANCE: Final = 1e-12
"""Older versions of RedisTimeSeries reply with 15 digits."""
UNREADABLE: Final = "the source does not show its open bucket"
INCOMPLETE: Final = "its open bucket is computed from the samples that its source still has"

Info = Mapping[str, Any]
"""The fields of TS.INFO."""


def copy_open_buckets(
    source: Server, target: Server, series: Mapping[str, Info]
) -> Iterator[tuple[str, str]]:
    """Correct the open buckets of the rules of `series`, which the target has just recreated.

    Yield (destination, reason) for each that may still differ from the source's.
    """
    names = [rule[0] for info in series.values() for rule in info["rules"]]
    theirs, ours = _latest(source, names), _latest(target, names)
    corrections: dict[str, tuple[list[Rule], dict[str, Rule]]] = {}
    for key, info in series.items():
        wanted: dict[str, Rule] = {}
        rules = [_rule(*rule) for rule in info["rules"]]
        for (name, *_), rule in zip(info["rules"], rules, strict=True):
            start = max(
                info["lastTimestamp"] - (info["lastTimestamp"] - rule.alignment) % rule.duration, 0
            )
            has_expired = 0 < info["retentionTime"] < info["lastTimestamp"] - start
            is_equal = _is_close(theirs[name], ours[name])
            if not isinstance(theirs[name], list):
                yield name, UNREADABLE
            elif not theirs[name] or theirs[name][0] != start:  # the rule has seen no sample yet
                wanted |= {} if is_equal else {name: rule}
            elif AGGREGATORS[rule.kind] in WHOLE_STATE:
                wanted |= {} if is_equal else {name: _with_result(rule, *theirs[name])}
            elif has_expired or not is_equal:
                yield name, INCOMPLETE
        if wanted:
            corrections[key] = rules, wanted
    for keys in Budget(target).batches(measure(target, list(corrections))) if corrections else ():
        payloads = target.pipeline([("DUMP", key) for key in keys])
        expiries = target.pipeline([("PEXPIRETIME", key) for key in keys])
        target.pipeline(
            [
                _restoring(key, payload, expiry, *corrections[key])
                for key, payload, expiry in zip(keys, payloads, expiries, strict=True)
                if payload is not None and expiry != -2  # otherwise it has expired
            ]
        )
        corrected = [name for key in keys for name in corrections[key][1]]
        for name, latest in _latest(target, corrected).items():
            if not _is_close(theirs[name], latest):
                yield name, INCOMPLETE


def _latest(server: Server, keys: Sequence[str]) -> dict[str, Any]:
    return dict(
        zip(keys, server.call_all([("TS.GET", key, "LATEST") for key in keys]), strict=True)
    )


def _is_close(one: Any, other: Any) -> bool:
    """Compare two replies to TS.GET."""
    if not (isinstance(one, list) and isinstance(other, list) and one and other):
        return bool(one == other)
    values = float(one[1]), float(other[1])
    return one[0] == other[0] and (
        math.isclose(*values, rel_tol=TOLERANCE) or all(map(math.isnan, values))
    )


def _rule(destination: str, duration: int, aggregator: str, alignment: int = 0) -> Rule:
    kind = AGGREGATORS.index(aggregator.lower().encode())
    return Rule.new(_raw(destination), kind, duration, alignment)


def _with_result(rule: Rule, bucket: int, result: str) -> Rule:
    """Return `rule` with an open bucket that has this result."""
    fields = list(AGGREGATE.unpack(rule.state))  # see aggregate.pxd
    fields[AGGREGATORS[rule.kind] == b"min"] = float(result)
    fields[2] = fields[-2] = 1  # it has a sample
    return rule._replace(bucket=bucket, state=AGGREGATE.pack(*fields))


def _restoring(
    key: str, payload: str, expiry_ms: int, rules: list[Rule], corrected: dict[str, Rule]
) -> list[Any]:
    """Return a RESTORE of a series with these rules, of which some get a `corrected` state."""
    from shards.modules.timeseries.view import SeriesView

    context = Context(Keyspace(1), Settings({}), None, 1)  # type: ignore[arg-type]
    if (value := restore(context, _raw(key), _raw(payload))) is None:
        raise MigrationError(f"Cannot decode the target's key '{key}'.")
    value.put()
    series = SeriesView.open(context, _raw(key), write=True)
    series.links = Links(None, tuple(rules)).pack()
    series.reopen_buckets()
    reopened = Links.unpack(series.links).rules
    known = {rule.destination: rule for rule in (*reopened, *corrected.values())}
    series.links = Links(None, tuple(known.values())).pack()
    command = as_restore(context, _raw(key), for_redis=True)
    return [*command[:2], str(max(expiry_ms, 0)), *command[3:]]


def _raw(text: str) -> bytes:
    return text.encode(errors="surrogateescape")
