from __future__ import annotations

import os
import random

import pytest

from actors.system.process_stats import resident_bytes
from replication.backlog import BLOCK_BYTES, Backlog
from replication.status import Status

MB = 1 << 20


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


@pytest.mark.parametrize("is_still_used", [False, True])
def test_large_data_returns_its_pages_as_it_is_trimmed(is_still_used: bool) -> None:
    megabyte = random.Random(1).randbytes(MB)
    backlog, users = Backlog(0), [megabyte * 48]
    backlog.append(users[0])
    backlog.trim(8 * MB)
    if not is_still_used:
        users.clear()
    before = resident_bytes(os.getpid())
    for start in range(9, 33):
        backlog.trim(start * MB)
        backlog.check()
        assert backlog.read(start * MB, MB) == megabyte
    assert is_still_used or before - resident_bytes(os.getpid()) > 24 * MB
    assert all(data == megabyte * 48 for data in users)
    assert backlog.read(backlog.start, 48 * MB) == megabyte * 16


def test_memory_is_reported_in_whole_blocks() -> None:
    for size, blocks in ((0, 0), (1, 1), (BLOCK_BYTES, 1), (BLOCK_BYTES + 1, 2)):
        assert Status(backlog_bytes=size).buffer_bytes(BLOCK_BYTES) == (blocks * BLOCK_BYTES, 0)
        spilled = Status(backlog_bytes=size + 12345, spilled_bytes=12345)
        assert spilled.buffer_bytes(BLOCK_BYTES) == (blocks * BLOCK_BYTES, 0)
