"""Tests that while a slot moves to another shard, a worker pauses commands that may use the slot.

The test acts as the shards.
"""

from __future__ import annotations

import pytest

from protocol.slots import SLOTS
from sessions.core.dispatcher import WRITES_HELD
from tests.support.resp_client import encode
from tests.support.rig import Rig, reply_to
from tests.support.slots import slot


@pytest.fixture
def rig() -> Rig:
    return Rig(3)


def mask(*keys: bytes) -> bytes:
    """Return a mask with one byte per slot, set for the slots of these keys."""
    held = bytearray(SLOTS)
    for key in keys:
        held[slot(key)] = 1
    return bytes(held)


def names(rig: Rig) -> list[bytes]:
    """Return the first command name of each run that the shards have received.

    A run is one client's consecutive commands for one shard.
    """
    return [run.raw.split(b"\r\n")[2] for shard in rig.shards for run in shard.runs()]


def test_only_what_may_need_the_slots_waits(rig: Rig) -> None:
    held, free = rig.key(0), rig.key(0, 1)
    rig.dispatcher.hold_slots(mask(held))
    goes = [["GET", free], ["PING"], ["MSET", free, 1, rig.key(0, 2), 2]]
    for command in goes:
        rig.send(rig.client(), command)
    assert names(rig) == [b"GET", b"MSET"]
    waits = [
        *(["GET", held], ["MSET", free, 1, held, 2], ["DBSIZE"], ["SCAN", 0]),
        *(["EVAL", "return 1", 0], ["ZUNION", 2, free, held], ["WATCH", free]),
    ]
    clients = [rig.client() for _ in waits]
    for client, command in zip(clients, waits, strict=True):
        rig.send(client, command)
        assert client.session.paused, command
    assert not names(rig)
    assert not rig.barriers
    rig.dispatcher.hold_slots(None)
    rig.tick()
    assert len(names(rig)) + len(rig.barriers) >= len(waits) - 1
    assert not any(client.session.paused for client in clients)


def test_only_writes_wait_where_a_value_is_copied_that_always_changes(rig: Rig) -> None:
    held, free = rig.key(0), rig.key(0, 1)
    slots = bytes(WRITES_HELD * one for one in mask(held))
    rig.dispatcher.hold_slots(slots)
    for command in (["GET", held], ["ZUNION", 2, held, held], ["SET", free, 1], ["DBSIZE"]):
        client = rig.client()
        rig.send(client, command)
        assert not client.session.paused, command
    writes = ["SET", held, 1], ["MSET", free, 1, held, 2], ["EVAL", "return 1", 1, held]
    clients = [rig.client() for _ in writes]
    for client, write in zip(clients, writes, strict=True):
        rig.send(client, write)
        assert client.session.paused, write
    rig.dispatcher.hold_slots(mask(held))  # the cutover pauses reads too
    reader = rig.client()
    rig.send(reader, ["GET", held])
    assert reader.session.paused
    rig.dispatcher.hold_slots(slots)  # the cutover is postponed
    assert [client.session.paused for client in (*clients, reader)] == [True] * 3 + [False]
    rig.dispatcher.hold_slots(None)
    assert not any(client.session.paused for client in (*clients, reader))


def test_what_was_queued_before_is_routed_anew(rig: Rig) -> None:
    client, key = rig.client(), rig.key(0)
    rig.send(client, ["MULTI"], ["SET", key, 1])
    rig.dispatcher.set_slots([(0, SLOTS - 1, 2)])
    rig.send(client, ["EXEC"])
    assert [command.name for _, command, _ in rig.barriers] == ["EXEC"]


def test_a_command_that_waited_is_back_when_its_keys_have_gone(rig: Rig) -> None:
    client, key = rig.client(), rig.key(0)
    rig.send(client, ["BLPOP", key, 0])
    (run,) = rig.shards[0].runs()
    back = encode("BLPOP", key, "1.5", 123)
    rig.shards[0].answer(reply_to(run, back, elsewhere=True))
    rig.tick()
    assert client.take() == b""
    assert [args for _, _, args in rig.barriers] == [[b"BLPOP", key, b"1.5"]]


def test_it_is_forgotten_if_its_client_has_gone(rig: Rig) -> None:
    client, key = rig.client(), rig.key(0)
    rig.send(client, ["BLPOP", key, 0])
    (run,) = rig.shards[0].runs()
    client.session.abort()
    rig.shards[0].answer(reply_to(run, encode("BLPOP", key, 0, 123), elsewhere=True))
    rig.tick()
    assert not rig.barriers
