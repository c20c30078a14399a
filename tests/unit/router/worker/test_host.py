"""Tests a worker's slow path: the cross-shard commands that it runs in Python.

The shards are simulated, and some tests crash one in the middle of a command.
"""

from __future__ import annotations

import itertools
import struct
from collections.abc import Iterator
from typing import Any

import pytest

from actors.ipc.boot import Topology
from actors.system import disk_space
from protocol.replies import replies
from protocol.run_flags import REPLY_OFF
from router.worker.host import Host
from tests.sim.clock import Clock, VirtualLoop
from tests.support.envelopes import BULK_BYTES_MIN, RUN_BULK, RUN_LOCKS, Run
from tests.support.resp_client import bulk, encode, parse
from tests.support.rig import TABLE, Client, Shard, reply_to
from tests.support.slots import slot

LOADING = b"-LOADING Redis is loading the dataset in memory\r\n"


class PlayedHost(Host):
    """A worker's logic for multi-shard commands (`Host`), connected to fake shards.

    The test supplies the shards' replies.
    """

    def __init__(self) -> None:
        self.virtual = VirtualLoop(Clock())  # type: ignore[abstract]
        super().__init__(TABLE, 3, {"databases": 16}, self.virtual)
        self.batcher.is_enabled = False  # batches are tested in tests/sim/test_batching.py
        self.played: dict[int, Shard] = {}
        self.version = 0
        self.topology({0: 1, 1: 1, 2: 1})

    def connect(self, shard: int, epoch: int) -> tuple[Any, Any]:
        self.played[shard] = Shard(epoch)
        return self.played[shard].link_of_worker, self.played[shard].bulk_of_worker

    def disconnect(self, link: Any) -> None:
        link.close()

    def topology(self, epochs: dict[int, int]) -> None:
        """Install a topology in which only the shards in `epochs` (shard -> epoch) are up."""
        self.version += 1
        slots = [(0, 5460, 0), (5461, 10922, 1), (10923, 16383, 2)]
        shards = [(shard, epochs.get(shard, 9), shard in epochs) for shard in range(3)]
        self.install(Topology(self.version, shards, [(0, 1), (1, 1)], slots))
        self.coordinator.orders_all = False  # as with shard ports, so that reads take locks

    def tick(self) -> None:
        self.dispatcher.collect()
        self.reactor.tick()
        self.virtual.run_ready()
        self.transactions.pool.close_idle()  # the clock stands still

    def key(self, shard: int) -> bytes:
        keys = (b"k%d" % i for i in range(1000))
        return next(key for key in keys if self.dispatcher.shard_of(slot(key)) == shard)

    def runs(self, shard: int) -> list[Run]:
        return self.played[shard].runs()

    def answer(self, shard: int, data: bytes) -> bytes:
        """Reply with `data` to the one request pending at `shard`, and return its raw commands."""
        (run,) = self.runs(shard)
        self.played[shard].answer(reply_to(run, data))
        self.tick()
        return run.raw


@pytest.fixture
def host() -> Iterator[PlayedHost]:
    host = PlayedHost()
    yield host
    for task in tuple(host.tasks):  # or the GC would unwind it during another test
        task.get_coro().close()


def client_of(host: PlayedHost, *commands: list[bytes | str | int]) -> Client:
    client = Client(host, 1)  # type: ignore[arg-type]
    client.session.push(b"".join(encode(*command) for command in commands))
    host.tick()
    return client


def test_a_split_command_is_refused_whole_when_one_shard_is_down(host: PlayedHost) -> None:
    """If a cross-shard command needs a shard that is down, it gets LOADING and runs on no shard.

    Regression: it still ran on the shards that were up.
    """
    host.topology({0: 1, 2: 1})
    keys = [host.key(shard) for shard in range(3)]
    client = client_of(
        host, ["MSET", keys[0], "a", keys[1], "b"], ["DEL", *keys], ["FLUSHALL"], ["PING"]
    )
    assert client.take() == LOADING * 3 + b"+PONG\r\n"
    assert host.runs(0) == host.runs(2) == []


