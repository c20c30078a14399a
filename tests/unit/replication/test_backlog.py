from __future__ import annotations

import random

from replication.backlog import BLOCK_BYTES, Backlog
from replication.status import Status


def test_the_backlog_agrees_with_a_plain_string() -> None:
    rng, origin = random.Random(1), 12345
    backlog, model = Backlog(origin), bytearray()
    for _ in range(500):
        to_boundary = -len(model) % BLOCK_BYTES
        data = rng.randbytes(rng.choice([0, 1, 30, to_boundary, BLOCK_BYTES, 3 * BLOCK_BYTES + 1]))
        backlog.append(data)
        model += data
        needed = rng.choice([backlog.start, backlog.end, rng.randint(backlog.start, backlog.end)])
        backlog.trim(needed)
        backlog.check()
        assert needed - BLOCK_BYTES < backlog.start <= needed
        count, at = rng.randrange(5 * BLOCK_BYTES), needed - origin
        assert backlog.read(needed, count) == model[at : at + count]


def test_memory_is_reported_in_whole_blocks() -> None:
    for size, blocks in ((0, 0), (1, 1), (BLOCK_BYTES, 1), (BLOCK_BYTES + 1, 2)):
        assert Status(backlog_bytes=size).buffer_bytes(BLOCK_BYTES) == (blocks * BLOCK_BYTES, 0)
        spilled = Status(backlog_bytes=size + 12345, spilled_bytes=12345)
        assert spilled.buffer_bytes(BLOCK_BYTES) == (blocks * BLOCK_BYTES, 0)
