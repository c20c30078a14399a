"""A corrupt message from a shard at worst makes the worker close its links to that shard."""

from __future__ import annotations

import struct
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.envelopes import FORWARDS, PART_BLOCKED, PART_PARKED, Part, forward, replies
from tests.support.rig import Rig, reply_to

pytestmark = pytest.mark.extended

INVALIDATIONS = 0xFFFFFFFE
INVALIDATION = struct.Struct("=QQIIB7x")  # changed by, transaction, key length, clients, kind
CLAIM = struct.Struct("=B3xIQ")  # kind, epoch, id
MESSAGE_CLAIM = 5
CLOCK = b":1700000000000\r\n"
# Corruptions, as (offset, new byte) pairs.
BYTES = st.lists(st.tuples(st.integers(0, 400), st.integers(0, 255)), max_size=4)
LOST = st.just(0) | st.integers(0, 60)  # bytes cut off the end


class Host(Rig):
    """A Rig (a real dispatcher with fake shards) that has two more worker callbacks, both no-ops.

    A damaged message from a shard may trigger them.
    """

    def claimed(self, shard: int, transaction: int) -> None:
        pass

    def note_slow_client(self, session: Any) -> None:
        pass


def messages_of(rig: Rig) -> list[bytes]:
    """Return assorted valid messages from shard 0 to the worker.

    They include replies to the pending requests, invalidations, pub/sub messages and a wake-up.
    """
    runs = rig.shards[0].runs()
    answers = (b"$1\r\nx\r\n", CLOCK, CLOCK + b"*1\r\n$1\r\nx\r\n")  # to a GET, MSET and MGET
    parts = [reply_to(run, data) for run in runs for data in answers]
    parts += [reply_to(run, b"$1\r\n", PART_PARKED) for run in runs[:1]]
    parts += [reply_to(run, b"", PART_PARKED, bulk=1) for run in runs[:1]]
    parts += [reply_to(run, b"", PART_BLOCKED) for run in runs[-1:]]
    parts += [reply_to(run, b"", elsewhere=True) for run in runs[-1:]]
    parts += [reply_to(run, run.raw, elsewhere=True) for run in runs[-1:]]
    parts += [reply_to(run, b"*-1\r\n", unblocked=True) for run in runs[-1:]]
    key = INVALIDATION.pack(0, 0, 1, 1, 0) + b"a" + struct.pack("=Q", 1)
    parts.append(Part(INVALIDATIONS, 0, key + INVALIDATION.pack(0, 7, 0, 0, 2), 0))
    parts.append(Part(FORWARDS, 0, forward(1, b"news", b"text")[8:], 0))
    return [
        *(replies(1, [part]) for part in parts),
        replies(1, parts[:3]),
        forward(1, b"news", b"text"),
        CLAIM.pack(MESSAGE_CLAIM, 1, 77),
    ]


@settings(max_examples=300)
@given(
    sent=st.lists(st.tuples(st.integers(0, 50), BYTES, LOST), max_size=5), has_large=st.booleans()
)
def test_damage_ends_the_links_to_that_shard_at_most(
    sent: list[tuple[int, list[tuple[int, int]], int]], has_large: bool
) -> None:
    rig = Host(2)
    reader, asker, writer, waiter, other = (rig.client() for _ in range(5))
    both = [rig.key(0), rig.key(1)]
    rig.send(reader, ["GET", both[0]], ["GET", both[0]], ["GET", both[1]])
    rig.send(asker, ["MGET", *both])
    rig.send(writer, ["MSET", both[0], "a", both[1], "b"])
    rig.send(waiter, ["BLPOP", both[0], "0"])
    rig.send(other, ["GET", both[1]])
    known = messages_of(rig)
    for number, damage, lost in sent:
        message = bytearray(known[number % len(known)])
        for place, byte in damage:
            message[place % len(message)] = byte
        rig.shards[0].link.post(bytes(message[: max(0, len(message) - lost)]))
        if has_large:
            rig.shards[0].bulk.post(b"x" * 10)
        rig.tick()
    assert set(rig.broken) <= {0}
    for client in (reader, asker, writer, waiter, other):
        client.session.check()
    run = next(run for run in rig.shards[1].runs() if run.client == other.session.slot)
    rig.shards[1].answer(reply_to(run, b"$5\r\nwhole\r\n"))
    rig.tick()
    assert other.take() == b"$5\r\nwhole\r\n"
