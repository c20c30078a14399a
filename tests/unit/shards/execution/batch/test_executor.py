"""Tests the executor, which runs the requests that workers send to a shard and replies to them.

The tests use in-memory links and a fake clock.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import chain
from random import Random

import pytest

from actors.ipc.mailbox import MemoryLink
from protocol.errors import CommandError
from protocol.reply import Reply
from protocol.run_flags import FOR_CLIENT
from protocol.slots import SLOTS, key_slot
from shards.lane.context import Context
from tests.probes import methods
from tests.support.envelopes import (
    FORWARDS,
    PART_DONE,
    PART_PARKED,
    RUN_AT_ONCE,
    RUN_ATOMIC,
    RUN_BULK,
    RUN_COMMIT,
    RUN_INTERNAL,
    RUN_LOCKS,
    RUN_PREPARE,
    RUN_RELEASE,
    RUN_REPLY_OFF,
    RUN_TRANSACTION,
    RUN_UNDO,
    Part,
    Run,
    cancel,
    have_read,
    read_replies,
)
from tests.support.resp_client import encode, parse
from tests.support.shard import START_MS, TABLE, Shard, header, run

PIECE_BYTES = 256 << 10  # as in persistence/migration/parcel.pyx
INLINE_BYTES = 64 << 10  # a lower limit, so that small values take the bulk link


def large(command: list[bytes | str | int], bulk: int, **more: int) -> Run:
    """Return a request that has only the header of `command`, as for a very large command.

    The command's bytes must be sent separately, as message number `bulk` (from 1) on the connection
    for large values. `more` sets other fields of the request.
    """
    return Run(commands=[header(command)], bulk=bulk, flags=RUN_BULK, **more)


def test_each_run_is_answered_by_a_part() -> None:
    shard = Shard()
    shard.send(
        run([["SET", "a", "1"], ["INCR", "a"]], client=3, sequence=7),
        run([["GET", "a"]], client=4, sequence=0),
    )
    assert shard.parts() == [Part(3, 7, b"+OK\r\n:2\r\n", 2), Part(4, 0, b"$1\r\n2\r\n", 1)]


@pytest.mark.parametrize("length", [1, 5, 15, 16, 17, 31, 32, 33, 100])
@pytest.mark.parametrize("runs", [1, 2, 7])
def test_windows_reach_over_runs_of_any_length(length: int, runs: int) -> None:
    shard = Shard()
    batch = [
        run([["APPEND", "k", "x"] for _ in range(length)], client=i, sequence=i)
        for i in range(runs)
    ]
    shard.send(*batch)
    parts = shard.parts()
    assert [(part.client, part.commands) for part in parts] == [(i, length) for i in range(runs)]
    replies = b"".join(part.data for part in parts)
    assert replies == b"".join(b":%d\r\n" % (i + 1) for i in range(length * runs))


def test_a_command_sees_what_those_before_it_in_its_window_have_done() -> None:
    shard = Shard()
    shard.send(
        run([["SET", "a", "1"], ["FLUSHALL"], ["GET", "a"], ["SET", "a", "2"], ["DEL", "a"],
             ["EXISTS", "a"], ["SETNX", "a", "3"], ["GET", "a"]])
    )  # fmt: skip
    (part,) = shard.parts()
    assert part.data == b"+OK\r\n+OK\r\n$-1\r\n+OK\r\n:1\r\n:0\r\n:1\r\n$1\r\n3\r\n"


def test_swapped_databases_hold_for_the_rest_of_the_window() -> None:
    """Regression: commands prefetched together with a SWAPDB still used the unswapped databases."""
    shard = Shard()
    shard.call("SET", "k", "zero")
    shard.call("SET", "k", "one", database=1)
    shard.send(
        run([["SWAPDB", "0", "1"], ["GET", "k"], ["SET", "k", "new"], ["GET", "k"]]),
        run([["GET", "k"]], database=1, client=1),
    )
    parts = shard.parts()
    assert [part.data for part in parts] == [
        b"+OK\r\n$3\r\none\r\n+OK\r\n$3\r\nnew\r\n",
        b"$4\r\nzero\r\n",
    ]
    shard.keyspace.check()


def test_databases_and_protocol_versions_are_those_of_the_run() -> None:
    shard = Shard()
    shard.send(
        run([["SET", "k", "v"]], database=2),
        run([["GET", "k"]], client=1),
        run([["GET", "k"]], client=2, resp=3),
        run([["GET", "k"]], client=3, database=2),
    )
    assert [part.data for part in shard.parts()] == [
        b"+OK\r\n", b"$-1\r\n", b"_\r\n", b"$1\r\nv\r\n",
    ]  # fmt: skip


def test_messages_for_another_incarnation_are_dropped() -> None:
    shard = Shard(epoch=2)
    for epoch in (1, 3):
        shard.send(run([["SET", "k", "v"]]), epoch=epoch)
    assert shard.parts() == []
    assert shard.keyspace.size(0) == 0


def test_each_worker_gets_its_own_answers() -> None:
    shard = Shard(workers=2)
    shard.send(run([["SET", "k", "v"]], client=1), worker=0)
    shard.send(run([["GET", "k"]], client=1), worker=1)
    shard.executor.service()
    assert [part.data for part in shard.parts(1)] == [b"$1\r\nv\r\n"]
    assert [part.data for part in shard.parts(0)] == [b"+OK\r\n"]


# Bulk


def test_a_run_waits_for_its_bulk_with_its_client_while_others_go_on() -> None:
    shard = Shard()
    shard.executor.answers.inline_bytes_max = INLINE_BYTES
    command: list[bytes | str | int] = ["SET", "k", b"x" * 70_000]
    shard.send(
        run([["SET", "k", "old"]], client=1, sequence=0),
        large(command, 1, client=1, sequence=1),
        run([["STRLEN", "k"]], client=1, sequence=2),
        run([["STRLEN", "k"], ["APPEND", "k", "er"]], client=2, sequence=0),
    )
    shard.send(run([["GET", "k"], ["DEL", "k"]], client=1, sequence=3))
    assert [(p.client, p.sequence, p.data) for p in shard.parts()] == [
        (1, 0, b"+OK\r\n"),
        (2, 0, b":3\r\n:5\r\n"),
    ]
    assert shard.executor.unfinished == 3
    shard.bulk[0].post(encode(*command))
    parts = shard.parts()
    assert [(p.sequence, p.status) for p in parts] == [
        (1, PART_DONE), (2, PART_DONE), (3, PART_PARKED), (3, PART_DONE),
    ]  # fmt: skip
    assert parts[1].data == b":70000\r\n"
    assert parts[3].data == b"\r\n:1\r\n" or parts[3].data == b":1\r\n"
    assert shard.executor.unfinished == 0


def test_bulk_that_comes_first_waits_for_its_run() -> None:
    shard = Shard()
    commands: list[list[bytes | str | int]] = [["SET", "k", c * 70_000] for c in (b"a", b"b")]
    for command in commands:
        shard.bulk[0].post(encode(*command))
    shard.executor.service()
    shard.send(*(large(command, i + 1, client=i) for i, command in enumerate(commands)))
    assert [part.data for part in shard.parts()] == [b"+OK\r\n"] * 2
    assert shard.keyspace.read_string(0, b"k") == b"b" * 70_000


def test_bulks_of_different_clients_do_not_wait_for_one_another() -> None:
    shard = Shard(workers=2)
    command: list[bytes | str | int] = ["APPEND", "k", b"x" * 70_000]
    shard.send(large(command, 1, client=1), worker=0)
    shard.send(large(command, 1, client=1), worker=1)
    assert shard.parts(0) == shard.parts(1) == []
    shard.bulk[1].post(encode(*command))
    assert [part.data for part in shard.parts(1)] == [b":70000\r\n"]
    assert shard.parts(0) == []
    shard.executor.remove_links(0)
    assert shard.executor.unfinished == 0


@pytest.mark.parametrize(("size", "is_inline"), [(100_000, True), (2 << 20, False)])
def test_only_very_large_replies_take_the_bulk_link(size: int, is_inline: bool) -> None:
    shard = Shard()
    shard.keyspace.set_string(0, b"blob", b"y" * size)
    shard.send(run([["GET", "blob"], ["GETRANGE", "blob", 0, -1]]))
    parts = shard.parts()
    assert sum(part.bulk != 0 for part in parts) == (0 if is_inline else 2)
    assert sum(part.commands for part in parts) == 2


@pytest.mark.parametrize("count", [1, 6])
def test_both_halves_of_a_large_reply_travel_in_one_message(count: int) -> None:
    """A large value is sent on its own, but the reply bytes before and after it share one message.

    With two messages, a shard crash between them would give the client half a reply and an error.
    """
    shard = Shard()
    shard.executor.answers.inline_bytes_max = INLINE_BYTES
    # Just above the size of the inline replies when `count` is 6.
    shard.executor.answers.out_bytes_max = 390_116
    value = b"x" * 65_000
    shard.call("SET", "small", value)
    shard.keyspace.set_string(0, b"blob", b"y" * 100_000)
    shard.send(run([["GET", "small"]] * count + [["GET", "blob"]]))
    shard.executor.service()
    message = shard.links[0].fetch()
    assert message is not None
    parts = read_replies(message)[1]
    assert [part.status for part in parts] == [PART_PARKED, PART_DONE]
    assert sum(part.commands for part in parts) == count + 1
    bulk = shard.bulk[0].fetch()
    assert bulk is not None
    assert parts[0].data + bulk + parts[1].data == (
        b"$65000\r\n%b\r\n" % value * count + b"$100000\r\n" + b"y" * 100_000 + b"\r\n"
    )


# Transactions


class Lease:
    """A transaction that locks `keys` on `shard` until `release` is called.

    Its messages use the client number 1000 + `id`, to tell its replies from those of other clients.
    """

    def __init__(self, shard: Shard, *keys: bytes, id: int = 1, shared: bool = False) -> None:
        self.shard = shard
        self.sequence = 0
        self.id = id
        access = b"r" if shared else b"w"
        words: list[bytes | str | int] = [word for key in keys for word in (key, access)]
        assert self.hop(RUN_LOCKS, ["SHARDIS.LOCK", "try", "keys", *words]).startswith(b":")

    def run(self, flags: int, *calls: list[bytes | str | int]) -> Run:
        self.sequence += 1
        return run(
            list(calls),
            client=1000 + self.id,
            sequence=self.sequence,
            flags=flags | RUN_INTERNAL | RUN_TRANSACTION,
            transaction=(self.id, 1, START_MS),
        )

    def hop(self, flags: int, *calls: list[bytes | str | int]) -> bytes:
        self.shard.send(self.run(flags, *calls))
        return b"".join(part.data for part in self.shard.parts() if part.client == 1000 + self.id)

    def release(self) -> list[Part]:
        self.shard.send(self.run(RUN_RELEASE, ["SHARDIS.RELEASE"]))
        return [part for part in self.shard.parts() if part.client != 1000 + self.id]


def test_a_wake_up_shares_a_message_with_the_reply_to_the_push() -> None:
    shard = Shard()
    waiter = Lease(shard, b"source")
    waiter.hop(0, ["SHARDIS.WAIT", "list", "KEYS", "source"])
    waiter.release()
    shard.send(run([["RPUSH", "source", "element"]]))
    shard.executor.service()
    assert list(shard.executor.transactions) == [1]
    (message,) = iter(shard.links[0].fetch, None)
    assert b":1\r\n" in message
    assert message.endswith(waiter.id.to_bytes(8, "little"))


def test_a_turn_is_refused_keys_that_others_hold_beside_those_it_has_come_for() -> None:
    """A woken blocking command must wait for keys that another transaction has locked.

    Regression: BLMOVE pushed its element onto a list that RENAME was removing.
    """
    shard = Shard()
    waiter = Lease(shard, b"source", b"target")
    waiter.hop(0, ["SHARDIS.WAIT", "list", "KEYS", "source"])
    waiter.release()
    renames = Lease(shard, b"target", id=2)
    shard.send(run([["RPUSH", "source", "element"]]))
    shard.executor.service()
    while shard.links[0].fetch() is not None:  # the last message is the wake-up
        pass
    assert list(shard.executor.transactions) == [2, 1]
    lock = ["SHARDIS.LOCK", "try", "keys", "source", "w", "target", "w"]
    assert waiter.hop(RUN_LOCKS, [*lock]) == b"-REFUSED\r\n"
    renames.release()
    assert waiter.hop(RUN_LOCKS, [*lock]).startswith(b":")
    shard.send(run([["LPUSH", "target", "other"]]))
    assert shard.parts() == []
    assert [part.data for part in waiter.release()] == [b":1\r\n"]
    shard.executor.locks.check([])


@pytest.mark.parametrize("stays", [True, False], ids=["committed", "undone"])
def test_what_may_be_undone_is_published_with_its_commit(stays: bool) -> None:
    shard = Shard()
    methods.channels_subscribe(shard.context.channels, 0, 0, b"news", 1)
    lease = Lease(shard, b"k")

    def hear(flags: int, *calls: list[bytes | str | int]) -> list[bytes]:
        shard.send(lease.run(flags, *calls))
        return [part.data for part in shard.parts() if part.client == FORWARDS]

    assert not hear(RUN_UNDO, ["PUBLISH", "news", "one"])
    assert not hear(RUN_UNDO, ["SET", "k", "v"], ["PUBLISH", "news", "two"])
    if stays:
        told = b"".join(hear(RUN_COMMIT | RUN_UNDO, ["SHARDIS.COMMIT"]))
        assert told.index(b"newsone") < told.index(b"newstwo")
    assert not hear(RUN_RELEASE, ["SHARDIS.RELEASE"])
    shard.context.channels.check()


@pytest.mark.parametrize("locked", ["held", "k7"])
def test_the_bound_on_unread_replies_holds_while_something_is_locked(locked: str) -> None:
    """Regression: while any lock was held, the limit on unread reply bytes was ignored.

    All commands then took a slow path that never checked it.
    """
    shard = Shard()
    shard.keyspace.set_string(0, b"value", b"x" * 60_000)
    lease = Lease(shard, locked.encode())
    keys = ["value", "k7"] if locked == "k7" else ["value"]
    shard.send(*(run([["GET", keys[n % len(keys)]]], client=n) for n in range(10_000, 13_000)))
    shard.executor.service()
    unread = 0
    while (message := shard.links[0].fetch()) is not None:
        unread += len(message)
    assert 8 << 20 <= unread < (8 << 20) + (1 << 19)
    assert lease.hop(0, ["GET", "value"])  # the worker's internal runs still execute


def test_what_is_parked_for_a_client_that_has_gone_is_dropped() -> None:
    shard = Shard()
    lease = Lease(shard, b"k")
    shard.send(
        run([["SET", "a", "1"], ["SET", "k", "1"], ["SET", "b", "1"]], client=3, sequence=1),
        run([["SET", "c", "1"]], client=3, sequence=2),
        run([["APPEND", "k", "2"]], client=4),
    )
    assert [(part.client, part.commands) for part in shard.parts()] == [(3, 1)]
    shard.links[0].post(cancel(1, 3))
    assert shard.parts() == [Part(3, 1, b"", 0), Part(3, 2, b"", 0)]
    assert [part.data for part in lease.release()] == [b":1\r\n"]
    assert shard.call("EXISTS", "a", "b", "c") == b":1\r\n"
    assert shard.executor.unfinished == 0
    shard.executor.locks.check([])


def test_a_large_command_of_a_client_that_has_gone_is_dropped_when_it_comes() -> None:
    shard = Shard()
    lease = Lease(shard, b"k")
    value: list[bytes | str | int] = ["SET", "large", b"x" * 70_000]
    shard.send(run([["SET", "k", "1"]], client=3), large(value, 1, client=3, sequence=1))
    shard.links[0].post(cancel(1, 3))
    assert shard.parts() == [Part(3, 0, b"", 0)]
    shard.send(run([["PING"]], client=3, sequence=2))
    assert shard.parts() == []
    shard.bulk[0].post(encode(*value))
    assert [part.sequence for part in shard.parts()] == [1, 2]
    lease.release()
    assert shard.call("EXISTS", "large") == b":0\r\n"
    assert shard.executor.unfinished == 0


def test_a_cancelled_client_of_another_incarnation_or_without_parked_runs_is_no_matter() -> None:
    shard = Shard()
    lease = Lease(shard, b"k")
    shard.send(run([["GET", "k"]], client=3))
    shard.links[0].post(cancel(2, 3))
    shard.links[0].post(cancel(1, 77))
    assert shard.parts() == []
    assert [part.data for part in lease.release()] == [b"$-1\r\n"]


def test_a_release_never_overtakes_a_part_whose_bytes_are_still_to_come() -> None:
    shard = Shard()
    lease = Lease(shard, b"k")
    value: list[bytes | str | int] = ["SET", "k", b"x" * 70_000]
    part = large(value, 1, client=1001, sequence=10)
    part.flags |= RUN_INTERNAL | RUN_TRANSACTION | RUN_PREPARE
    part.transaction = (1, 1, START_MS)
    lease.sequence = 10
    shard.send(part)
    shard.send(lease.run(RUN_COMMIT, ["SHARDIS.COMMIT"]))
    shard.send(lease.run(RUN_RELEASE, ["SHARDIS.RELEASE"]))
    shard.send(run([["STRLEN", "k"]], client=2))
    assert shard.parts() == []
    shard.bulk[0].post(encode(*value))
    assert [part.data for part in shard.parts()] == [b"", b"+OK\r\n", b"+OK\r\n", b":70000\r\n"]


def part_at_once(id: int, *commands: list[bytes | str | int]) -> Run:
    part = run(commands, client=id)
    part.flags = RUN_INTERNAL | RUN_TRANSACTION | RUN_AT_ONCE
    part.transaction = (id, id << 12 | 2, 0)
    return part


def test_a_part_at_once_waits_for_all_its_keys_and_leaves_nothing_locked() -> None:
    shard = Shard()
    lease = Lease(shard, b"a")
    shard.send(part_at_once(7, ["SET", "b", "1"], ["INCR", "a"]), run([["GET", "b"]], client=2))
    assert shard.parts() == []
    assert [part.data for part in lease.release()] == [b"+OK\r\n:1\r\n", b"$1\r\n1\r\n"]
    assert not shard.executor.transactions
    assert not shard.executor.locks.tickets


def test_one_phase_writes_of_a_dead_worker_run_once_and_in_order() -> None:
    shard = Shard()
    came, parked, lost = (part_at_once(number, ["APPEND", "k", number]) for number in (1, 2, 3))
    shard.send(came)
    assert len(shard.parts()) == 1
    ticket = shard.executor.lock_keys({b"k": True}, None)
    shard.send(parked)
    assert shard.parts() == []
    shard.executor.adopt([(0, came.packed()), (0, parked.packed()), (5, lost.packed())])
    shard.executor.remove_links(0)
    shard.executor.service()
    assert shard.keyspace.read_string(0, b"k") == b"1"
    shard.executor.unlock(ticket)
    assert shard.keyspace.read_string(0, b"k") == b"123"
    assert not shard.executor.transactions
    assert not shard.executor.locks.tickets


def test_a_borrowed_key_that_can_t_be_unpacked_leaves_nothing_behind() -> None:
    """A cross-shard command gets temporary copies of two keys, and the second copy is corrupt.

    The command must fail, and remove the first copy, which it has already deserialized.
    """
    shard = Shard()
    source = Shard()
    source.call("SADD", "lent", "a")
    lease = Lease(source, b"lent")
    parcel = parse(lease.hop(0, ["SHARDIS.LEND", "lent"])).value
    lease = Lease(shard, b"home")
    lease.hop(0, ["SHARDIS.BORROW", "lent", parcel], ["SHARDIS.BORROW", "bad", parcel[:-1]])
    answer = lease.hop(RUN_COMMIT, ["SHARDIS.WITH", "0", "SUNIONSTORE", "home", "lent", "bad"])
    assert answer.startswith(b"-ERR")
    lease.release()
    assert shard.call("DBSIZE") == b":0\r\n"
    assert not shard.executor.runner.lent


def test_a_borrowed_key_leaves_the_copy_that_has_come_with_its_slot() -> None:
    """Dropping a temporary copy of a key does not delete the copy that a slot migration made.

    A shard has both if it borrows a key for a cross-shard command while importing that key's slot.
    """
    shard, source = Shard(), Shard()
    source.call("SADD", "lent", "a")
    shard.call("SADD", "lent", "copy")
    slot, own = key_slot(b"lent"), bytearray(b"\1" * SLOTS)
    own[slot] = 0
    shard.executor.runner.set_slots(bytes(own))
    shard.keyspace.hide_slot(slot)
    lease = Lease(source, b"lent")
    parcel = parse(lease.hop(0, ["SHARDIS.LEND", "lent"])).value
    lease = Lease(shard, b"home")
    lease.hop(0, ["SHARDIS.BORROW", "lent", parcel])
    lease.hop(RUN_COMMIT, ["SHARDIS.WITH", "0", "SUNIONSTORE", "home", "lent"])
    lease.release()
    assert shard.call("SMEMBERS", "home") == b"*1\r\n$1\r\na\r\n"
    assert shard.call("DBSIZE") == b":1\r\n"
    shard.keyspace.show_slot(slot)
    shard.executor.runner.set_slots(None)
    assert shard.call("SMEMBERS", "lent") == b"*1\r\n$4\r\ncopy\r\n"
    shard.keyspace.check()


@pytest.mark.parametrize("kind", ["string", "just no blob", "list", "hash", "set", "zset"])
def test_a_large_key_goes_in_pieces(kind: str) -> None:
    source, target = Shard(), Shard()
    if kind == "list":
        for n in range(40):
            source.call("RPUSH", "k", b"%d" % n * 30_000)
    elif kind == "hash":
        source.send(run([["HSET", "k", n, b"v" * 900] for n in range(4000)]))
        source.parts()
    elif kind in ("set", "zset"):
        add = ["SADD", "k"] if kind == "set" else ["ZADD", "k"]
        members = [[n] if kind == "set" else [n % 700, n] for n in range(30_000)]
        source.send(run([[*add, *chain.from_iterable(members)]]))
        source.parts()
    else:
        size = 65_536 if kind == "just no blob" else 3_500_000
        source.keyspace.set_string(0, b"k", random_bytes(size))
    source.call("PEXPIREAT", "k", START_MS + 99_999)
    lease = Lease(source, b"k")
    assert lease.hop(0, ["SHARDIS.LEND", "k"]) == b":%d\r\n" % source.keyspace.memory_usage(0, b"k")
    goal = Lease(target, b"other")
    pieces = 0
    while True:
        raw = lease.hop(0, ["SHARDIS.PIECE", "k"])
        raw = source.bulk[0].fetch() or raw
        piece = raw[raw.index(b"\r\n") + 2 : -2]
        assert len(piece) <= PIECE_BYTES
        if not piece:
            break
        assert goal.hop(0, ["SHARDIS.BORROW", "other", piece]) == b"+OK\r\n"
        pieces += 1
    assert pieces == 1 if kind == "just no blob" else pieces >= 3
    assert goal.hop(RUN_COMMIT, ["SHARDIS.STORE", "other", "rename_to"]) == b"+OK\r\n"
    goal.release()
    lease.release()
    for shard, key in ((source, "k"), (target, "other")):
        shard.keyspace.check()
        assert shard.call("PEXPIRETIME", key) == b":%d\r\n" % (START_MS + 99_999)
    digests = [
        parse(shard.call("DEBUG", "DIGEST-VALUE", key)).value[0].value
        for shard, key in ((source, "k"), (target, "other"))
    ]
    assert digests[0] == digests[1]


def test_a_large_collection_that_does_not_arrive_whole_leaves_nothing_behind() -> None:
    source, target = Shard(), Shard()
    source.send(run([["SADD", "k", *range(30_000)]]))
    source.parts()
    target.call("SET", "x", 1)  # allocate the database, which stays when emptied
    target.call("DEL", "x")
    lease, goal = Lease(source, b"k"), Lease(target, b"other")
    before = target.keyspace.used_memory
    lease.hop(0, ["SHARDIS.LEND", "k"])
    for _ in range(2):
        raw = lease.hop(0, ["SHARDIS.PIECE", "k"])
        goal.hop(0, ["SHARDIS.BORROW", "k", raw[raw.index(b"\r\n") + 2 : -2]])
    assert target.keyspace.used_memory > before + 10_000
    goal.release()
    lease.release()
    assert target.keyspace.used_memory == before
    assert source.call("SCARD", "k") == b":30000\r\n"


@pytest.mark.parametrize(
    ("kind", "words"), [("SADD", 1), ("HSET", 2), ("RPUSH", 1), ("ZADD", 2), ("XADD", 2)]
)
def test_a_large_key_that_goes_while_it_is_lent_arrives_whole(kind: str, words: int) -> None:
    """A key that is deleted while it is being copied to another shard still arrives complete."""
    source, target = Shard(), Shard()
    members: list[list[bytes | str | int]] = [[f"{n}"] * words for n in range(10**4, 10**5, 4)]
    if kind == "XADD":
        source.send(run([["XADD", "k", f"{n + 1}-0", *more] for n, more in enumerate(members)]))
    else:
        source.send(run([[kind, "k", *chain.from_iterable(members)]]))
    source.parts()
    source.call("SET", "x", 1)  # keeps the database allocated
    source.call("PEXPIREAT", "k", START_MS + 10)
    before = source.call("DEBUG", "DIGEST-VALUE", "k")
    lease, goal = Lease(source, b"k", shared=True), Lease(target, b"k")
    assert lease.hop(0, ["SHARDIS.LEND", "k"]) == b":%d\r\n" % source.keyspace.memory_usage(0, b"k")
    piece = b"."
    for at in range(100):
        if at == 1:
            source.now_ms += 100
            assert source.call("EXISTS", "k") == b":0\r\n"
            assert source.keyspace.size(0) == 2
            # Expiry only hides a locked key, so delete it directly.
            source.keyspace.delete(0, b"k")
            source.keyspace.check()
        raw = lease.hop(0, ["SHARDIS.PIECE", "k"])
        piece = raw[raw.index(b"\r\n") + 2 : -2]
        if not piece:
            break
        goal.hop(0, ["SHARDIS.BORROW", "k", piece])
    assert at > 1
    assert not piece
    lease.release()
    goal.hop(RUN_COMMIT, ["SHARDIS.STORE", "k", "copy_to"])
    goal.release()
    assert target.call("DEBUG", "DIGEST-VALUE", "k") == before
    assert source.call("DBSIZE") == b":1\r\n"


def random_bytes(size: int) -> bytes:
    return Random(size).randbytes(size)


def test_active_expiry_leaves_locked_keys_alone() -> None:
    shard = Shard()
    shard.call("SET", "k", "v", "PX", 10)
    shard.call("SET", "free", "v", "PX", 10)
    lease = Lease(shard, b"k")
    shard.now_ms += 1000
    shard.executor.runner.refresh_time()
    for _ in range(5):
        shard.keyspace.active_expire(1000, 1)
    assert shard.call("DBSIZE") == b":1\r\n"
    lease.release()
    shard.executor.runner.refresh_time()
    for _ in range(5):
        shard.keyspace.active_expire(1000, 1)
    assert shard.call("DBSIZE") == b":0\r\n"


# Runs with large replies


def work(shard: Shard, worker: int = 0) -> list[tuple[int, list[Part]]]:
    """Run the executor, and return the reply messages that it has sent to `worker`.

    Each is returned as (size in bytes, list of reply chunks).
    """
    shard.executor.service()
    found = []
    while (message := shard.links[worker].fetch()) is not None:
        found.append((len(message), read_replies(message)[1]))
    return found


def read(shard: Shard, size: int, worker: int = 0) -> None:
    shard.links[worker].post(have_read(1, size))


def test_a_run_with_much_to_answer_is_answered_bit_by_bit() -> None:
    shard = Shard()
    shard.executor.answers.unread_bytes_max = 1 << 40
    value = b"x" * 60_000
    shard.call("SET", "k", value)
    shard.send(run([["GET", "k"]] * 1000, client=3, sequence=9))
    messages = work(shard)
    assert max(size for size, _ in messages) < (256 << 10) + 61_000
    parts = [part for _, found in messages for part in found]
    assert [part.status for part in parts] == [PART_PARKED] * (len(parts) - 1) + [PART_DONE]
    assert {(part.client, part.sequence) for part in parts} == {(3, 9)}
    assert sum(part.commands for part in parts) == 1000
    assert b"".join(part.data for part in parts) == b"$60000\r\n%b\r\n" % value * 1000


def test_replies_on_the_bulk_link_are_announced_soon() -> None:
    """A large reply goes over a separate bulk link, and is announced on the main link.

    Until it is announced, the worker cannot count it toward the client's output buffer limit.
    """
    shard = Shard()
    shard.executor.answers.inline_bytes_max = INLINE_BYTES
    shard.executor.answers.unread_bytes_max = 1 << 40
    shard.keyspace.set_string(0, b"blob", b"y" * 100_000)
    for i in range(20):
        shard.call("RPUSH", "list", b"%d" % i * 5000)
    for command in (["GET", "blob"], ["LRANGE", "list", "0", "-1"]):
        shard.send(run([command] * 50))
        messages = [parts for _, parts in work(shard)]
        assert max(sum(part.bulk != 0 for part in parts) for parts in messages) <= 3
        parts = [part for parts in messages for part in parts]
        assert sum(part.bulk != 0 for part in parts) == 50
        assert sum(part.commands for part in parts) == 50
        assert [part.status for part in parts] == [PART_PARKED] * (len(parts) - 1) + [PART_DONE]


def test_what_is_not_wanted_is_not_gathered() -> None:
    shard = Shard()
    shard.call("SET", "k", b"x" * 60_000)
    shard.send(run([["GET", "k"]] * 500 + [["SET", "done", "1"]], flags=RUN_REPLY_OFF))
    assert [parts for _, parts in work(shard)] == [[Part(0, 0, b"", 501)]]
    assert shard.call("GET", "done") == b"$1\r\n1\r\n"


def test_a_worker_that_does_not_read_is_not_executed_for() -> None:
    """A shard stops executing a worker's requests while too many replies to it are unread.

    It later resumes in order, even if it stopped in the middle of a message or a client's pipeline.
    """
    shard = Shard(workers=2)
    shard.executor.answers.unread_bytes_max = 200_000
    shard.executor.answers.out_bytes_max = 20_000
    shard.call("SET", "k", b"x" * 3000)
    expected: dict[tuple[int, int], bytes] = {}
    for i in range(40):
        batch = []
        for client in range(3):
            gets = (i + client) % 5 * 4
            commands: list[list[bytes | str | int]] = [["GET", "k"]] * gets + [["INCR", "n"]]
            batch.append(run(commands, client=client, sequence=i))
            expected[client, i] = b"$3000\r\n%b\r\n" % (b"x" * 3000) * gets
            expected[client, i] += b":%d\r\n" % (i * 3 + client + 1)
        shard.send(*batch)
    answers = dict.fromkeys(expected, b"")
    finished = []
    unread = 0
    rounds = 0
    while len(finished) < len(expected):
        messages = work(shard)
        unread += sum(size for size, _ in messages)
        assert unread < 200_000 + 20_000 + 3100
        for _, parts in messages:
            for part in parts:
                answers[part.client, part.sequence] += part.data
                if part.status == PART_DONE:
                    finished.append((part.client, part.sequence))
        shard.send(run([["GET", "k"]]), worker=1)
        assert len(work(shard, 1)) == 1  # the other worker is still served
        read(shard, 3100, 1)
        if len(finished) < len(expected):
            assert shard.executor.unfinished
            assert work(shard) == []
            read(shard, unread // 4)  # too little to resume
            assert work(shard) == []
            read(shard, unread - unread // 4)
            unread = 0
        rounds += 1
    assert answers == expected
    assert finished == sorted(finished, key=lambda place: place[1])
    assert shard.executor.unfinished == 0
    assert rounds > 10


def test_a_very_large_reply_leaves_room_for_those_of_others() -> None:
    """One huge unread reply does not stop a shard from serving other clients."""
    shard = Shard()
    shard.call("SET", "small", "v")
    shard.call("SETRANGE", "large", 20 << 20, "v")
    # A shard stops serving a worker that has 8 MiB of unread replies. Each 20 MiB reply counts as
    # only 2 MiB, so it takes four to get there.
    for client in range(3):
        shard.send(run([["GET", "large"]], client=client))
        shard.send(run([["GET", "small"]], client=10 + client))
        (_, small) = (part for part in shard.parts() if part.status == PART_DONE)
        assert small.data == b"$1\r\nv\r\n"
    shard.send(run([["GET", "large"]], client=3))
    shard.send(run([["GET", "small"]], client=13))
    assert [part.client for part in shard.parts() if part.status == PART_DONE] == [3]
    read(shard, 9 << 20)
    assert [part.client for part in shard.parts()] == [13]


def test_each_message_is_taken_once_however_often_it_was_cut() -> None:
    shard = Shard()
    shard.executor.answers.unread_bytes_max = 10_000
    shard.executor.answers.out_bytes_max = 2000
    shard.call("SET", "k", b"x" * 3000)
    read(shard, 100)
    for i in range(5):
        shard.send(run([["GET", "k"]] * 20, sequence=i))
    taken = 0
    for _ in range(200):
        shard.executor.service()
        while (message := shard.links[0].fetch()) is not None:
            taken += int.from_bytes(message[2:4], "little")
            read(shard, len(message))
    assert taken == 5
    assert shard.executor.unfinished == 0


def test_runs_behind_a_large_command_wait_for_the_worker_too() -> None:
    shard = Shard()
    shard.executor.answers.unread_bytes_max = 50_000
    shard.executor.answers.out_bytes_max = 5000
    shard.call("SET", "k", b"x" * 3000)
    value = b"v" * 70_000
    shard.send(large(["SET", "large", value], 1, sequence=0))
    for i in range(1, 4):
        shard.send(run([["GET", "k"]] * 30 + [["STRLEN", "large"]], sequence=i))
    work(shard)
    shard.bulk[0].post(encode("SET", "large", value))
    data = {i: b"" for i in range(4)}
    order = []
    for _ in range(100):
        messages = work(shard)
        size = sum(size for size, _ in messages)
        assert size < 50_000 + 5000 + 3100
        for _, parts in messages:
            for part in parts:
                order.append(part.sequence)
                data[part.sequence] += part.data
        if messages:
            assert work(shard) == []
            read(shard, size)
    assert order == sorted(order)
    assert data[0] == b"+OK\r\n"
    reply = b"$3000\r\n%b\r\n" % (b"x" * 3000) * 30 + b":70000\r\n"
    assert [data[i] for i in range(1, 4)] == [reply] * 3
    assert shard.executor.unfinished == 0


@pytest.mark.parametrize("flags", [0, RUN_TRANSACTION | RUN_AT_ONCE])
@pytest.mark.parametrize("worker_dies", [False, True])
def test_cross_shard_reads_wait_for_a_stalled_worker_in_order(
    flags: int, worker_dies: bool
) -> None:
    shard = Shard()
    shard.executor.answers.unread_bytes_max = 2000
    value = b"x" * 3000
    shard.call("SET", "k", value)
    shard.call("GET", "k")
    part = part_at_once(7, ["GET", "k"]) if flags else run([["GET", "k"]], client=7)
    part.flags = RUN_INTERNAL | FOR_CLIENT | flags
    shard.send(part, part_at_once(8, ["SET", "k", "new"]))
    assert shard.parts() == []
    if worker_dies:
        shard.executor.remove_links(0)
        assert shard.executor.locks.tickets == 0
    else:
        read(shard, 3000)
        assert [one.data for one in shard.parts()] == [b"$3000\r\n%b\r\n" % value, b"+OK\r\n"]


def test_a_worker_that_has_gone_leaves_nothing_held() -> None:
    shard = Shard()
    shard.executor.answers.unread_bytes_max = 10_000
    shard.executor.answers.out_bytes_max = 2000
    shard.call("SET", "k", b"x" * 3000)
    shard.send(run([["GET", "k"]] * 20))
    shard.send(run([["GET", "k"]] * 20))
    work(shard)
    assert shard.executor.unfinished == 2
    shard.executor.remove_links(0)
    assert shard.executor.unfinished == 0
    main, bulk = MemoryLink.pair("main"), MemoryLink.pair("bulk")
    assert shard.executor.add_links(main[1], bulk[1]) == 0
    shard.links[0] = main[0]
    assert shard.call("STRLEN", "k") == b":3000\r\n"


# Python handlers


def test_an_error_takes_back_what_a_python_handler_has_written(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def half_done(ctx: Context, args: list[bytes], reply: Reply) -> None:
        reply.array(2)
        reply.bulk(b"half")
        raise CommandError(b"ERR the other half is missing")

    declared = TABLE.table["LCS"]
    commands = list(TABLE.table.by_id)
    commands[declared.id] = replace(declared, handler=half_done)
    monkeypatch.setattr(TABLE.table, "by_id", commands)
    shard = Shard()
    shard.send(run([["SET", "k", "v"], ["LCS", "k", "k"], ["GET", "k"]]))
    (part,) = shard.parts()
    assert part.data == b"+OK\r\n-ERR the other half is missing\r\n$1\r\nv\r\n"
    assert part.commands == 3
    assert shard.executor.runner.errors == {b"ERR": 1}


# Stats


def test_calls_and_failures_are_counted_but_not_those_of_the_worker_itself() -> None:
    shard = Shard()
    shard.send(run([["SET", "k", "v"], ["INCR", "k"], ["GET", "k"], ["GET", "k"]]))
    shard.send(run([["GET", "k"]], flags=RUN_INTERNAL, client=1))
    shard.parts()
    figures = shard.executor.runner.command_statistics()
    assert {name: (row[0], row[3]) for name, row in figures.items()} == {
        "set": (1, 0), "incr": (1, 1), "get": (2, 0),
    }  # fmt: skip
    assert shard.executor.runner.commands_processed == 4
    assert shard.executor.runner.errors == {b"ERR": 1}
    shard.executor.runner.reset_statistics()
    assert shard.executor.runner.command_statistics() == {}
    assert (shard.executor.runner.commands_processed, shard.executor.runner.errors) == (0, {})


def test_time_is_the_clocks() -> None:
    shard = Shard()
    assert shard.call("SET", "k", "v", "PX", "100") == b"+OK\r\n"
    shard.now_ms += 100
    assert shard.call("PTTL", "k") == b":0\r\n"
    shard.now_ms += 1
    assert shard.call("GET", "k") == b"$-1\r\n"
    assert shard.executor.runner.refresh_time() == START_MS + 101


def test_what_is_only_read_stays_while_clients_are_paused() -> None:
    shard = Shard()
    for key in ("read", "written"):
        shard.call("SET", key, "1", "PX", 10)
    shard.executor.runner.set_paused(True)
    shard.now_ms += 20
    assert shard.call("GET", "read") == b"$-1\r\n"
    assert shard.keyspace.expired == 0
    assert shard.call("APPEND", "written", "2") == b":1\r\n"
    assert shard.keyspace.expired == 1
    shard.executor.runner.set_paused(False)
    assert shard.call("GET", "read") == b"$-1\r\n"
    assert shard.keyspace.expired == 2
    shard.keyspace.check()


def atomic(commands: list[list[bytes | str | int]], **more: int) -> Run:
    """Return a request (Run) that makes a shard execute `commands` as one EXEC."""
    return replace(run(commands, **more), flags=RUN_ATOMIC)


def test_an_exec_is_one_command_with_one_array_for_its_reply() -> None:
    shard = Shard()
    shard.send(
        run([["SET", "a", "1"]], client=1),
        atomic([["INCR", "a"], ["LPUSH", "a", "x"], ["GET", "a"]], client=1, sequence=1),
        run([["GET", "a"]], client=1, sequence=2),
    )
    wrong = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"
    assert shard.parts() == [
        Part(1, 0, b"+OK\r\n", 1),
        Part(1, 1, b"*3\r\n:2\r\n" + wrong + b"$1\r\n2\r\n", 1),
        Part(1, 2, b"$1\r\n2\r\n", 1),
    ]


def test_an_exec_waits_for_all_of_its_keys_together() -> None:
    shard = Shard()
    lease = Lease(shard, b"b", b"c")
    shard.send(
        atomic([["SET", "a", "1"], ["SET", "b", "1"], ["GET", "c"]], client=1),
        run([["GET", "a"]], client=2),
        run([["GET", "a"]], client=1, sequence=1),
    )
    # Nothing has run. The EXEC blocks its own client, and any command that needs its keys.
    assert shard.parts() == []
    assert shard.executor.unfinished == 3
    assert {(part.client, part.data) for part in lease.release()} == {
        (1, b"*3\r\n+OK\r\n+OK\r\n$-1\r\n"),
        (1, b"$1\r\n1\r\n"),
        (2, b"$1\r\n1\r\n"),
    }
    assert shard.executor.unfinished == 0
    assert shard.executor.locks.tickets == 0


def test_an_exec_of_free_keys_passes_others_locks() -> None:
    shard = Shard()
    Lease(shard, b"b")
    shard.send(atomic([["SET", "a", "1"], ["DEL", "c"]]))
    (part,) = shard.parts()
    assert part.data == b"*2\r\n+OK\r\n:0\r\n"


def test_an_exec_that_concerns_the_whole_shard_waits_for_any_lock() -> None:
    shard = Shard()
    lease = Lease(shard, b"b")
    shard.send(atomic([["SET", "a", "1"], ["FLUSHALL"], ["DBSIZE"]]))
    assert shard.parts() == []
    (part,) = lease.release()
    assert part.data == b"*3\r\n+OK\r\n+OK\r\n:0\r\n"


def test_a_large_exec_comes_by_the_bulk_link() -> None:
    shard = Shard()
    commands: list[list[bytes | str | int]] = [["SET", "a", b"x" * 70_000], ["STRLEN", "a"]]
    whole = atomic(commands, client=1)
    shard.send(
        replace(whole, raw=b"", bulk=1, flags=RUN_ATOMIC | RUN_BULK),
        run([["GET", "b"]], client=1, sequence=1),
    )
    assert shard.parts() == []
    shard.bulk[0].post(whole.raw)
    assert [part.data for part in shard.parts()] == [b"*2\r\n+OK\r\n:70000\r\n", b"$-1\r\n"]


def test_large_replies_inside_an_exec_go_by_the_bulk_link_and_count_once() -> None:
    shard = Shard()
    shard.executor.answers.inline_bytes_max = INLINE_BYTES
    shard.keyspace.set_string(0, b"blob", b"y" * 100_000)
    shard.call("RPUSH", "list", *[b"z" * 1000] * 100)
    shard.send(atomic([["GET", "blob"], ["LRANGE", "list", "0", "-1"], ["PUBLISH", "a", "b"]]))
    parts = shard.parts()
    assert [part.commands for part in parts] == [0, 0, 1]
    found = b""
    for part in parts:
        found += part.data
        if part.bulk:
            bulk = shard.bulk[0].fetch()
            assert bulk is not None
            found += bulk
    assert found == (
        b"*3\r\n$100000\r\n" + b"y" * 100_000 + b"\r\n*100\r\n"
        + (b"$1000\r\n" + b"z" * 1000 + b"\r\n") * 100 + b":0\r\n"
    )  # fmt: skip


def test_the_replies_of_an_exec_go_on_in_another_part() -> None:
    """A long EXEC reply is split into several chunks on its way from the shard to the worker.

    Regression: a reply that overflowed a chunk's 32-bit length field was misparsed.
    """
    shard = Shard()
    shard.executor.answers.part_bytes_max = 1000
    shard.keyspace.set_string(0, b"k", b"x" * 600)
    shard.send(atomic([["GET", "k"]] * 5))
    parts = shard.parts()
    assert (
        b"".join(part.data for part in parts) == b"*5\r\n" + (b"$600\r\n%b\r\n" % (b"x" * 600)) * 5
    )
    assert [part.commands for part in parts] == [0, 0, 1]


def test_an_exec_is_deferred_whole_while_its_worker_does_not_read() -> None:
    shard = Shard()
    shard.keyspace.set_string(0, b"value", b"x" * 60_000)
    shard.executor.answers.unread_bytes_max = 100_000
    shard.executor.answers.out_bytes_max = 50_000
    shard.send(*(atomic([["GET", "value"], ["INCR", "n"]], client=n) for n in range(4)))
    assert len(shard.parts()) == 2
    assert shard.keyspace.read_string(0, b"n") == b"2"
    shard.links[0].post(have_read(1, 200_000))
    assert len(shard.parts()) == 2
    assert shard.keyspace.read_string(0, b"n") == b"4"


class Records:
    """A fake AOF that appends the data of each record to `found`."""

    def __init__(self, found: list[bytes]) -> None:
        self.found = found

    def record(self, number: int, time_ns: int, first: int, last: int, data: bytes) -> None:
        self.found.append(data)


def test_the_effects_of_an_exec_are_one_record() -> None:
    shard = Shard()
    records: list[bytes] = []
    shard.context.effects.attach(Records(records))
    shard.send(atomic([["SET", "a", "1"], ["GET", "a"], ["RPUSH", "b", "x"]]))
    shard.parts()
    shard.send(atomic([["GET", "a"]]), atomic([["INCR", "a"], ["PING"]], sequence=1))
    shard.parts()
    assert records == [
        encode("MULTI") + encode("SET", "a", 1) + encode("RPUSH", "b", "x") + encode("EXEC"),
        encode("INCR", "a"),
    ]


def test_a_client_that_has_gone_gets_no_exec() -> None:
    shard = Shard()
    lease = Lease(shard, b"b")
    shard.send(atomic([["SET", "b", "1"]], client=3))
    shard.links[0].post(cancel(1, 3))
    assert shard.parts() == [Part(3, 0, b"", 0)]
    lease.release()
    assert shard.call("EXISTS", "b") == b":0\r\n"