def test_nothing_behind_a_lost_write_is_executed(host: PlayedHost) -> None:
    """If a shard crash loses a client's write, the commands pipelined after it do not run.

    The client is disconnected. Regression: those commands still ran before the disconnect.
    """
    client = client_of(host, ["RENAME", host.key(1), host.key(0)], ["SET", host.key(2), "v"])
    hop(host, 0, CLOCK, b":0\r\n")
    hop(host, 1, CLOCK, b"$6\r\nparcel\r\n")
    hop(host, 0, OK, OK)
    hop(host, 1, b"")
    host.topology({1: 1, 2: 1})
    host.tick()
    assert client.closed
    assert host.runs(2) == []
    assert [one for one in host.dispatcher.sessions if one is client.session] == []


def test_a_lost_read_of_a_split_command_is_loading(host: PlayedHost) -> None:
    client = client_of(host, ["MGET", host.key(0), host.key(1)], ["PING"])
    host.answer(1, CLOCK + b"*1\r\n$1\r\nv\r\n")
    host.topology({1: 1, 2: 1})
    host.tick()
    assert client.take() == LOADING + b"+PONG\r\n"
    assert answered(host, 1, OK) == [[b"SHARDIS.RELEASE"]]
    assert not client.closed
    assert not host.tasks


CLOCK = b":1700000000000\r\n"  # a shard's reply to a lock request
REFUSED = b"-REFUSED\r\n"
OK = b"+OK\r\n"


def words(raw: bytes) -> list[list[bytes]]:
    return [[arg.value for arg in parse(one).value] for one in replies(raw)]


def answered(host: PlayedHost, shard: int, reply: bytes) -> list[list[bytes]]:
    """Answer the one request pending at `shard` with `reply`. Return the request's commands."""
    return words(host.answer(shard, reply))


def answered_call(host: PlayedHost, shard: int, reply: bytes) -> bytes:
    """Answer a transaction's one pending command on `shard`. Return that command in RESP.

    The command arrives wrapped in a SHARDIS.CALLS request (protocol/calls.pxd).
    """
    result = struct.pack("=QQQqB", len(reply), 0, 0, 0, 0) + reply
    ((name, calls, *_),) = answered(host, shard, bulk(result))
    assert name == b"SHARDIS.CALLS"
    return calls[struct.calcsize("=QIHBBB") :]


def array(*items: bytes) -> bytes:
    return b"*%d\r\n%b" % (len(items), b"".join(items))


def with_reply(reply: bytes, used: bytes = b"*0\r\n", *given: bytes) -> bytes:
    """Encode a shard's reply to SHARDIS.WITH, which runs a command on copies of remote keys.

    `reply` is the command's own reply. `used` and `given` report which copies it accessed; see
    `with_keys` in shards/commands/internal.py for their format.
    """
    return array(bulk(reply), used, b":0\r\n", *map(bulk, given))  # 0 keyspace misses


def hop(host: PlayedHost, shard: int, *data: bytes) -> list[list[list[bytes]]]:
    """Play shard number `shard`, and answer each pending request with the next reply in `data`.

    Return the commands in those requests, indexed as [request][command][argument].
    """
    runs = host.runs(shard)
    for run, reply in zip(runs, data, strict=True):
        host.played[shard].answer(reply_to(run, b"" if run.flags & REPLY_OFF else reply))
    host.tick()
    return [words(run.raw) for run in runs]


def lock(key: bytes, how: bytes = b"w") -> list[list[bytes]]:
    return [[b"SHARDIS.LOCK", b"wait", b"keys", key, how]]


