"""Step-by-step tests of each kind of command that can block on keys of several shards."""

from __future__ import annotations

from dataclasses import replace

import pytest

from protocol.slots import key_slot, mask_of
from tests.sim.sharers import calm_world, each_seed, live
from tests.sim.test_batching import CALM, A, B, Connection, direct, rest, together

ONE_WORKER = replace(CALM, workers=1)
GROUP = "XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "BLOCK", 0, "STREAMS"
TAKERS = [
    ("BLPOP", A, B, 0),
    ("BRPOP", B, A, 0),
    ("BLMPOP", 0, 2, B, A, "LEFT", "COUNT", 1),
    ("BZPOPMIN", B, A, 0),
    ("BZMPOP", 0, 2, A, B, "MAX"),
    ("BLMOVE", A, B, "LEFT", "RIGHT", 0),
    ("BRPOPLPUSH", A, B, 0),
    (*GROUP, B, A, ">", ">"),
]
MOVES = "BLMOVE", "BRPOPLPUSH"
READ = "XREAD", "BLOCK", 0, "STREAMS", B, A, "$", "$"


def name(call):
    return call[0]


def push(wait, element):
    if wait[0].startswith("X"):
        return "XADD", A, "*", "f", element
    return ("ZADD", A, 1, element) if wait[0].startswith("BZ") else ("RPUSH", A, element)


def blocked(world, wait, count):
    """Block `count` clients in the command `wait`, one after another, and return them."""
    if wait[0] == "XREADGROUP":
        together(world, *(("XGROUP", "CREATE", key, "g", "$", "MKSTREAM") for key in (A, B)))
    clients = []
    for number in range(10, 10 + count):
        # A move whose target another client uses at the same moment can be overtaken.
        target = b"{%b}%d" % (B, number) if wait[0] in MOVES and count > 1 else wait[2]
        clients.append(Connection(world, number).send((*wait[:2], target, *wait[3:])))
        rest(world)
    assert world.workers[0].host.blocked.count == count
    return clients


def assert_nobody_waits(world):
    live(world, [])
    assert not world.workers[0].host.blocked.waits
    assert not any(shard.executor.serving.blocking.waiters for shard in world.shards)


@pytest.mark.parametrize("cells", [0, 2, 3])
@pytest.mark.parametrize("wait", TAKERS, ids=name)
def test_clients_are_served_in_order_without_tasks(wait, cells):
    world = calm_world(1, ONE_WORKER)
    world.workers[0].host.blocked.cells.count_max = cells
    clients = blocked(world, wait, 3)
    world.workers[0].host.spawn = None
    Connection(world, 9).send(*(push(wait, f"job{n}") for n in range(3)))
    assert_nobody_waits(world)
    for n, client in enumerate(clients):
        assert b"job%d" % n in client.replies
        assert client.replies.count(b"job") == 1


def test_one_entry_wakes_more_readers_than_may_be_in_flight():
    world = calm_world(1, ONE_WORKER)
    host = world.workers[0].host
    host.blocked.attempts_max, host.spawn = 2, None
    clients = blocked(world, READ, 5)
    together(world, push(READ, "job"))
    assert_nobody_waits(world)
    assert all(b"job" in client.replies for client in clients)


@pytest.mark.parametrize("wait", TAKERS, ids=name)
def test_a_client_that_leaves_during_its_wake_up_holds_nobody_up(wait):
    winners = set()
    for steps in range(0, 24, 2):
        world = calm_world(1, ONE_WORKER)
        first, second = blocked(world, wait, 2)
        Connection(world, 9).send(push(wait, "job0"))
        for _ in range(steps):
            world.clock.step()
        first.session.closed_by_driver()
        world.workers[0].wake()
        rest(world)
        winners.add(b"job0" in second.replies)
        if not second.replies:
            together(world, push(wait, "job1"))
        assert second.replies.count(b"job") == 1
        assert_nobody_waits(world)
    assert winners == {True, False}


