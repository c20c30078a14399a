"""Tests for batches, which run the cross-shard requests of several clients as one transaction."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from protocol.slots import key_slot
from tests.sim.sharers import Sharer, calm_world, each_seed, keys_of_all_shards, live, trouble
from tests.sim.world import Options
from tests.support.resp_client import encode, parse

pytestmark = pytest.mark.long

CALM = Options(clients=0, deaths=0, hang_ups=0, span_us=60_000)
DEADLY = replace(CALM, worker_deaths=4, hang_ups=4, stops=6)
A, B, C, D, E, F = keys_of_all_shards(6)


def stats(world):
    total: Counter[str] = Counter()
    for worker in world.workers:
        total.update({k: v for k, v in worker.host.batcher.stats.items() if k != "cross_prefixes"})
    return total


def direct(world, command, key, *args):
    return parse(world.shards[world.owners[key_slot(key)]].run([command, key, *args])).value


class Connection:
    """A client that sends commands on demand, and collects the raw replies in `replies`."""

    def __init__(self, world, number, worker=0):
        self.worker = world.workers[worker]
        self.session = self.worker.host.dispatcher.open_session(number)
        self.session.driver = self
        self.replies = b""

    def send(self, *calls):
        self.session.push(b"".join(encode(*call) for call in calls))
        self.worker.wake()
        return self

    def flush_session(self, session):
        self.replies += session.take_output()

    def lost(self):
        pass


def together(world, *calls):
    """Send all calls at once, each on a new connection. Run until idle; return the connections."""
    connections = [Connection(world, number).send(call) for number, call in enumerate(calls, 1)]
    rest(world)
    return connections


def rest(world):
    while world.clock.step():
        pass


def test_members_of_a_batch_see_the_writes_of_earlier_members():
    world = calm_world(1, CALM)
    direct(world, "RPUSH", A, "x", "y")
    world.workers[0].host.batcher.hints.found_data(E)
    found = together(
        world,
        ("LMOVE", A, B, "LEFT", "LEFT"),
        ("RENAME", B, C),
        ("RENAME", B, C),
        ("COPY", C, D),
        ("BLPOP", E, F, 0),
        ("LMPOP", 3, B, C, A, "LEFT"),
        ("MSETNX", B, 1, C, 2),
        ("MSETNX", B, 3, C, 4),
    )
    assert [one.replies for one in found] == [
        *(b"$1\r\nx\r\n", b"+OK\r\n", b"-ERR no such key\r\n", b":1\r\n", b""),
        *(b"*2\r\n$%d\r\n%b\r\n*1\r\n$1\r\nx\r\n" % (len(C), C), b":1\r\n", b":0\r\n"),
    ]
    assert (stats(world)["batches"], stats(world)["batched"]) == (1, 7)
    assert [direct(world, "GET", key) for key in (B, C)] == [b"1", b"2"]
    assert [direct(world, "LPOP", key) for key in (A, D)] == [b"y", b"x"]
    together(world, ("RPUSH", F, "z"))
    assert found[4].replies.endswith(b"z\r\n")


def test_a_blocked_client_is_served_before_the_next_member():
    world = calm_world(1, CALM)
    direct(world, "RPUSH", A, "x")
    (waiter,) = together(world, ("BLPOP", B, 0))
    together(world, ("LMOVE", A, B, "LEFT", "LEFT"), ("LMOVE", B, C, "LEFT", "LEFT"))
    assert waiter.replies.endswith(b"x\r\n")


def test_nothing_is_popped_for_a_client_that_left_while_its_batch_waited():
    world = calm_world(1, CALM)
    executor = world.shards[0].executor
    ticket = executor.lock_keys({A: True}, None)
    world.workers[0].host.batcher.hints.found_data(A)
    (gone,) = together(world, ("BLPOP", A, B, 0))
    gone.session.closed_by_driver()
    direct(world, "RPUSH", A, "x")
    executor.unlock(ticket)
    live(world, [])
    assert direct(world, "LLEN", A) == b"1"


@pytest.mark.parametrize("workers", [1, 2])
def test_a_locked_key_delays_only_the_members_that_need_it(workers):
    world = calm_world(1, replace(CALM, workers=workers))
    executor = world.shards[0].executor
    ticket = executor.lock_keys({A: True}, None)
    held, free = together(world, ("SINTER", A, B), ("SINTER", D, E))
    (later,) = together(world, ("SINTER", C, D))
    assert (held.replies, free.replies, later.replies) == (b"", b"*0\r\n", b"*0\r\n")
    executor.unlock(ticket)
    live(world, [])
    assert held.replies == b"*0\r\n"


@pytest.mark.parametrize("call", [("RENAMENX", A, B), ("SMOVE", A, B, "x")])
def test_an_unbatched_command_whose_keys_have_come_together_still_runs(call):
    world = calm_world(1, CALM)
    direct(world, "SADD", A, "x")
    world.workers[0].host.batcher.is_enabled = False
    client = Connection(world, 1).send(call)
    world.owners[key_slot(B)] = 0  # after the command was routed
    world.shards[0].executor.runner.set_slots(bytes(owner == 0 for owner in world.owners))
    world.workers[0].host.install(world.topology())
    live(world, [])
    assert client.replies == b":1\r\n"
    assert [direct(world, "SCARD", key) for key in (A, B)] == [b"0", b"1"]


def test_large_values_are_not_copied():
    world = calm_world(1, CALM)
    direct(world, "SADD", A, "m1", "other")
    for key in (B, C):
        direct(world, "SADD", key, *(f"m{n}" for n in range(10_000)))
    found = together(world, ("SINTER", A, B), ("SINTERSTORE", D, A, C), ("SMOVE", B, A, "m2"))
    assert [one.replies for one in found[::2]] == [b"*1\r\n$2\r\nm1\r\n", b":1\r\n"]
    assert found[1].replies == b":2\r\n"  # it needs another shard, so it ran last
    assert (stats(world)["batches"], stats(world)["batched"]) == (2, 3)


@pytest.mark.parametrize("changed", [None, A, C])
def test_a_watch_on_a_shard_without_commands_counts_and_then_ends(changed):
    world = calm_world(1, CALM)
    client = Connection(world, 9).send(("WATCH", A, C))
    rest(world)
    if changed:
        together(world, ("SET", changed, 0))
    transaction = [("MULTI",), ("INCR", A), ("INCR", B), ("EXEC",)]
    client.send(*transaction, ("WATCH", A, C), ("UNWATCH",), ("WATCH", C), *transaction)
    live(world, [])
    assert client.replies.count(b"*-1") == bool(changed)
    assert direct(world, "GET", B) == (b"1" if changed else b"2")
    assert all(shard.executor.watches.figures == (0, 0) for shard in world.shards)


def test_a_reset_connection_does_not_make_its_exec_unwatched():
    world = calm_world(1, CALM)
    client = Connection(world, 9).send(("WATCH", A))
    rest(world)
    together(world, ("SET", A, "theirs"))
    client.send(("MULTI",), ("MSET", A, "mine", B, "mine"), ("EXEC",)).session.closed_by_driver()
    live(world, [])
    assert direct(world, "GET", A) == b"theirs"


def test_a_batch_on_a_hot_key_waits_for_its_clients_to_return():
    world = calm_world(1, CALM)
    world.network.delay_us = lambda: 50
    call = ("RPOPLPUSH", A, B)
    clients = [
        Sharer(world, world.workers[0], n, lambda: call, lambda *_: None) for n in range(1, 21)
    ]
    for client in clients:
        client.pipeline_max = 1
    live(world, clients)
    # Otherwise two groups of 10 clients would alternate.
    assert stats(world)["batched"] > 13 * stats(world)["batches"]


class Counting(Sharer):
    def pipeline(self):
        short_ttl = ("EXPIRE", A, 30)  # so that the block takes locks, and joins no bundle
        return [("MULTI",), *(("INCR", key) for key in (C, A, B)), short_ttl, ("EXEC",)]


@pytest.mark.parametrize("stall_seconds", [0.05, 0.001])
@pytest.mark.parametrize("options", [CALM, DEADLY], ids=["calm", "deadly"])
def test_hot_execs_are_batched_and_stay_atomic(options, stall_seconds, monkeypatch):
    monkeypatch.setattr("router.worker.batching.batcher.STALL_SECONDS", stall_seconds)
    totals = Counter()

    def run(seed):
        world, seen = calm_world(seed, replace(options, logged=True)), []

        def heard(call, reply):
            if call == ("EXEC",):
                (count,) = {item.value for item in parse(reply).value[:3]}
                seen.append(count)

        sharers = [Counting(world, world.workers[n % 2], n, tuple, heard) for n in range(1, 13)]
        for sharer in sharers:
            sharer.quota = 100
        trouble(world, options, sharers)
        live(world, sharers)
        (total,) = {int(direct(world, "GET", key)) for key in (A, B, C)}
        unknown = sum(sharer.unknown.count(("EXEC",)) for sharer in sharers)
        assert len(set(seen)) == len(seen) <= total <= len(seen) + unknown
        totals.update(stats(world))

    each_seed(4, run)
    assert totals["batched"] > (totals["batches"] if stall_seconds > 0.01 else 0)


@pytest.mark.parametrize("workers", [1, 2])
def test_batches_that_stall_and_split_lose_no_element(workers, monkeypatch):
    monkeypatch.setattr("router.worker.batching.batcher.STALL_SECONDS", 0.0005)
    options, keys = replace(DEADLY, workers=workers), [A, B, C, D, E, F]

    def run(seed):
        world = calm_world(seed, options)
        direct(world, "RPUSH", A, *range(12))

        def choose():
            pair = world.random.sample(keys, 2)
            return world.random.choice(
                [("RPOPLPUSH", *pair), ("RENAMENX", *pair), ("BRPOPLPUSH", *pair, "0.002")]
            )

        def heard(call, reply):
            assert not reply.startswith(b"-") or b"no such key" in reply

        sharers = [Sharer(world, world.workers[n % workers], n, choose, heard) for n in range(1, 9)]
        trouble(world, options, sharers)
        live(world, sharers)
        left = [int(item.value) for key in keys for item in direct(world, "LRANGE", key, 0, -1)]
        assert sorted(left) == list(range(12))

    each_seed(5, run)


def test_a_pipeline_joins_one_batch_with_the_plain_commands_in_between():
    world = calm_world(1, CALM)
    direct(world, "RPUSH", A, *range(10))
    client = Connection(world, 1).send(*[("RPOPLPUSH", A, B), ("LLEN", B), ("DEL", B)] * 10)
    live(world, [])
    assert client.replies == b"".join(b"$1\r\n%d\r\n:1\r\n:1\r\n" % n for n in range(9, -1, -1))
    assert stats(world)["batches"] == 1


@pytest.mark.parametrize(
    ("between", "reply"),
    [
        (("SHARDIS.POP", B, "LEFT"), b"-ERR unknown command"),
        (("LLEN",), b"-ERR wrong number"),
        (("BLPOP", C, "0.001"), b"*-1"),
        (("SORT", B, "GET", b"*"), b"*1\r\n$-1"),
        (("MOVE", D, 1), b":0"),
    ],
)
def test_a_pipeline_is_cut_where_a_command_cannot_join(between, reply):
    world = calm_world(1, CALM)
    direct(world, "RPUSH", A, 7)
    client = Connection(world, 1).send(("RENAME", A, B), between, ("RPOPLPUSH", B, A))
    live(world, [])
    assert client.replies.startswith(b"+OK\r\n" + reply)
    assert client.replies.endswith(b"\r\n$1\r\n7\r\n")


def test_sort_with_patterns_runs_in_a_batch():
    world = calm_world(1, CALM)
    direct(world, "RPUSH", A, *range(20))
    for number in range(20):
        direct(world, "SET", b"weight%d" % number, -number)
    client = Connection(world, 1).send(
        ("SORT", A, "BY", "weight*", "GET", "weight*", "LIMIT", 0, 1)
    )
    live(world, [])
    assert client.replies == b"*1\r\n$3\r\n-19\r\n"
    assert stats(world)["batched"] == 1


def test_a_pipeline_of_sorts_with_patterns_shares_a_batch():
    world = calm_world(1, CALM)
    direct(world, "RPUSH", A, B, C)
    sort = "SORT", A, "BY", "nosort", "GET", "*"
    client = Connection(world, 1).send(sort, ("INCR", B), sort, ("INCR", C), sort)
    live(world, [])
    null, one = b"$-1\r\n", b"$1\r\n1\r\n"
    rows = [b"*2\r\n" + row for row in (null + null, one + null, one + one)]
    assert client.replies == b":1\r\n".join(rows)
    assert (stats(world)["batches"], stats(world)["batched"]) == (1, 3)


def test_an_exec_with_a_ping_runs_in_a_batch():
    world = calm_world(1, CALM)
    block = [("MULTI",), ("INCR", A), ("PING",), ("PING", 1, 2), ("ECHO", "x"), ("INCR", B)]
    # Without a dependent command, the block needs no batch.
    client = Connection(world, 1).send(*block, ("MSETNX", A, 0, B, 0), ("EXEC",))
    live(world, [])
    assert client.replies.endswith(
        b"*6\r\n:1\r\n+PONG\r\n-ERR wrong number of arguments for 'ping' command\r\n"
        b"$1\r\nx\r\n:1\r\n:0\r\n"
    )
    assert stats(world)["batched"] == 1


@pytest.mark.parametrize("source", [A, B, C])
def test_sort_stores_into_a_key_that_looks_like_an_option(source):
    world = calm_world(1, CALM)
    direct(world, "RPUSH", source, 1, 2)
    together(world, ("SORT", source, "STORE", "store", "DESC"))
    assert direct(world, "LINDEX", b"store", 0) == b"2"


def test_a_batch_releases_its_keys_when_home_gets_stuck_before_the_rehearsal():
    world = calm_world(1, CALM)
    world.network.delay_us = lambda: 50
    host, home = world.workers[0].host, world.shards[world.owners[key_slot(A)]]
    direct(world, "SET", A, "x" * 1000)
    client = Connection(world, 1).send(("RENAME", A, B))
    while not home.executor.transactions:
        world.clock.step()
    home.stop(world.clock.now_us + 1_000_000)
    reader = Connection(world, 2).send(("GET", B))

    def give_up():
        assert client.replies == reader.replies == b""
        host.dispatcher.set_stuck([home.index])
        host.transactions.give_up()
        world.workers[0].wake()

    seen = []
    world.clock.after(10_000, give_up)
    world.clock.after(20_000, lambda: seen.extend([client.replies[:8], reader.replies]))
    live(world, [])
    assert seen == [b"-LOADING", b"$-1\r\n"]
    assert direct(world, "STRLEN", A) == b"1000"


@pytest.mark.parametrize("mode", ["NO-TOUCH", "TRACKING"])
def test_a_long_exec_is_one_batch_whatever_the_client_mode(mode):
    world = calm_world(1, CALM)
    direct(world, "SET", A, 1)
    client = Connection(world, 1).send(("HELLO", 3), ("CLIENT", mode, "ON"), ("MULTI",))
    client.send(*[("COPY", A, B), ("UNLINK", B)] * 100, ("EXEC",))
    live(world, [])
    assert client.replies.endswith(b"*200\r\n" + b":1\r\n" * 200)
    assert stats(world)["batches"] == 1


def test_the_next_batch_requests_its_locks_while_this_one_commits():
    def finished_us(second):
        world = calm_world(1, CALM)
        world.network.delay_us = lambda: 1000
        direct(world, "SET", A, 1)
        direct(world, "SET", D, 1)
        clients = [Connection(world, 1).send(("RENAME", A, B))]
        if second:
            world.clock.after(500, lambda: clients.append(Connection(world, 2).send(second)))
        start = world.clock.now_us
        while len(clients) < 1 + bool(second) or not clients[-1].replies:
            assert world.clock.step()
        return world.clock.now_us - start

    assert finished_us(("RENAME", D, E)) < 1.8 * finished_us(None)  # five round trips, not six


def test_a_watch_waits_for_an_earlier_write_that_is_parked():
    world = calm_world(1, replace(CALM, logged=False))
    executor = world.shards[0].executor
    ticket = executor.lock_keys({D: True}, None)
    together(world, ("MSET", A, 1, D, 1, B, 1))
    client = Connection(world, 9).send(("GET", B), ("WATCH", A), ("MULTI",), ("INCR", A), ("EXEC",))
    rest(world)
    executor.unlock(ticket)
    live(world, [])
    assert client.replies == b"$1\r\n1\r\n+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n:2\r\n"


def test_a_client_that_leaves_while_its_watch_waits_leaves_no_watch_behind():
    world = calm_world(1, CALM)
    executor = world.shards[0].executor
    ticket = executor.lock_keys({A: True}, None)
    (gone,) = together(world, ("WATCH", A, B))
    gone.session.closed_by_driver()
    gone.worker.wake()
    rest(world)
    executor.unlock(ticket)
    live(world, [])
    assert all(shard.executor.watches.figures == (0, 0) for shard in world.shards)


def watched_msets(world, pairs, meanwhile=()):
    """For each pair of keys, have a client WATCH both and then MSET them in a transaction.

    The calls in `meanwhile` run after the WATCHes. Return whether each client's EXEC succeeded.
    """
    clients = [Connection(world, 10 + n).send(("WATCH", *pair)) for n, pair in enumerate(pairs)]
    rest(world)
    together(world, *meanwhile)
    for number, (client, (first, second)) in enumerate(zip(clients, pairs, strict=True)):
        client.send(("MULTI",), ("MSET", first, number, second, number), ("EXEC",))
    live(world, [])
    assert all(shard.executor.watches.figures == (0, 0) for shard in world.shards)
    return [not client.replies.endswith(b"*-1\r\n") for client in clients]


def test_watched_execs_share_a_batch_and_fail_one_by_one():
    world = calm_world(1, CALM)
    ran = watched_msets(world, [(A, B), (C, D), (E, F)], [("SET", D, "theirs")])
    assert ran == [True, False, True]
    assert [direct(world, "GET", key) for key in (B, C, D, F)] == [b"0", None, b"theirs", b"2"]
    assert (stats(world)["batches"], stats(world)["batched"]) == (1, 2)


def test_only_one_of_two_execs_that_watch_and_write_a_key_runs():
    world = calm_world(1, CALM)
    assert watched_msets(world, [(A, B), (C, A)]) == [True, False]
    assert [direct(world, "GET", key) for key in (A, C)] == [b"0", None]


def test_stream_reads_that_find_entries_run_in_a_batch_and_the_others_block():
    world = calm_world(1, CALM)
    for key in (A, B):
        together(world, ("XGROUP", "CREATE", key, "g", "$", "MKSTREAM"))
        direct(world, "XADD", key, "1-1", "f", "v")
        direct(world, "XADD", key, "2-1", "f", "v")
    world.workers[0].host.batcher.hints.found_data(A)
    read = ("XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "BLOCK", 0, "STREAMS", A, B, ">", ">")
    tail = ("XREAD", "BLOCK", 0, "STREAMS", A, B)
    found = together(world, read, read, (*tail, "1-1", "2-1"), read, (*tail, "$", "$"))
    counts = [(one.replies.count(b"1-1"), one.replies.count(b"2-1")) for one in found]
    assert counts == [(2, 0), (0, 2), (0, 1), (0, 0), (0, 0)]
    assert (stats(world)["batches"], stats(world)["batched"]) == (1, 3)
    assert [direct(world, "XPENDING", key, "g")[0].value for key in (A, B)] == [b"2", b"2"]
    together(world, ("XADD", B, "3-1", "f", "v"))
    assert all(b"3-1" in one.replies for one in found[3:])


def round_trips(logged, *call):
    world = calm_world(1, replace(CALM, logged=logged))
    world.network.delay_us = lambda: 1000
    direct(world, "SET", A, 1)
    together(world, *[("SCRIPT", "LOAD", call[1])] * (call[0] == "EVAL"))
    client, start = Connection(world, 2).send(call), world.clock.now_us
    while not client.replies:
        assert world.clock.step()
    return round((world.clock.now_us - start) / 2000)


def test_a_reply_waits_for_the_commit_only_if_it_is_logged_or_publishes():
    publish = "redis.call('rename', KEYS[1], KEYS[2]) return redis.call('publish', 'c', 'm')"
    assert round_trips(False, "RENAME", A, B) == 2
    assert round_trips(True, "RENAME", A, B) == 3
    assert round_trips(False, "EVAL", publish, 2, A, B) == 3


@pytest.mark.parametrize("call", [("RENAME", A, B), ("COPY", A, B)])
def test_an_answered_write_survives_its_worker(call):
    def run(seed):
        world = calm_world(seed, replace(CALM, workers=1, logged=False))
        direct(world, "SET", A, "x")
        client = Connection(world, 1).send(call)
        busy = [Sharer(world, client.worker, 2, lambda: ("GET", E), lambda *_: None)]
        while not client.replies:
            assert world.clock.step()
        world.kill_worker()
        live(world, busy)
        assert direct(world, "GET", B) == b"x"

    each_seed(40, run)


def test_an_unbatched_exec_needs_no_round_trip_per_command():
    world = calm_world(1, CALM)
    world.network.delay_us = lambda: 1000
    calls = [call for key in (A, B, C) * 100 for call in (("INCR", key), ("GET", key))]
    start = world.clock.now_us
    client = Connection(world, 1).send(("MULTI",), ("SELECT", 1), ("FLUSHDB",), *calls, ("EXEC",))
    while b"*602" not in client.replies:
        assert world.clock.step()
    assert world.clock.now_us - start < 10 * 2000
    expected = b"".join(b":%d\r\n$%d\r\n%d\r\n" % (n, len(str(n)), n) * 3 for n in range(1, 101))
    assert client.replies.endswith(expected)


def test_execs_that_watch_a_locked_key_do_not_hold_up_other_watchers():
    world = calm_world(1, CALM)
    pairs = [(A, B)] * 40 + [(C, E)]
    clients = [Connection(world, 10 + n).send(("WATCH", *pair)) for n, pair in enumerate(pairs)]
    rest(world)
    executor, start = world.shards[0].executor, world.clock.now_us
    ticket = executor.lock_keys({A: True}, None)
    for client, pair in zip(clients, pairs, strict=True):
        client.send(("MULTI",), ("COPY", *pair), ("EXEC",))
    while b"*1" not in clients[-1].replies:
        assert world.clock.step()
    assert world.clock.now_us - start < 200_000
    executor.unlock(ticket)
    live(world, [])


def test_a_batch_that_stalls_before_its_commit_keeps_its_watches():
    world = calm_world(1, CALM)
    world.network.delay_us = lambda: 50
    clients = []
    for source in (A, D):
        direct(world, "SET", source, "x" * 40_000)
        clients.append(Connection(world, len(clients) + 1).send(("WATCH", source)))
        rest(world)
    for client, (source, target) in zip(clients, ((A, B), (D, E)), strict=True):
        copies = [("COPY", source, target, "REPLACE")] * 2
        client.send(("MULTI",), *copies, ("DEL", source), ("EXEC",))
    while not world.shards[1].executor.transactions:
        world.clock.step()
    world.clock.after(60, lambda: world.shards[1].stop(world.clock.now_us + 200_000))
    live(world, [])
    assert all(client.replies.endswith(b"*3\r\n" + b":1\r\n" * 3) for client in clients)


@pytest.mark.parametrize("logged", [False, True])
@pytest.mark.parametrize("other", ["GET", "INCR"])
def test_large_writes_commit_on_the_executing_shard(logged, other):
    world = calm_world(1, replace(CALM, logged=logged))
    direct(world, "SET", A, "x" * 100_000)
    script = (
        "redis.call('APPEND', KEYS[1], string.rep('y', 1000000)) "
        f"redis.call('{other}', KEYS[2]) return 1"
    )
    client = Connection(world, 1).send(("EVAL", script, 2, A, B))
    live(world, [])
    assert (client.replies, stats(world)["batched"]) == (b":1\r\n", 1)
    assert direct(world, "STRLEN", A) == b"1100000"
    assert direct(world, "GET", B) == (b"1" if other == "INCR" else None)


def test_commands_on_the_keys_of_a_batched_command_join_its_batch():
    world = calm_world(1, CALM)
    direct(world, "SET", A, "x")
    client = Connection(world, 1).send(("RENAME", A, B), ("APPEND", B, "y"), ("GET", B), ("GET", C))
    while not client.replies:
        world.clock.step()
    assert client.replies == b"+OK\r\n:2\r\n$2\r\nxy\r\n"
    rest(world)
    assert client.replies.endswith(b"xy\r\n$-1\r\n")
    assert direct(world, "GET", B) == b"xy"


def test_many_commands_on_other_keys_do_not_wait_for_the_batch_in_flight():
    world = calm_world(1, CALM)
    executor = world.shards[0].executor
    ticket = executor.lock_keys({A: True}, None)
    direct(world, "RPUSH", A, "x")
    first = Connection(world, 1).send(("RPOPLPUSH", A, B))
    while not executor.locks.tickets > 1:
        world.clock.step()
    behind = Connection(world, 2).send(("RPOPLPUSH", B, C))
    further_behind = Connection(world, 3).send(("RPOPLPUSH", C, A))
    free = [Connection(world, n).send(*[("SINTER", E, F)] * 32) for n in (4, 5)]
    while not all(one.replies for one in free):
        world.clock.step()
    assert [one.replies for one in free] == [b"*0\r\n" * 32] * 2
    assert executor.locks.tickets == 2  # the first batch has not been split, and the others wait
    assert first.replies == behind.replies == further_behind.replies == b""
    executor.unlock(ticket)
    live(world, [])
    assert first.replies == behind.replies == further_behind.replies == b"$1\r\nx\r\n"