def test_a_value_is_moved_by_the_target_first_and_then_by_the_source(host: PlayedHost) -> None:
    source, target = host.key(0), host.key(1)
    client = client_of(host, ["RENAMENX", source, target])
    assert hop(host, 0, CLOCK, b"$6\r\nparcel\r\n") == [
        lock(source),
        [[b"SHARDIS.LEND", source]],
    ]
    assert hop(host, 1, CLOCK, b":0\r\n") == [
        lock(target),
        [[b"EXISTS", target]],
    ]
    assert hop(host, 1, OK, OK) == [
        [[b"SHARDIS.MEET", target]],
        [[b"SHARDIS.BORROW", target, b"parcel"]],
    ]
    assert answered(host, 0, b"") == [[b"SHARDIS.DROP", source, b"rename_from"]]
    assert host.runs(0) == []
    assert answered(host, 1, OK) == [[b"SHARDIS.STORE", target, b"rename_to"]]
    assert client.take() == b""
    assert answered(host, 0, OK) == [[b"SHARDIS.COMMIT"]]
    assert client.take() == b":1\r\n"
    for shard in (0, 1):
        assert answered(host, shard, OK) == [[b"SHARDIS.RELEASE"]]
    assert not any(one is not client.session for one in host.dispatcher.sessions if one)


def test_nothing_is_committed_when_a_lock_shows_that_it_can_not_be(host: PlayedHost) -> None:
    source, target = host.key(0), host.key(1)
    client = client_of(host, ["LMOVE", source, target, "LEFT", "RIGHT"])
    hop(host, 0, CLOCK, b"+list\r\n$1\r\nx\r\n")
    hop(host, 1, CLOCK, b"+string\r\n")
    assert client.take().startswith(b"-WRONGTYPE")
    assert hop(host, 0, OK, OK) == [[[b"SHARDIS.MEET", source]], [[b"SHARDIS.RELEASE"]]]
    assert answered(host, 1, OK) == [[b"SHARDIS.RELEASE"]]


def test_keys_that_are_only_read_are_shared_and_told_of_their_use(host: PlayedHost) -> None:
    first, second = host.key(1), host.key(0)
    client = client_of(host, ["SUNION", first, second])
    assert hop(host, 0, CLOCK, b"$6\r\nparcel\r\n") == [
        lock(second, b"r"),
        [[b"SHARDIS.LEND", second]],
    ]
    hop(host, 1, CLOCK, b":1\r\n")
    assert hop(host, 1, OK, with_reply(array(), array(bulk(second), bulk(b"12345")))) == [
        [[b"SHARDIS.BORROW", second, b"parcel"]],
        [[b"SHARDIS.WITH", b"0", b"SUNION", first, second]],
    ]
    assert client.take() == array()
    assert hop(host, 0, OK, OK) == [
        [[b"SHARDIS.USED", b"", second, b"12345"]],
        [[b"SHARDIS.RELEASE"]],
    ]


def short_keys(host: PlayedHost, count: int) -> list[bytes]:
    """Return `count` two-byte keys that belong to shard 0.

    They are so short that a request for them is mostly RESP framing, rather than key bytes.
    """
    keys = (i.to_bytes(2) for i in itertools.count())
    return list(
        itertools.islice((key for key in keys if host.shard_client.shard_of(key) == 0), count)
    )


def test_a_request_for_locks_never_goes_by_the_bulk_link(host: PlayedHost) -> None:
    """Even a large lock request uses the ordinary link to a shard, not the link for large values.

    Regression: such requests arrived late, so shards disagreed on their order and deadlocked.
    """
    pairs = [word for key in [host.key(1), *short_keys(host, 6000)] for word in (key, "1")]
    client_of(host, ["MSETNX", *pairs])
    request, looks = host.runs(0)
    assert request.flags & (RUN_LOCKS | RUN_BULK) == RUN_LOCKS
    assert len(request.raw) > BULK_BYTES_MIN
    assert not looks.flags & RUN_LOCKS


def test_what_is_looked_at_under_the_locks_may_come_after_them(host: PlayedHost) -> None:
    keys = short_keys(host, 3000)
    triples = [arg for key in [host.key(1), *keys] for arg in (key, "$", "1")]
    client_of(host, ["JSON.MSET", *triples])
    request, looks = host.runs(0)
    assert request.flags & RUN_LOCKS
    assert [args[0] for args in words(request.raw)] == [b"SHARDIS.LOCK"]
    assert looks.flags & (RUN_LOCKS | RUN_BULK) == RUN_BULK
    assert len(looks.commands) == len(keys)


