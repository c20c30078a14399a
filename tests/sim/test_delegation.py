"""Tests delegation, a shortcut for blocking pops whose keys are on several shards.

Suppose that a client is blocked in `BLPOP a b 0`, and another client pushes to `a`. Without
delegation, the shard of `a` only reserves that key. The blocked client's worker must then lock both
keys and pop the element. With delegation, the shard pops the element itself. Moves are never
delegated, but can fill the keys of a delegated pop.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from functools import partial

import pytest

from protocol.slots import key_slot, mask_of
from tests.sim.sharers import Sharer, calm_world, each_seed, keys_of_all_shards, live, trouble
from tests.sim.test_batching import CALM, A, B, C, Connection, D, E, direct, rest, together
from tests.support.resp_client import encode, parse

pytestmark = pytest.mark.long

POP = "BLPOP", B, A, 0
MOVE = "BLMOVE", A, B, "LEFT", "LEFT", 0
PUSH = "RPUSH", A, "job"
LONG_US = 500_000
SETTLE_US = 200_000  # ten times the longest network delay; `stop` lasts over twice as long


def volatile_world(seed, options=CALM):
    """Return a simulated server without the AOF and keyspace events."""
    world = calm_world(seed, replace(options, logged=False, may_order_events=False))
    # Warm up: a move blocks without locks only if its worker has run one on these shards before.
    for worker in range(len(world.workers)):
        for target in (B, C):
            Connection(world, 99, worker).send(("BRPOPLPUSH", A, target, "0.001"))
            rest(world)
    return world


def count_reservations(world):
    """Return a list that grows each time a shard reserves keys for a blocked client.

    A shard does this when it cannot complete the blocked command alone, and needs the client's
    worker to finish it.
    """
    reservations = []
    for worker in world.workers:

        def claimed(shard, id, original=worker.host.claimed):
            reservations.append(id)
            original(shard, id)

        worker.host.claimed = claimed
    return reservations


def shard_of(world, key):
    return world.shards[world.owners[key_slot(key)]]


def run_for(world, duration_us):
    done = []
    world.clock.after(duration_us, lambda: done.append(True))
    while not done:
        world.clock.step()


def stop(world, process):
    process.stop(world.clock.now_us + LONG_US)


def check(world):
    for worker in world.workers:
        worker.host.blocked.cells.check()
    for shard in world.shards:
        shard.executor.serving.delegates.check()


def assert_forgotten(world):
    live(world, [])
    check(world)
    assert not any(len(worker.host.blocked.cells) for worker in world.workers)
    for shard in world.shards:
        assert len(shard.executor.serving.delegates) == shard.executor.serving.blocking.waiters == 0


@pytest.mark.parametrize("wait", [POP, ("BLMPOP", 0, 3, C, A, B, "LEFT")], ids=str)
def test_a_line_is_served_in_order_without_the_other_shard(wait):
    world = volatile_world(1)
    line = []
    for number in range(3):
        line.append(Connection(world, number + 1, number % 2).send(wait))
        rest(world)
    reservations = count_reservations(world)
    stop(world, shard_of(world, B))
    Connection(world, 9).send(("RPUSH", A, "job0", "job1"), ("RPUSH", A, "job2"))
    run_for(world, LONG_US // 2)
    assert [client.replies[-6:-2] for client in line] == [b"job0", b"job1", b"job2"]
    assert not reservations
    assert_forgotten(world)


def test_writes_to_other_keys_of_that_shard_do_not_matter():
    world = volatile_world(1)
    (client,) = together(world, POP)
    other = beside(world, B)
    stop(world, shard_of(world, B))
    Connection(world, 9).send(("DEL", other), PUSH)
    run_for(world, LONG_US // 2)
    assert b"job" in client.replies
    assert_forgotten(world)


def beside(world, other):
    """Return a key that is on the same shard as the key `other`, but in a different slot."""
    return next(
        key
        for key in map(b"k%d".__mod__, range(99))
        if shard_of(world, key) is shard_of(world, other) and key_slot(key) != key_slot(other)
    )


@pytest.mark.parametrize(
    "urgent",
    [
        [("RPUSH", B, "urgent")],
        [("MULTI",), ("RPUSH", B, "urgent"), ("INCR", C), ("EXEC",)],
        [("MSET", C, 1, B, "string")],
    ],
    ids=["push", "exec", "wrong type"],
)
def test_an_earlier_key_wins_although_its_shard_lags(urgent):
    world = volatile_world(1)
    (client,) = together(world, POP)
    stop(world, shard_of(world, B))
    Connection(world, 9).send(*urgent, PUSH)
    assert_forgotten(world)
    assert client.replies.startswith(b"-WRONGTYPE") or b"urgent" in client.replies
    assert direct(world, "LLEN", A) == b"1"


def test_an_earlier_key_wins_for_the_client_behind_a_paused_one():
    world = volatile_world(1)
    (first,) = together(world, ("BLPOP", B, C, 0))
    (second,) = together(world, POP)
    world.workers[0].host.blocked.hold(mask_of([key_slot(C)]))
    together(world, ("RPUSH", B, "urgent0", "urgent1"))
    together(world, PUSH)
    world.workers[0].host.blocked.hold(None)
    world.workers[0].wake()
    assert_forgotten(world)
    assert b"urgent" in first.replies
    assert b"urgent" in second.replies


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_an_earlier_key_wins_although_its_element_is_still_being_moved(seed):
    world = volatile_world(seed)
    (mover,) = together(world, MOVE)
    (client,) = together(world, ("BLPOP", B, C, 0))
    stop(world, shard_of(world, B))
    Connection(world, 9).send(("RPUSH", A, "urgent"))
    run_for(world, SETTLE_US)
    Connection(world, 8).send(("RPUSH", C, "later"))
    assert_forgotten(world)
    assert b"urgent" in mover.replies
    assert b"urgent" in client.replies
    assert direct(world, "LLEN", C) == b"1"


def test_an_earlier_key_wins_although_a_move_within_its_shard_has_filled_it():
    world = volatile_world(1)
    source = beside(world, B)
    for _ in range(2):
        together(world, ("BLMOVE", source, B, "LEFT", "LEFT", 0))
    first = Connection(world, 7, worker=1).send(("BLPOP", B, C, b"x" * 20_000, 0))
    rest(world)
    (second,) = together(world, POP)
    stop(world, world.workers[1])  # so that its undelegated pop keeps its keys reserved
    pusher = Connection(world, 9).send(("RPUSH", source, "urgent0", "urgent1"))
    run_for(world, SETTLE_US)
    assert (pusher.replies, direct(world, "LLEN", B)) == (b":2\r\n", b"2")
    pusher.send(PUSH)
    assert_forgotten(world)
    assert b"urgent" in first.replies
    assert b"urgent" in second.replies


def test_nothing_is_moved_to_a_shard_that_is_known_to_be_dead():
    world = volatile_world(1)
    (mover,) = together(world, MOVE)
    target = shard_of(world, B)
    target.kill()
    world.announce()
    run_for(world, SETTLE_US)
    Connection(world, 9).send(PUSH)
    run_for(world, SETTLE_US)
    assert (mover.replies, direct(world, "LLEN", A)) == (b"", b"1")
    world.revive(target.index)
    assert_forgotten(world)
    assert (mover.replies, direct(world, "LLEN", B)) == (b"$3\r\njob\r\n", b"1")


def test_a_timeout_that_comes_too_late_loses_no_element():
    world = volatile_world(1)
    client = Connection(world, 1).send((*POP[:-1], "0.5"))
    run_for(world, SETTLE_US)
    blocked = world.workers[0].host.blocked
    stop(world, world.workers[0])
    Connection(world, 9, worker=1).send(PUSH)
    run_for(world, SETTLE_US)
    assert direct(world, "LLEN", A) == b"0"
    blocked.stop(client.session, b"*-1\r\n")
    unblocked = blocked.unblock(client.session, error=False)
    assert_forgotten(world)
    assert client.replies.endswith(b"job\r\n")
    assert unblocked.result() is False


@pytest.mark.parametrize("wait", [POP, MOVE], ids=str)
def test_nothing_is_taken_for_a_client_that_has_timed_out(wait):
    world = volatile_world(1)
    (client,) = together(world, wait)
    Connection(world, 9, worker=1).send(PUSH)
    world.workers[0].host.blocked.stop(client.session, b"*-1\r\n")
    stop(world, world.workers[0])  # so the shards have not been told
    assert_forgotten(world)
    assert (client.replies, direct(world, "LLEN", A)) == (b"*-1\r\n", b"1")


def test_the_element_stays_in_the_source_if_the_movers_worker_dies():
    world = volatile_world(1)
    together(world, MOVE)
    stop(world, world.workers[0])
    Connection(world, 9, worker=1).send(PUSH)
    run_for(world, SETTLE_US)
    assert (direct(world, "LLEN", A), direct(world, "LLEN", B)) == (b"1", b"0")
    world.random.choice = lambda _: world.workers[0]
    world.kill_worker()
    del world.random.choice
    assert_forgotten(world)
    assert (direct(world, "LLEN", A), direct(world, "LLEN", B)) == (b"1", b"0")


def test_a_move_is_not_answered_while_its_target_can_still_lose_it():
    world = volatile_world(1)
    (mover,) = together(world, MOVE)
    stop(world, shard_of(world, B))
    Connection(world, 9).send(PUSH)
    run_for(world, SETTLE_US)
    assert (mover.replies, direct(world, "LLEN", A)) == (b"", b"1")
    assert_forgotten(world)
    assert (mover.replies, direct(world, "LLEN", B)) == (b"$3\r\njob\r\n", b"1")


@pytest.mark.parametrize("before", [[], [("RPUSH", B, "old")]], ids=["absent", "list"])
@pytest.mark.parametrize(
    "change",
    [
        [("SET", B, 1)],
        [("SET", C, 1), ("RENAME", C, B)],
        [("SELECT", 1), ("SET", B, 1), ("SWAPDB", 0, 1)],
    ],
    ids=["set", "rename", "swap"],
)
def test_a_target_that_changes_its_type_leaves_the_element_in_the_source(before, change):
    world = volatile_world(1)
    together(world, *before)
    (client,) = together(world, MOVE)
    Connection(world, 8).send(*change)
    rest(world)
    together(world, PUSH)
    assert_forgotten(world)
    assert client.replies.startswith(b"-WRONGTYPE")
    assert direct(world, "LLEN", A) == b"1"


@pytest.mark.parametrize("why", ["large element", "many clients", "logged", "restarted target"])
def test_a_move_takes_locks(why):
    world = volatile_world(1, replace(CALM, workers=1))
    host = world.workers[0].host
    host.coordinator.logged = why == "logged"
    count = 40 if why == "many clients" else 1
    clients = [Connection(world, number + 1).send(MOVE) for number in range(count)]
    rest(world)
    if why == "restarted target":
        world.random.choice = lambda _: shard_of(world, B)
        world.kill_shard()
        del world.random.choice
        rest(world)
    reservations = count_reservations(world)
    element = b"x" * (5000 if why == "large element" else 1)
    together(world, ("RPUSH", A, *[element] * count))
    assert_forgotten(world)
    assert reservations
    assert all(parse(client.replies).value == element for client in clients)
    assert direct(world, "LLEN", B) == b"%d" % count


def test_a_move_wakes_a_client_that_is_blocked_on_the_target_at_once():
    world = volatile_world(1)
    together(world, MOVE)
    (last,) = together(world, ("BLPOP", B, 0))
    world.network.delay_us = lambda: 100  # all hops end before the clean-up after 5 ms
    Connection(world, 9).send(PUSH)
    run_for(world, 4000)
    assert b"job" in last.replies


def test_an_undeclared_key_of_a_later_script_has_the_element():
    world = volatile_world(1)
    together(world, MOVE)
    stop(world, world.workers[0])
    Connection(world, 9, worker=1).send(PUSH)
    run_for(world, SETTLE_US)
    script = "EVAL", "return redis.call('LLEN', ARGV[1])", 1, b"{%b}other" % B, B
    reader = Connection(world, 8, worker=1).send(script)
    assert_forgotten(world)
    assert reader.replies == b":1\r\n"


@pytest.mark.parametrize(
    "options",
    [CALM, replace(CALM, stops=12), replace(CALM, stops=6, hang_ups=10, worker_deaths=4)],
    ids=["calm", "stopping", "deadly"],
)
def test_a_job_that_moves_in_a_ring_is_never_lost_or_seen_twice(options):
    ring = [A, B, C, D]
    paths = Counter()

    def run(seed):
        world = volatile_world(seed, options)
        reservations = count_reservations(world)
        direct(world, "RPUSH", A, "job")

        def move(at):
            return "BRPOPLPUSH", ring[at - 1], ring[at], world.random.choice(["0.002", "0.02"])

        def heard(call, reply):
            paths["moves"] += reply == b"$3\r\njob\r\n"
            assert call[0] != "EXISTS" or reply == b":1\r\n"

        movers = [
            Sharer(world, world.workers[n % 2], n + 1, partial(move, n), heard) for n in range(4)
        ]
        reader = Sharer(world, world.workers[0], 9, lambda: ("EXISTS", *ring), heard)
        reader.pipeline_max, reader.quota = 1, 100
        trouble(world, options, movers)
        live(world, [*movers, reader])
        assert_forgotten(world)
        assert sum(int(direct(world, "LLEN", key)) for key in ring) == 1
        paths["reservations"] += len(reservations)

    each_seed(24, run)
    run(39)  # after a worker's death, a reader waits behind a transaction with a later position
    assert paths["reservations"] > 0
    assert paths["moves"] > 0


class Model:
    """A model of lists and their blocked clients, as a single-threaded server would serve them."""

    def __init__(self, keys):
        self.lists = {key: [] for key in keys}
        self.line = {}  # client -> the keys that it waits for, and its move's target or None
        self.replies = {}

    def wait(self, client, keys, target):
        self.line[client], self.replies[client] = (keys, target), b""
        self.serve()

    def serve(self):
        for client, (keys, target) in self.line.items():
            if key := next((key for key in keys if self.lists[key]), None):
                element = self.lists[key].pop(0)
                self.replies[client] = encode(element)[4:] if target else encode(key, element)
                if target:
                    self.lists[target].append(element)
                del self.line[client]
                return self.serve()
        return None


@pytest.mark.parametrize("cells", [2, 100])
def test_pops_and_moves_follow_the_model(cells):
    keys = [A, B, C, D, E]
    paths = Counter()

    def run(seed):
        world = volatile_world(seed)
        chance, model, reservations = world.random, Model(keys), count_reservations(world)
        for worker in world.workers:
            worker.host.blocked.cells.count_max = cells
        for number in range(1, 80):
            client, kind = Connection(world, number, chance.randrange(2)), chance.randrange(8)
            some = chance.sample(keys, chance.randint(2, 3))
            if kind < 2:
                model.wait(client.send(("BLPOP", *some, 0)), some, None)
            elif kind < 5:
                client.send(("BLMOVE", *some[:2], "LEFT", "RIGHT", 0))
                model.wait(client, some[:1], some[1])
            elif kind < 7:
                client.send(("RPUSH", some[0], number))
                model.lists[some[0]].append(b"%d" % number)
                paths["woken"] += len(model.line)
                model.serve()
                paths["woken"] -= len(model.line)
            elif model.line:
                leave(model, chance.choice(list(model.line)))
            if chance.random() < 0.3:
                world.stop_one()
            while world.clock.step():
                check(world)
            assert {client: client.replies for client in model.replies} == model.replies
            for key, elements in model.lists.items():
                assert [item.value for item in direct(world, "LRANGE", key, 0, -1)] == elements
        for client in list(model.line):
            leave(model, client)
        assert_forgotten(world)
        paths["reservations"] += len(reservations)

    def leave(model, client):
        del model.line[client]
        client.session.closed_by_driver()
        client.worker.wake()

    each_seed(16, run)
    assert 0 < paths["reservations"] < paths["woken"]


def test_a_slot_is_quiet_unless_a_pending_command_may_use_it():
    def run(seed):
        world = volatile_world(seed)
        keys = keys_of_all_shards(30)[1::3]
        shard = shard_of(world, B)
        together(world, POP)  # slots are marked while a command is delegated
        keys.remove(B)
        for number in range(2, 40):
            x, y, z = world.random.sample(keys, 3)
            call, used = world.random.choice(
                [
                    (("GET", x), {x}),
                    (("DEL", x, y, z), {x, y, z}),
                    (("MSET", x, z, y, z), {x, y}),
                    (("RENAME", x, y), {x, y}),
                    (("SUNIONSTORE", x, C, y), {x, y}),
                    (("EVAL", "return 1", 1, x), set(keys)),
                ]
            )
            stop(world, shard)
            Connection(world, number, number % 2).send(call)
            run_for(world, SETTLE_US)
            check(world)
            is_quiet = shard.executor.serving.delegates.may_seem_quiet
            assert {key for key in keys if not is_quiet(key)} == used, call
            rest(world)
            assert all(map(is_quiet, keys))

    each_seed(8, run)