@pytest.mark.parametrize("wait", [TAKERS[0], TAKERS[5]], ids=name)
def test_a_client_that_begins_to_wait_holds_no_lock(wait):
    world = calm_world(1, ONE_WORKER)
    # Warm up: a shard starts to record key uses at its first blocking move.
    together(world, (*wait[:-1], "0.001"))
    Connection(world, 9).send(wait)
    while world.clock.step():
        assert not any(shard.executor.locks.tickets for shard in world.shards)
    assert world.workers[0].host.blocked.count == 1


def test_the_first_key_wins_when_a_pipeline_fills_it_first():
    def run(seed):
        world = calm_world(seed, ONE_WORKER)
        (client,) = blocked(world, ("BLPOP", B, A, 0), 1)
        Connection(world, 9).send(("RPUSH", B, "urgent"), ("RPUSH", A, "normal"))
        assert_nobody_waits(world)
        assert b"urgent" in client.replies
        assert direct(world, "LLEN", A) == b"1"

    each_seed(16, run)


def test_a_client_keeps_its_places_when_its_reserved_key_expires():
    world = calm_world(1, ONE_WORKER)
    worker = world.workers[0]
    worker.host.blocked.cells.count_max = 0
    first, second = blocked(world, ("BLPOP", B, A, 0), 2)
    claimed = worker.host.claimed

    def claimed_too_late(shard, id):
        worker.host.claimed = claimed
        direct(world, "PEXPIREAT", A, 1)  # bypasses the lock, as a real expiry would
        claimed(shard, id)

    worker.host.claimed = claimed_too_late
    Connection(world, 9).send(("RPUSH", A, "old"))
    rest(world)
    assert first.replies == second.replies == b""
    together(world, ("RPUSH", B, "job0", "job1"))
    assert_nobody_waits(world)
    assert (first.replies[-6:], second.replies[-6:]) == (b"job0\r\n", b"job1\r\n")


def test_a_move_to_the_wrong_type_fails_and_leaves_the_element_to_the_next_client():
    world = calm_world(1, ONE_WORKER)
    (first,) = blocked(world, ("BRPOPLPUSH", A, B, 0), 1)
    (second,) = together(world, ("BLPOP", A, 0))
    Connection(world, 9).send(("SET", B, 1), ("RPUSH", A, "job"))
    assert_nobody_waits(world)
    assert first.replies.startswith(b"-WRONGTYPE")
    assert b"job" in second.replies


@pytest.mark.parametrize(("held", "waits"), [(A, True), (B, True), (b"other", False)])
def test_a_move_keeps_its_place_while_any_of_its_slots_is_held(held, waits):
    world = calm_world(1, ONE_WORKER)
    (client,) = blocked(world, ("BRPOPLPUSH", A, B, 0), 1)
    worker = world.workers[0]
    worker.host.blocked.hold(mask_of([key_slot(held)]))
    together(world, ("RPUSH", A, "job"))
    assert (client.replies == b"") == waits
    assert sum(shard.executor.serving.blocking.waiters for shard in world.shards) == waits
    assert not any(shard.executor.locks.tickets for shard in world.shards)
    worker.host.blocked.hold(None)
    worker.wake()
    assert_nobody_waits(world)
    assert b"job" in client.replies


@pytest.mark.parametrize(
    "wait", [("BLPOP", A, B, "1.25"), ("XREAD", "BLOCK", 1250, "STREAMS", A, B, "$", "$")], ids=name
)
def test_a_wait_ends_when_its_time_is_up(wait):
    world = calm_world(1, ONE_WORKER)
    client = Connection(world, 9).send(wait)
    while not client.replies:
        assert world.clock.step()
    assert client.replies == b"*-1\r\n"
    assert 1_250_000 <= world.clock.now_us < 1_300_000
    assert_nobody_waits(world)