@pytest.mark.parametrize(("name", "mode"), [("EXISTS", b"reads"), ("DEL", b"alone")])
def test_keys_with_too_long_names_are_locked_by_whole_shards(
    host: PlayedHost, name: str, mode: bytes
) -> None:
    long = b"{%b}%b" % (host.key(0), b"x" * (1 << 20))
    client_of(host, [name, long, host.key(1)])
    request = host.runs(1)[0]
    assert words(request.raw) == [[b"SHARDIS.LOCK", b"wait", mode]]


@pytest.mark.parametrize(
    ("name", "keys", "first"),
    [("EXISTS", 100, b"EXISTS"), ("EXISTS", 5000, b"SHARDIS.LOCK"), ("DEL", 100, b"SHARDIS.LOCK")],
)
def test_a_read_of_many_short_keys_may_exceed_the_limit_of_a_subtransaction(
    host: PlayedHost, name: str, keys: int, first: bytes
) -> None:
    host.coordinator.part_bytes_max = 200
    client_of(host, [name, *[host.key(0), host.key(1)] * keys])
    assert words(host.runs(1)[0].raw)[0][0] == first


def test_keys_are_let_go_when_a_shard_dies_that_holds_others(host: PlayedHost) -> None:
    client = client_of(host, ["RENAMENX", host.key(0), host.key(1)], ["PING"])
    hop(host, 1, CLOCK, b":0\r\n")
    host.topology({1: 1, 2: 1})
    host.tick()
    assert client.take() == LOADING + b"+PONG\r\n"
    assert answered(host, 1, OK) == [[b"SHARDIS.RELEASE"]]
    assert not host.tasks


def test_shards_are_let_go_when_another_one_does_not_turn(host: PlayedHost) -> None:
    """Regression: while one shard was stuck, FLUSHDB kept all the other shards locked.

    They stayed locked until it recovered, even if the client had left.
    """
    client = client_of(host, ["FLUSHDB"], ["PING"])
    asked, prepared = host.runs(0)
    for shard in (1, 2):
        hop(host, shard, CLOCK, b"")
    host.dispatcher.set_stuck([0])
    host.transactions.give_up()
    host.tick()
    assert client.take() == LOADING + b"+PONG\r\n"
    for shard in (1, 2):
        assert answered(host, shard, OK) == [[b"SHARDIS.RELEASE"]]
    assert not host.tasks
    client.session.push(encode("DBSIZE"))
    host.tick()
    assert client.take() == LOADING
    assert host.runs(1) == []
    host.played[0].answer(reply_to(asked, CLOCK))  # the shard recovers
    host.played[0].answer(reply_to(prepared, b""))
    host.tick()
    assert answered(host, 0, OK) == [[b"SHARDIS.RELEASE"]]


def test_a_client_gets_no_reply_when_the_deciding_shard_dies(host: PlayedHost) -> None:
    client = client_of(host, ["RENAME", host.key(0), host.key(1)], ["PING"])
    hop(host, 0, CLOCK, b"$6\r\nparcel\r\n")
    hop(host, 1, CLOCK, b":0\r\n")
    hop(host, 1, OK, OK)
    hop(host, 0, b"")
    host.topology({0: 1, 2: 1})
    host.tick()
    assert client.closed
    assert answered(host, 0, OK) == [[b"SHARDIS.RELEASE"]]
    assert not host.tasks


def test_a_command_that_asks_for_more_keys_is_run_again(host: PlayedHost) -> None:
    """If SORT BY turns out to need keys from another shard, the worker fetches them and reruns it.

    Regression: the keys were fetched one at a time, with all shards locked.
    """
    source, wanted = host.key(0), host.key(1)
    client = client_of(host, ["SORT", source, "BY", "w_*"])
    hop(host, 0, CLOCK, b":1\r\n")
    sort = [b"SORT", source, b"BY", b"w_*"]
    assert answered(host, 0, array(array(bulk(wanted)))) == [[b"SHARDIS.WITH", b"0", *sort]]
    assert hop(host, 0, OK, CLOCK, b":1\r\n") == [
        [[b"SHARDIS.RELEASE"]],
        lock(source),
        [[b"EXISTS", source]],
    ]
    assert hop(host, 1, CLOCK, array(bulk(b"parcels"))) == [
        lock(wanted, b"r"),
        [[b"SHARDIS.GIVE", b"1", wanted]],
    ]
    assert answered(host, 0, with_reply(b"*0\r\n", b"*0\r\n", b"used")) == [
        [b"SHARDIS.WITH", b"1", b"parcels", *sort]
    ]
    assert client.take() == b"*0\r\n"
    assert hop(host, 1, OK * 2, OK) == [
        [[b"SHARDIS.USED", b"used"], [b"SHARDIS.MEET", wanted]],
        [[b"SHARDIS.RELEASE"]],
    ]


