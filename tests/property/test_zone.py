"""Compares blocks that are moved out of a Zone with a dictionary of their contents."""

from __future__ import annotations

import os
import subprocess
import sys
from random import Random

import pytest
from tests.probes.zone import Blocks

from shards.keyspace.zone import Zone

pytestmark = pytest.mark.extended

ZONE_BYTES = 1 << 20
GIVEN_UP_BYTES = 1024 * 24  # after this many gaps in the range, a move takes the next one
HAS_HEAP = "asan" not in os.environ.get("LD_PRELOAD", "")  # its allocator leaves a Zone empty


class Heap:
    def __init__(self, seed):
        self.rng, self.blocks, self.model = Random(seed), Blocks(), {}

    def add(self):
        data = self.rng.randbytes(self.rng.randint(1, self.rng.choice([24, 200, 200, 3000])))
        block = self.blocks.add(data)
        assert block not in self.model
        self.model[block] = data
        return block

    def free(self, block):
        assert self.blocks.read(block, len(self.model[block])) == self.model.pop(block)
        self.blocks.free(block)

    def empty(self, zone, *, is_everything):
        """Move every block out of `zone`, between other allocations. Return how many moved."""
        blocks, moved = self.blocks, set()
        for step, block in enumerate(self.rng.sample(sorted(self.model), len(self.model))):
            if self.rng.random() < 0.05:
                self.free(block)
                assert self.add() not in moved  # the Zone keeps what has left it
            elif blocks.is_in(zone, block):
                data, held, usable = self.model.pop(block), blocks.held_bytes(zone), blocks.usable
                size, copy = usable(block), blocks.move(zone, block, len(data))
                assert copy not in self.model
                if blocks.held_bytes(zone) - held - size < GIVEN_UP_BYTES:
                    assert is_everything or not blocks.is_in(zone, copy)
                    assert usable(copy) <= size
                assert blocks.held_bytes(zone) >= held + size
                self.model[copy] = data
                moved.add(block)
            if step % 1000 == 0:
                zone.check()
        assert not moved & self.model.keys()
        return len(moved)


@pytest.mark.parametrize("kind", ["plain", "everything"])
@pytest.mark.parametrize("seed", range(2))
def test_blocks_leave_the_zone_intact(seed, kind):
    heap, moved = Heap(seed), 0
    is_everything = kind == "everything"
    for block in [heap.add() for _ in range(6000)][::7]:
        heap.free(block)
    for number in range(3):
        # Other tests have used this heap, so find the blocks: the range must reach their middle.
        size, middle = ZONE_BYTES, sorted(heap.model)[len(heap.model) // 2]
        while True:
            zone = Zone(size, is_everything=is_everything)
            all(iter(zone.prepare, False))
            if heap.blocks.is_in(zone, middle) or not zone.first_page:
                break
            size += size // 2
        zone = Zone(size, is_everything=is_everything)
        all(iter(zone.prepare, False))
        zone.check()
        moved += heap.empty(zone, is_everything=is_everything)
        for step, _ in enumerate(iter(zone.release, False)):
            if step % 50 == 0:
                zone.check()
            if number == 1 and step == 3:  # its destructor frees the rest
                break
        else:
            assert heap.blocks.held_bytes(zone) == 0
        del zone
        assert heap.blocks.used_memory == sum(map(heap.blocks.usable, heap.model))
    for block in list(heap.model):
        heap.free(block)
    assert heap.blocks.used_memory == 0
    assert moved > 1000 or not (HAS_HEAP or is_everything)


# On a new heap, move a block when the only gaps outside the range are slightly too large for it.
PAST_OVERSIZED_GAPS = f"""
from array import array
from tests.probes.zone import Blocks
from shards.keyspace.zone import Zone

def move():
    blocks, small, large = Blocks(), array("Q", [0]) * 200_000, array("Q", [0]) * 20_000
    for addresses, size in ((large, 40), (small, 24)):
        for index in range(len(addresses)):
            addresses[index] = blocks.add(bytes(size))
    zone = Zone({ZONE_BYTES})
    all(iter(zone.prepare, False))
    for index in range(-5000, -1):
        blocks.free(small[index])
    for index in range(-100, -1, 4):
        blocks.free(large[index])
    blocks.add(bytes(2000))  # makes malloc sort its free chunks
    copy = blocks.move(zone, small[-1], 24)
    return int(blocks.is_in(zone, copy)), blocks.held_bytes(zone) - blocks.usable(small[-1])

print(*move())
"""


def test_only_gaps_in_the_range_count_towards_giving_up():
    output = subprocess.check_output([sys.executable, "-c", PAST_OVERSIZED_GAPS])
    has_stayed, gap_bytes = map(int, output.split())
    assert not has_stayed or gap_bytes >= GIVEN_UP_BYTES


def test_a_zone_that_was_never_set_up_is_freed():
    with pytest.raises(OverflowError):
        Zone(-1)
