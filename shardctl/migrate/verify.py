"""Compares keys on a migration's source and target while the source takes writes.

1. Read a batch of keys from the source, wait for the target to catch up, and read them there.
2. Retry the keys that differ, since they may have been written between the two reads.
3. Compare the few that keep changing once more at the end, while writes are paused.

Large values are not read in full, to keep each command short. They are compared by length and, for
strings, lists, sorted sets and streams, by their start. Large vector sets are read in batches.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from protocol.datatypes import BY_NAME
from shardctl.common.left_out import LeftOut
from shardctl.common.render import number
from shardctl.migrate.budget import Budget, measure
from shardctl.migrate.key_types import DIGEST, TYPES, unsupported_keys
from shardctl.migrate.rounding import are_close
from shardctl.migrate.servers import MigrationError, Progress, Server
from shardctl.migrate.sync import Link
from shardctl.migrate.timeseries import (
    DRIFT,
    DRIFT_ADVICE,
    SPREADS,
    TIME_SERIES,
    may_drift,
    rollups,
    summaries,
)
from shardctl.migrate.vector_sets import VECTOR_SET, element_batches, is_same_element, read_elements

ELEMENTS_MAX: Final = 1000
STRING_BYTES_MAX: Final = 64 * 1024
DUMP_BYTES_MAX: Final = 1024 * 1024
ELEMENT_FRAMING_BYTES: Final = 16
ATTEMPTS: Final = 3
BUSY_KEYS_MAX: Final = 10_000
CLOCK_SKEW_MS_MAX: Final = 5000
HYPERLOGLOG: Final = "HYLL"
TOP_K: Final = "TopK-TYPE"
JSON: Final = "ReJSON-RL"
FLOAT_TOLERANCE: Final = 1e-12
"""The relative tolerance for JSON floats, and for the samples that compaction rules compute.

RedisJSON may round the last digit differently, and later increments keep the difference. Redis on
AArch64 fuses multiplications and additions, which changes the last digit too.
"""
START_OVER: Final = "run SHARDIS MIGRATE-FROM RESET and FLUSHALL on the target, and migrate again."
GO_ON: Final = (
    "Nothing was cut over. Some module writes give another result when they are replayed here, and "
    "resuming does not repair that.\nTo copy the values anew: "
    f"{START_OVER} If that fails too, start over with --mode scan."
)
FIELD_TTLS: Final = re.compile(r"(subexpiry|keys_with_volatile_items)=[1-9]")  # in INFO keyspace

READS: Final = {  # the command for a value's length, and the one for its first elements
    "string": ("STRLEN", f"GETRANGE 0 {STRING_BYTES_MAX - 1}"),
    "list": ("LLEN", f"LRANGE 0 {ELEMENTS_MAX - 1}"),
    "zset": ("ZCARD", f"ZRANGE 0 {ELEMENTS_MAX - 1} WITHSCORES"),
    "stream": ("XLEN", f"XRANGE - + COUNT {ELEMENTS_MAX}"),
    "set": ("SCARD", "SMEMBERS"),
    "hash": ("HLEN", "HGETALL"),
}
UNORDERED: Final = ("set", "hash")

BusyKeys = dict[int, dict[str, list[str]]]
"""One primary's keys that still differed when sampled, as {database: {key: elements}}.

