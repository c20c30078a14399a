"""Builds INFO's keyspace section, and the other sections about keys and slots."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from itertools import compress
from typing import Final
from urllib.parse import quote_from_bytes

from protocol.version import REPORTED
from router.common.info import Fields
from router.control.info.figures import Figures
from router.control.stats.stats import merged_databases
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
    """Which shard owns which slots, one field for each range."""
    return [
        (f"slots_{first}-{last}", f"shard={shard}") for first, last, shard in supervisor.plan.slots
    ]


def slotstats(figures: Figures, moves: SlotMover) -> str:
    """Return the size and traffic of each active slot, as reported by its current owner."""
    owners = moves.owners
    return "".join(
        owned_slot_lines(survey["slots"], shard, owners).decode()
        for shard, survey in enumerate(figures.surveys, figures.node or 0)
        if survey
    )


def owned_slot_lines(text: bytes, shard: int, owners: Sequence[int]) -> bytes:
    """Keep only the lines about slots that the shard owns. O(lines)

    A shard still has statistics for slots that have moved away.
    """
    owned = (owners[int(slot)] == shard for slot in SLOT_OF_LINE.findall(text))
    return b"".join(compress(text.splitlines(keepends=True), owned))


def topkeys(figures: Figures) -> Fields:
    """Return the largest and the busiest keys, ranked. The key is last in each line."""
    surveys = [(shard, one) for shard, one in enumerate(figures.surveys, figures.node or 0) if one]
    largest = sorted(
        ((*entry, shard) for shard, survey in surveys for entry in survey["largest"]), reverse=True
    )
    busiest = sorted(
        ((*entry, shard) for shard, survey in surveys for entry in survey["busiest"]), reverse=True
    )
    return [
        *(
            (
                f"largest_key{number}",
                f"memory={size},length={length},type={kind.decode()},db={database},shard={shard}"
                f",key={escaped(key)}",
            )
            for number, (size, length, kind, database, key, shard) in enumerate(
                largest[:TOP_KEYS_MAX]
            )
        ),
        *(
            (
                f"busiest_key{number}",
                f"ops_per_sec={rate:.1f},db={database},shard={shard},key={escaped(key)}",
            )
            for number, (rate, database, key, shard) in enumerate(busiest[:TOP_KEYS_MAX])
        ),
    ]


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
    return [
        *(
            (f"cross_key{number}", f"requests={count},key={escaped(key)}")
            for number, (key, count) in enumerate(counts.most_common(TOP_KEYS_MAX))
        ),
        *(
            (f"cross_prefix{number}", f"requests={count},colons={colons},prefix={escaped(prefix)}")
            for number, ((prefix, colons), count) in enumerate(prefixes.most_common(TOP_KEYS_MAX))
        ),
        *(
            (f"cross_sample{number}", f"requests={count * stride},keys={_key_list(keys)}")
            for number, (count, keys) in enumerate(samples[::stride])
        ),
    ]


def _key_list(keys: list[bytes]) -> str:
    """Join keys with spaces, percent-encoding the characters that separate INFO's fields."""
    return " ".join(quote_from_bytes(key, ":/") for key in keys)


def escaped(key: bytes) -> str:
    """Escape a key for one line: backslashes and bytes outside printable ASCII become \\xHH."""
    return "".join(
        chr(byte) if 32 <= byte < 127 and byte != 92 else f"\\x{byte:02x}" for byte in key
    )
