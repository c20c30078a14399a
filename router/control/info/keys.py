"""Builds INFO's keyspace section, and the other sections about keys and slots."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import compress
from typing import Final
from urllib.parse import quote_from_bytes

from protocol.version import REPORTED
from router.common.info import Fields
from router.control.info.figures import Figures
from router.control.stats.stats import merged_databases, ranked
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.slot_migration.mover import SlotMover

SLOT_OF_LINE: Final = re.compile(rb"slot_(\d+)")
TOP_KEYS_MAX: Final = 20
CROSS_SAMPLES_MAX: Final = 256


def keyspace(figures: Figures) -> Fields:
    return [
        (
            f"db{number}",
            f"keys={one.keys},expires={one.expiring},avg_ttl={one.average_ttl_ms}"
            + (f",subexpiry={one.field_ttl_hashes}" if REPORTED.has_74 else ""),
        )
        for number, one in merged_databases(figures.shards).items()
        if figures.node is None or number == 0  # a node has only database 0
    ]


def slots(supervisor: Supervisor) -> Fields:
    """Return one field for each range of slots, naming the shard that owns it."""
    return [
        (f"slots_{first}-{last}", f"shard={shard}") for first, last, shard in supervisor.plan.slots
    ]


def slotstats(figures: Figures, moves: SlotMover) -> str:
    """Return the text of INFO slotstats: a line for each slot that has keys or traffic.

    Each line has the slot's size and operations per second, as reported by its current owner.
    """
    owners = moves.owners
    return "".join(
        owned_slot_lines(survey["slots"], shard, owners).decode()
        for shard, survey in enumerate(figures.surveys, figures.node or 0)
        if survey
    )


def owned_slot_lines(text: bytes, shard: int, owners: Sequence[int]) -> bytes:
    """Return the lines of the INFO slotstats `text` whose slots belong to `shard`. O(lines)

    `owners` has the owner of each slot. A shard still reports statistics for slots that have moved
    away.
    """
    owned = (owners[int(slot)] == shard for slot in SLOT_OF_LINE.findall(text))
    return b"".join(compress(text.splitlines(keepends=True), owned))


def topkeys(figures: Figures) -> Fields:
    """Return INFO fields that list the top keys by memory and by operations per second.

    Each field describes one key, and ends with the key's name.
    """
    surveys = list(enumerate(figures.surveys, figures.node or 0))
    largest = (
        f"memory={size},length={length},type={kind.decode()},db={db},shard={shard}"
        f",key={escaped(key)}"
        for size, length, kind, db, key, shard in ranked(surveys, "largest")[:TOP_KEYS_MAX]
    )
    busiest = (
        f"ops_per_sec={rate:.1f},db={db},shard={shard},key={escaped(key)}"
        for rate, db, key, shard in ranked(surveys, "busiest")[:TOP_KEYS_MAX]
    )
    return _numbered("largest_key", largest) + _numbered("busiest_key", busiest)


def _numbered(name: str, values: Iterable[str]) -> Fields:
    return [(f"{name}{number}", value) for number, value in enumerate(values)]


def crosskeys(figures: Figures) -> Fields:
    counts: Counter[bytes] = Counter()
    prefixes: Counter[tuple[bytes, int]] = Counter()
    samples: list[tuple[int, list[bytes]]] = []
    for worker in filter(None, figures.workers):
        counts.update(dict(worker.get("cross_keys", ())))
        for prefix, colons, requests in worker.get("cross_prefixes", ()):
            prefixes[prefix, colons] += requests
        samples += worker.get("cross_samples", ())
    stride = len(samples) // (CROSS_SAMPLES_MAX + 1) + 1
    keys = (f"requests={n},key={escaped(key)}" for key, n in counts.most_common(TOP_KEYS_MAX))
    shared = (
        f"requests={n},colons={colons},prefix={escaped(prefix)}"
        for (prefix, colons), n in prefixes.most_common(TOP_KEYS_MAX)
    )
    sampled = (f"requests={n * stride},keys={_key_list(some)}" for n, some in samples[::stride])
    return [
        *_numbered("cross_key", keys),
        *_numbered("cross_prefix", shared),
        *_numbered("cross_sample", sampled),
    ]


def _key_list(keys: list[bytes]) -> str:
    """Join keys with spaces, percent-encoding the characters that separate INFO's fields."""
    return " ".join(quote_from_bytes(key, ":/") for key in keys)


def escaped(key: bytes) -> str:
    """Escape a key for one line: backslashes and bytes outside printable ASCII become \\xHH."""
    return "".join(
        chr(byte) if 32 <= byte < 127 and byte != 92 else f"\\x{byte:02x}" for byte in key
    )