`elements` lists the differing elements of a large vector set, and is otherwise empty.
"""


@dataclass(slots=True)
class Value:
    type: str
    ttl_ms: int = field(compare=False)
    expiry: int  # PEXPIRETIME; with a Redis 6 source, True if the key has a TTL and otherwise -2
    length: Any = None
    digest: int | None = field(default=None, compare=False)  # None: too large to read
    numbers: Sequence[float] = field(default=(), compare=False)  # floats; not in the digest
    is_unstable: bool = field(default=False, compare=False)  # their rounding error has no bound


ABSENT: Final = Value("none", -2, -2)


class Verifier:
    def __init__(self, sources: Sequence[Server], target: Server, link: Link) -> None:
        self._sources = sources
        self._target = target
        self._link = link
        self._exact_expiry = all(source.version() >= (7, 0) for source in sources)
        self._exact_top_k = all("shardis_version" in source.info("server") for source in sources)
        lines = (line for source in sources for line in source.info("keyspace").values())
        self._has_field_ttls = any(map(FIELD_TTLS.search, lines))
        self.partly_compared = LeftOut()
        """The keys that `sample` could not compare in full, with their types."""

    def sample(self, limit: int, progress: Progress) -> tuple[int, list[BusyKeys]]:
        """Compare about `limit` keys in each database of each source primary, or all keys if 0.

        Return the number of keys compared, and each primary's keys that differ. Those keys may just
        be changing often, so pass them to `finish` for a final check.
        """
        counts = [source.key_counts() for source in self._sources]
        total = sum(min(count, limit or count) for node in counts for count in node.values())
        compared = undecided = 0
        busy: list[BusyKeys] = [{database: {} for database in node} for node in counts]
        for source, databases in zip(self._sources, busy, strict=True):
            for database, found in databases.items():
                enough = compared + limit
                for keys in source.scan(database):
                    unread: dict[str, str] = {}
                    differing: dict[str, list[str]] = {
                        key: [] for key in self._differing(source, database, keys, unread)
                    }
                    for key, kind in unread.items():
                        if kind != VECTOR_SET:
                            self.partly_compared.add(database, key, kind)
                        elif names := self._differing_elements(source, key):
                            differing[key] = names
                    found |= differing
                    compared, undecided = compared + len(keys), undecided + len(differing)
                    if undecided > BUSY_KEYS_MAX:
                        raise _failure(f"over {BUSY_KEYS_MAX} keys differ")
                    progress("Verifying keys", compared, total)
                    if limit and compared >= enough:
                        break
        return compared, busy

    def finish(self, busy: Sequence[BusyKeys], left_out: LeftOut) -> int:
        """Compare the `busy` keys that `sample` returned, and each database's key count.

        Writes must be paused. Return the target's key count, or raise MigrationError on any
        difference. Keys that the migration skipped as unsupported are added to `left_out`.
        """
        theirs: Counter[int] = Counter()
        for source, databases in zip(self._sources, busy, strict=True):
            self._link.catch_up(source, self._target)
            for database, keys in databases.items():
                if differing := self._differing(source, database, list(keys), {}):
                    advice = GO_ON
                    if source.call("TYPE", differing[0]) == TIME_SERIES and may_drift(source):
                        advice = f"{DRIFT} {DRIFT_ADVICE}\nTo start over: {START_OVER}"
                    raise _failure(f"key '{differing[0]}' in database {database} differs", advice)
                for key, elements in keys.items():
                    if elements and (stale := self._differing_elements(source, key, elements)):
                        raise _failure(
                            f"element '{stale[0]}' of key '{key}' in database {database} differs"
                        )
            theirs.update(counts := source.key_counts())
            names = self._link.left_out(source) or []
            for database in counts if names else ():
                source.select(database)
                for key, kind in unsupported_keys(source, names).items():
                    left_out.add(database, key, kind)
                    theirs[database] -= 1
        ours = self._target.key_counts()
        for database in sorted({*theirs, *ours}):
            expected, found = theirs.get(database, 0), ours.get(database, 0)
            if expected != found:
                raise _failure(
                    f"database {database} has {number(expected)} keys on the source and "
                    f"{number(found)} on the target"
                )
        return sum(ours.values())

    def _differing(
        self, source: Server, database: int, keys: list[str], unread: dict[str, str]
    ) -> list[str]:
        """Return the keys that still differ between the servers after several attempts.

        The keys whose values could not be read in full are added to `unread`, with their types.
        """
        for _ in range(ATTEMPTS):
            if not keys:
                return keys
            theirs = self._read(source, database, keys)
            self._link.catch_up(source, self._target)
            ours = self._read(self._target, database, keys)
            # A key of an unsupported type must be absent on the target: either it was skipped, or
            # it has broken the replication link.
            theirs |= {key: ABSENT for key, one in theirs.items() if one.type not in TYPES}
            absent = [key for key in keys if ours[key].type == "none"]
            suspects = [key for key in absent if theirs[key].type in ("set", DIGEST)]
            theirs |= dict.fromkeys(unsupported_keys(source, suspects), ABSENT)
            unread.update(
                (key, one.type)
                for key, one in theirs.items()
                if one.type == ours[key].type != "none"
                and not (
                    all(map(_is_whole, (one, ours[key])))
                    and (not one.is_unstable or _has_same_numbers(one, ours[key]))
                )
            )
            keys = [key for key in keys if not _match(theirs[key], ours[key])]
        # A digest cannot allow for rounding errors, but a comparison of the elements can.
        vectors = {key for key in keys if theirs[key] == ours[key] and ours[key].type == VECTOR_SET}
        return [key for key in keys if key not in vectors or self._differing_elements(source, key)]

    def _differing_elements(
        self, source: Server, key: str, names: Sequence[str] | None = None
    ) -> list[str]:
        """Return the elements of the vector set `key` that differ between source and target.

        Compare only `names`, or all elements if that is None. The key's database must be selected.
        """
        differing: list[str] = []
        for batch in element_batches(source, key, names):
            left = batch
            for _ in range(ATTEMPTS):
                theirs = read_elements(source, key, left)
                self._link.catch_up(source, self._target)
                ours = read_elements(self._target, key, left)
                left = [name for name in left if not is_same_element(theirs[name], ours[name])]
                if not left:
                    break
            differing += left
            if len(differing) > BUSY_KEYS_MAX:
                raise _failure(f"over {BUSY_KEYS_MAX} elements of key '{key}' differ")
        return differing

    def _read(self, server: Server, database: int, keys: Sequence[str]) -> dict[str, Value]:
        def each(command: str) -> list[Any]:
            return server.pipeline([(command, key) for key in keys])

        server.select(database)
        ttls = each("PTTL")
        expiries = each("PEXPIRETIME") if self._exact_expiry else [ttl >= 0 or -2 for ttl in ttls]
        values = dict(
            zip(keys, map(Value, each("TYPE"), ttls, expiries, strict=False), strict=True)
        )
        present = {key: value for key, value in values.items() if value.type in READS}
        lengths = server.pipeline([(READS[one.type][0], key) for key, one in present.items()])
        reads = {}
        for (key, value), length in zip(present.items(), lengths, strict=True):
            # The source's HLEN includes expired fields that it has not deleted yet.
            value.length = None if value.type == "hash" and self._has_field_ttls else length
            if value.type not in UNORDERED or length in range(ELEMENTS_MAX + 1):
                name, *arguments = READS[value.type][1].split()
                reads[key] = (name, key, *arguments)
        sizes = _reply_sizes(server, {key: values[key] for key in reads})
        for key, reply in Budget(server).read(reads, sizes):
            _set_digest(values[key], reply)
            if values[key].type == "hash" and reply == []:  # all its fields have expired
                values[key] = ABSENT
        others = BY_NAME.keys() - READS.keys()
        if not self._exact_top_k:  # RedisBloom's random decay differs on every replica
            others.remove(TOP_K)
            sketches = [key for key, value in values.items() if value.type == TOP_K]
            shapes = server.pipeline([("TOPK.INFO", key) for key in sketches])
            for key, shape in zip(sketches, shapes, strict=True):
                values[key].length = shape[:6] if isinstance(shape, list) else None  # dimensions
        series = [key for key, value in values.items() if value.type == TIME_SERIES]
        for key, summary in summaries(server, series) if series else ():
            values[key].length = summary
        _read_dumps(server, {key: value for key, value in values.items() if value.type in others})
        return values


def _failure(difference: str, advice: str = GO_ON) -> MigrationError:
    return MigrationError(f"Verification failed: {difference}. {advice}")


def _reply_sizes(server: Server, values: dict[str, Value]) -> dict[str, int | None]:
    """Estimate the reply size in bytes for reading each key's value, or None if unknown.

    Only the start of a large value counts: up to STRING_BYTES_MAX bytes or ELEMENTS_MAX elements
    (see READS).
    """
    collections = [key for key, value in values.items() if value.type != "string"]
    sizes = measure(server, collections, ELEMENTS_MAX)
    for key, value in values.items():
        length = value.length if isinstance(value.length, int) else ELEMENTS_MAX
        if value.type == "string":
            sizes[key] = min(length, STRING_BYTES_MAX)
        elif (size := sizes[key]) and length:
            sizes[key] = min(length, ELEMENTS_MAX) * (size // length + ELEMENT_FRAMING_BYTES)
    return sizes


def _read_dumps(server: Server, values: dict[str, Value]) -> None:
    """Fill in the lengths and digests of `values`, which have module types, using DUMP.

    Module types have no common command for reading part of a value. A value too large to dump gets
    no digest.
    """
    if not values:
        return
    from shardctl.migrate.values import Decoder  # needs the compiled extensions

    counted = {
        key: name for key, one in values.items() if (name := BY_NAME[one.type].length_command)
    }
    lengths = server.pipeline([(name, key) for key, name in counted.items()])
    for key, length in zip(counted, lengths, strict=True):
        values[key].length = length
    sizes = measure(server, list(values))
    dumps = {key: ("DUMP", key) for key, size in sizes.items() if (size or 0) <= DUMP_BYTES_MAX}
    decoder = Decoder()
    series = [key for key in dumps if values[key].type == TIME_SERIES]
    aggregators = rollups(server, series) if series else {}
    for key, payload in Budget(server).read(dumps, sizes):
        if values[key].type == JSON:
            contents, values[key].numbers = decoder.document(payload)
        elif key in aggregators:
            contents, values[key].numbers = decoder.rollup(payload)
            values[key].is_unstable = aggregators[key].startswith(SPREADS) and _may_fuse(server)
        else:
            contents = decoder.contents(payload, 0)
        values[key].digest = hash(repr(contents))


def _may_fuse(server: Server) -> bool:
    """Return whether the server may round a multiplication and an addition only once."""
    info = server.info("server")
    return "shardis_version" not in info and "x86_64" not in info.get("os", "")


def _set_digest(value: Value, reply: Any) -> None:
    """Set `value.digest` to a hash of `reply`, the key's contents from a command such as HGETALL.

    The hash ignores what may differ between servers: the order of set members and hash fields, the
    formatting of scores, and the bytes of a HyperLogLog.
    """
    match value.type, reply:
        case "set", list():
            reply = sorted(reply)
        case "hash", list():
            reply = sorted(zip(reply[::2], reply[1::2], strict=True))
        case "zset", list():
            reply = reply[::2], [float(score) or 0.0 for score in reply[1::2]]  # -0 equals 0
        case "string", str() if reply.startswith(HYPERLOGLOG):
            value.length, reply = None, HYPERLOGLOG
    # repr() of a binary string costs several times as much as reading it.
    value.digest = hash(reply if isinstance(reply, str) else repr(reply))


def _is_whole(value: Value) -> bool:
    """Return whether the digest covers all of a value."""
    limit = STRING_BYTES_MAX if value.type == "string" else ELEMENTS_MAX
    is_cut = value.type in READS and isinstance(value.length, int) and value.length > limit
    return value.digest is not None and not is_cut


def _has_same_numbers(one: Value, other: Value) -> bool:
    return are_close(one.numbers, other.numbers, relative=FLOAT_TOLERANCE)


def _match(one: Value, other: Value) -> bool:
    """Return whether a key has the same value on both servers.

    A key that is about to expire also matches a missing key, because it may already have expired on
    the server whose clock is ahead.
    """
    is_expiring = 0 <= max(one.ttl_ms, other.ttl_ms) <= CLOCK_SKEW_MS_MAX
    is_same = None in (one.digest, other.digest) or (
        one.digest == other.digest and (one.is_unstable or _has_same_numbers(one, other))
    )
    return (one == other and is_same) or (is_expiring and "none" in (one.type, other.type))
