"""Estimates the memory that a plan of slot moves needs. All functions here are pure.

Moving keys raises the resident memory in two ways:

- Briefly, because a batch exists on both shards until its cutover.
- For good, where the source cannot return the pages. It can compact strings and listpacks. Other
  collections are *pinned*: each page that holds a node of one that stays remains resident, with
  *holes* that only the same shard can reuse. The source counts those pages
  (shards/migration/pinning). The memory of search indexes is assumed to stay resident.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from actors.ipc.messages import ShardMemory
from actors.system import footprint

PIECE_FACTOR: Final = 8
"""Both shards and the AOF buffer what is copied in one step, several times over."""
INDEX_FACTOR: Final = 32
"""The most that the indexes take per byte of documents."""
CHANGED_SHARE: Final = 1 / 8
"""The share of the data that clients are assumed to modify during a save."""
NEGLIGIBLE_BYTES: Final = 2 << 20
RETURN_SHARE: Final = 1 / 32
"""Keys that move back may overflow their holes by this share of the data."""
BULKY_SHARE: Final = 1 / 64
"""A slot with this share of its shard's data is costly to move, as it exists twice meanwhile."""
TOLERANCE: Final = 0.01
"""The precision of maxmemory."""


class SlotSize(NamedTuple):
    """The memory of the keys in one slot or several, in bytes."""

    total: int = 0
    documents: int = 0  # of the keys that a search index could cover
    element: int = 0  # the largest piece of a collection: a few elements, or a stream's groups
    whole: int = 0  # the largest value that cannot be copied in pieces
    pinned: int = 0
    saved: int = 0  # by compress-strings

    @property
    def plain(self) -> int:
        """The bytes that are copied and logged. On both shards, the keys take only `total`."""
        return self.total + self.saved

    @property
    def piece(self) -> int:
        return max(self.element, self.whole)

    @property
    def is_compactable(self) -> bool:
        """Whether enough of the data can move within its heap to make compaction worthwhile."""
        return 2 * self.pinned <= self.total

    @property
    def in_transit(self) -> int:
        """The memory that these keys need only while they are copied."""
        return footprint.resident(self.total - self.pinned) + self.piece * PIECE_FACTOR


EMPTY: Final = SlotSize()


def combined(sizes: Iterable[SlotSize]) -> SlotSize:
    total, documents, element, whole, pinned, saved = zip(EMPTY, *filter(any, sizes), strict=True)
    return SlotSize(sum(total), sum(documents), max(element), max(whole), sum(pinned), sum(saved))


class Shard(NamedTuple):
    memory: ShardMemory
    content: SlotSize
    holes: int = 0
    vacated: int = 0  # the bytes that have left it, and not been replaced by other moves
    stranded_share: float | None = None  # see `stranded_share`; unknown for a single batch


class Transfer(NamedTuple):
    source: int
    target: int
    size: SlotSize


@dataclass(frozen=True, slots=True)
class Server:
    """The state that a plan starts from. `shards` has the running ones that take part."""

    shards: Mapping[int, Shard]
    count: int
    used: int
    maxmemory: int
    spare: int
    earlier: int = 0  # for a batch, the pinned bytes that its job has already added
    returning: int = 0  # for a batch, the holes that the next compaction may return


class Needs(NamedTuple):
    memory: int
    below_maxmemory: int  # for larger indexes and more databases


def estimate(server: Server, transfers: Sequence[Transfer], count: int, in_transit: int) -> Needs:
    """Return what it takes to make `transfers`, and end with `count` shards.

    `in_transit` is the most memory that is needed only for a while.
    """
    arriving: Counter[int] = Counter()
    arrays: defaultdict[int, dict[int, int]] = defaultdict(dict)
    indexes = 0
    for source, target, size in (one for one in transfers if one.size.total):
        giver, taker = server.shards[source], server.shards.get(target)
        index = _index_growth(giver, taker, size)
        arriving[target] += _stranded(giver, size) + index
        indexes += index
        own = giver.memory["arrays"]
        for array in set(own).difference(taker.memory["arrays"] if taker else ()):
            arrays[target][array] = giver.memory["databases"] // len(own)
    databases = sum(sum(sizes.values()) for sizes in arrays.values())
    holes = Counter({number: shard.holes for number, shard in server.shards.items()})
    lasting = footprint.resident((arriving - holes).total()) + databases
    lasting += max(count - server.count, 0) * footprint.PROCESS_BYTES
    memory = lasting + in_transit
    # A plan that keeps no memory takes none from the clients. So a stopped one can be reversed.
    vacated = Counter({number: shard.vacated for number, shard in server.shards.items()})
    is_return = count <= server.count and arriving <= vacated
    negligible = max(NEGLIGIBLE_BYTES, server.used * RETURN_SHARE * is_return)
    if lasting and lasting + server.earlier > negligible:
        save = footprint.save_bytes(int(server.used * CHANGED_SHARE), max(count, server.count))
        memory = lasting + max(in_transit, save - server.returning)  # no save runs during a batch
        unused = server.maxmemory - server.used
        memory += footprint.room_to_grow(unused, server.spare, memory, server.earlier)
    counted = indexes + (databases if databases > NEGLIGIBLE_BYTES else 0)
    # A departing shard takes its vocabulary and its databases with it.
    is_counted = count >= server.count and counted > server.maxmemory * TOLERANCE
    return Needs(memory, counted if is_counted else 0)


def stranded_share(content: SlotSize, leaving: Sequence[SlotSize], pages: Sequence[int]) -> float:
    """Return the largest share of the leaving keys that their source still holds memory for.

    `leaving` has the slots in the order of their moves. `pages[n]` is the memory that collections
    pin just before slot n leaves.
    """
    moved, pinned, peak = 0, content.pinned, 0.0
    for size, pinned_pages in zip(leaving, pages, strict=True):
        moved += size.total - size.pinned
        # All other data is equally likely to have filled the rest of those pages. They are counted,
        # so they need no allowance for fragmentation.
        gaps = max(pinned_pages - pinned, 0) * footprint.DATA_SHARE_MAX
        peak = max(peak, moved * min(gaps / max(content.total - pinned, 1), 1) + size.pinned)
        moved, pinned = moved + size.pinned, pinned - size.pinned
    return peak / max(moved, 1)


def bulky_slots(sizes: Mapping[int, SlotSize], kept_share: float) -> list[int]:
    """Return a shard's largest bulky slots that together have at most `kept_share` of its data."""
    total = sum(size.total for size in sizes.values())
    bulky = [(size.total, slot) for slot, size in sizes.items() if size.total > total * BULKY_SHARE]
    room, kept = total * kept_share, []
    for size, slot in sorted(bulky, reverse=True):
        if size <= room:
            room -= size
            kept.append(slot)
    return kept


def _stranded(giver: Shard, size: SlotSize) -> int:
    """Return how many bytes of these keys stay resident after they have left `giver`."""
    if (share := giver.stranded_share) is None:
        return size.pinned
    uncompacted = 0 if size.is_compactable else size.total - size.pinned
    return min(int(size.total * share) + uncompacted, size.total)


def _index_growth(giver: Shard, taker: Shard | None, size: SlotSize) -> int:
    """Each shard has its own vocabulary, which grows with the square root of its documents."""
    share = min(size.documents / max(giver.content.documents, 1), 1)
    whole, present = giver.memory["indexes"], taker.memory["indexes"] if taker else 0
    growth = max(whole * share, whole * math.sqrt(share) - present)
    return min(int(growth), size.documents * INDEX_FACTOR)
