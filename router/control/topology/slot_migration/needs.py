"""Estimates the memory that a plan of slot moves needs. All functions here are pure.

Moving keys raises the resident memory in two ways:

- Briefly, because a batch exists on both shards until its cutover.
- For good, where the source cannot return the pages. It can compact strings and listpacks. Other
  collections and the search indexes are *pinned*: the estimate assumes that their memory stays
  resident, as *holes* that only the same shard can reuse.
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
PIN_FACTOR: Final = 16
"""The scattered nodes of a collection keep this multiple of their size in pages resident."""
CHANGED_SHARE: Final = 1 / 8
"""The share of the data that clients are assumed to modify during a save."""
NEGLIGIBLE_BYTES: Final = 2 << 20
RETURN_SHARE: Final = 1 / 32
"""Keys that move back may overflow their holes by this share of the data."""
TOLERANCE: Final = 0.01
"""The precision of maxmemory."""


class SlotSize(NamedTuple):
    """The memory of the keys in one slot or several, in bytes."""

    total: int = 0
    documents: int = 0  # of the keys that a search index could cover
    element: int = 0  # the largest piece of a collection: a few elements, or a stream's groups
    whole: int = 0  # the largest value that cannot be copied in pieces
    pinned: int = 0

    @property
    def piece(self) -> int:
        return max(self.element, self.whole)

    @property
    def in_transit(self) -> int:
        """The memory that these keys need only while they are copied."""
        return footprint.resident(self.total - self.pinned) + self.piece * PIECE_FACTOR


EMPTY: Final = SlotSize()


def combined(sizes: Iterable[SlotSize]) -> SlotSize:
    total, documents, element, whole, pinned = zip(EMPTY, *filter(any, sizes), strict=True)
    return SlotSize(sum(total), sum(documents), max(element), max(whole), sum(pinned))


class Shard(NamedTuple):
    memory: ShardMemory
    content: SlotSize
    holes: int = 0
    vacated: int = 0  # the bytes that have left it, and not been replaced by other moves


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
        loose = size.total - size.pinned
        stuck_share = min(PIN_FACTOR * giver.content.pinned / max(giver.content.total, 1), 1)
        arriving[target] += size.pinned + int(loose * stuck_share) + index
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
        memory = lasting + max(in_transit, save)  # no save runs during a batch
        unused = server.maxmemory - server.used
        memory += footprint.room_to_grow(unused, server.spare, memory, server.earlier)
    counted = indexes + (databases if databases > NEGLIGIBLE_BYTES else 0)
    # A departing shard takes its vocabulary and its databases with it.
    is_counted = count >= server.count and counted > server.maxmemory * TOLERANCE
    return Needs(memory, counted if is_counted else 0)


def _index_growth(giver: Shard, taker: Shard | None, size: SlotSize) -> int:
    """Each shard has its own vocabulary, which grows with the square root of its documents."""
    share = min(size.documents / max(giver.content.documents, 1), 1)
    whole, present = giver.memory["indexes"], taker.memory["indexes"] if taker else 0
    growth = max(whole * share, whole * math.sqrt(share) - present)
    return min(int(growth), size.documents * INDEX_FACTOR)
