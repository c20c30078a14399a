"""INFO search: the size and build progress of each search index."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from urllib.parse import quote

from router.common.info import Fields
from router.control.info.figures import Figures
from router.control.stats.stats import ShardStats


def indexed_share(shards: Iterable[ShardStats | None]) -> float | None:
    """Return the mean build progress of all search indexes, from 0 to 1, or None if none exist."""
    shares = [index[4] for shard in shards if shard for index in shard.get("indexes", ())]
    return sum(shares) / len(shares) if shares else None


def search(figures: Figures) -> Fields:
    """Return the fields of INFO search.

    Index names are percent-encoded, because they may contain INFO's separators.
    """
    parts = defaultdict(list)
    skipped: dict[bytes, bytes] = {}
    stopped: set[bytes] = set()
    memory = 0
    for shard in filter(None, figures.shards):
        memory += shard.get("search_bytes", 0)
        skipped.update(shard.get("skipped_indexes", ()))
        stopped.update(shard.get("stopped_indexes", ()))
        for name, *counts in shard.get("indexes", ()):
            parts[name].append(counts)
    lines: Fields = []
    building = 0
    for number, name in enumerate(sorted(parts)):
        documents, size, failures, done = map(sum, zip(*parts[name], strict=True))
        progress = done / len(parts[name])
        building += progress < 1 and name not in stopped
        line = (
            f"name={quote(name, safe=':')},docs={documents},memory={size},failures={failures},"
            f"percent_indexed={int(progress * 100)}"
        )
        lines.append((f"search_index_{number}", line + ",out_of_memory=1" * (name in stopped)))
    for number, (name, reason) in enumerate(sorted(skipped.items())):
        line = f"name={quote(name, safe=':')},reason={quote(reason, safe=' ')}"
        lines.append((f"search_skipped_index_{number}", line))
    return [
        ("search_number_of_indexes", len(parts)),
        ("search_indexes_building", building),
        ("search_used_memory_indexes", memory),
        *lines,
    ]