def test_a_client_that_leaves_is_forgotten_when_its_command_ends(host: PlayedHost) -> None:
    client = client_of(host, ["DEL", host.key(0), host.key(1)])
    client.session.closed_by_driver()
    for shard in (0, 1):
        host.answer(shard, CLOCK)
    for reply in (b":1\r\n", OK):
        for shard in (0, 1):
            host.answer(shard, reply)
    assert not any(host.dispatcher.sessions)
    assert not host.tasks


def test_a_bug_in_a_command_is_an_error_reply(
    host: PlayedHost, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """An unexpected exception in a command is logged, and the client gets an error reply.

    Regression: the client never got a reply.
    """

    async def broken(*args: object) -> bytes:
        raise ZeroDivisionError

    monkeypatch.setattr("router.worker.host.run_multi_shard", broken)
    client = client_of(host, ["RENAME", host.key(0), host.key(1)], ["PING"])
    assert client.take() == b"-ERR internal error\r\n+PONG\r\n"
    assert "RENAME failed" in caplog.text


def test_who_leaves_while_it_begins_to_track_is_no_tracker(host: PlayedHost) -> None:
    client = client_of(host)
    command = next(one for one in TABLE.table.by_id if one.name == "CLIENT|TRACKING")
    done = host.spawn(host.track(client.session, command, [b"CLIENT", b"TRACKING", b"ON"]))
    client.session.abort()
    host.tick()
    for shard in range(3):
        host.answer(shard, b"+OK\r\n")
    assert done.done()
    assert host.dispatcher.client_figures()["tracking_clients"] == 0


def is_changed(host: PlayedHost, client: Client) -> bool:
    """Run MULTI/EXEC, and return whether the worker aborts it because a WATCH was lost."""
    client.session.push(encode("MULTI") + encode("CLIENT", "INFO") + encode("EXEC"))
    for _ in range(3):
        host.tick()
        for shard in range(3):
            for run in host.runs(shard):
                # No shard reports a changed key, so only the worker can decide to abort.
                host.played[shard].answer(reply_to(run, b":1\r\n" * len(run.commands)))
    host.tick()
    return client.take().endswith(b"*-1\r\n")


def watch(host: PlayedHost, client: Client, shard: int) -> None:
    client.session.push(encode("WATCH", host.key(shard)))
    host.tick()
    host.answer(shard, b"+OK\r\n")
    assert client.take() == b"+OK\r\n"


def test_a_watch_that_a_shard_has_forgotten_is_not_made_good_by_the_next_one(
    host: PlayedHost,
) -> None:
    """EXEC aborts if a shard restart dropped a WATCH, even after another WATCH on that shard.

    Regression: the second WATCH made the worker forget that the first was lost.
    """
    client = client_of(host)
    watch(host, client, 1)
    host.topology({0: 1, 1: 2, 2: 1})
    watch(host, client, 1)
    assert is_changed(host, client)
    watch(host, client, 1)
    assert not is_changed(host, client)


def test_a_watched_key_that_has_moved_is_not_watched_by_the_next_watch(host: PlayedHost) -> None:
    client = client_of(host)
    key = host.key(1)
    watch(host, client, 1)
    host.dispatcher.set_slots([(slot(key), slot(key), 2)])
    client.session.push(encode("WATCH", key))
    host.tick()
    host.answer(2, b"+OK\r\n")
    client.take()
    assert is_changed(host, client)


def test_a_shard_that_only_holds_locks_takes_no_part_in_the_commit(host: PlayedHost) -> None:
    """A shard that only locks keys for a transaction is not sent the COMMIT.

    It writes nothing to its AOF, so crash recovery must not expect a record from it.
    """
    client = client_of(host)
    watch(host, client, 1)
    commands = ["MULTI"], ["CLIENT", "NO-EVICT", "OFF"], ["SET", host.key(0), "v"], ["EXEC"]
    client.session.push(b"".join(encode(*command) for command in commands))
    host.tick()
    hop(host, 0, CLOCK)
    hop(host, 1, CLOCK, b":1\r\n")
    assert answered_call(host, 0, OK) == encode("SET", host.key(0), "v")
    assert host.runs(1) == []
    assert answered(host, 0, OK) == [[b"SHARDIS.COMMIT"]]
    assert client.take().endswith(array(OK, OK))


def test_an_exec_publishes_under_its_own_locks_while_a_slot_migrates(host: PlayedHost) -> None:
    """A PUBLISH inside EXEC runs on a shard that the EXEC has already locked.

    On any other shard, it could deadlock with a FLUSHDB that is waiting for the EXEC's locks.
    """
    host.dispatcher.open_slots = {0: 1}
    client_of(host, ["MULTI"], ["SET", host.key(2), "v"], ["PUBLISH", "x", "y"], ["EXEC"])
    hop(host, 2, CLOCK)
    answered(host, 2, OK)
    assert host.runs(0) == []
    assert answered_call(host, 2, b":0\r\n") == encode("PUBLISH", "x", "y")


def test_an_exec_is_aborted_when_a_shard_dies_before_the_commit(host: PlayedHost) -> None:
    host.coordinator.part_bytes_max = 0  # force the slow path
    client = client_of(host, ["MULTI"], ["DEL", host.key(0)], ["DEL", host.key(1)], ["EXEC"])
    hop(host, 0, CLOCK)
    hop(host, 1, CLOCK)
    answered_call(host, 1, b":0\r\n")
    host.topology({1: 1, 2: 1})
    host.tick()
    assert client.take().endswith(b"-EXECABORT Transaction discarded because of: " + LOADING[1:])


def test_a_client_begins_to_wait_with_one_request_to_each_shard(host: PlayedHost) -> None:
    keys = [host.key(0), host.key(1)]
    client = client_of(host, ["BLPOP", *keys, 0])
    for shard, key in enumerate(keys):
        assert not client.session.waits_for_keys
        ((name, kind, _terms, *awaited),) = answered(host, shard, CLOCK + b":0\r\n")
        assert (name, kind, awaited) == (b"SHARDIS.BLOCK", b"list", [key])
    assert client.session.waits_for_keys
    assert host.runs(0) == host.runs(1) == []


@pytest.mark.parametrize(("still_loading", "reply"), [(False, b"+PONG\r\n"), (True, LOADING)])
def test_commands_wait_during_a_brief_load(host, still_loading, reply):
    host.dispatcher.set_refusals(True, b"", loads_briefly=True)
    client = client_of(host, ["PING"])
    assert client.take() == b""
    host.dispatcher.set_refusals(still_loading, b"")
    host.tick()
    assert client.take() == reply


def test_a_write_is_dropped_if_its_client_leaves_during_a_load(host):
    """A write that waits for loading to end is dropped if its client disconnects.

    Regression: during an upgrade, redis-py resent a write after each timeout. When the upgrade
    ended, all of these duplicates ran.
    """
    host.dispatcher.set_refusals(True, b"", loads_briefly=True)
    client = client_of(host, ["INCR", "a"])
    client.session.end_input()
    host.dispatcher.set_refusals(False, b"")
    host.tick()
    assert client.session.ended
    assert host.runs(0) == host.runs(1) == []


def test_a_huge_write_is_refused_if_the_aof_has_no_space_for_it(host, monkeypatch):
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: 1 << 20)
    host.settings.update(appendonly=True, dir=".")
    client = client_of(host, ["MSET", "a", bytes(2 << 20), "b", "1"])
    assert client.take().startswith(b"-MISCONF Errors writing to the AOF file")
    assert host.runs(0) == host.runs(1) == []
