"""When a push wakes a blocked BLMOVE, the move happens before any later command, as in Redis.

For example, while `BLMOVE a b ...` is blocked, the pipeline `RPUSH a x`, `LLEN b` finds x in b.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.sim.sharers import calm_world, each_seed, live
from tests.sim.test_batching import CALM, A, B, C, Connection, D, E, direct, rest, stats, together

MOVE = "BLMOVE", A, B, "LEFT", "LEFT", 0
PUSH = "RPUSH", A, "x"
PUSHES = {
    "command": [PUSH],
    "large": [("RPUSH", A, "x" * 70_000)],
    "exec": [("MULTI",), PUSH, ("INCR", C), ("EXEC",)],
    "script": [("EVAL", "return redis.call('RPUSH', KEYS[1], 'x')", 1, A)],
    "undeclared": [("EVAL", "return redis.call('RPUSH', ARGV[1], 'x')", 1, C, A)],
    "rename": [("RPUSH", C, "x"), ("RENAME", C, A)],
    "swap": [("SELECT", 1), PUSH, ("SELECT", 0), ("SWAPDB", 0, 1)],
}
READS = {
    "command": ([("LLEN", B)], b":1\r\n"),
    "write": ([("RPUSH", B, "y")], b":2\r\n"),
    "second key": ([("EXISTS", E, B)], b":1\r\n"),
    "several shards": ([("EXISTS", C, B)], b":1\r\n"),
    "blocking": ([("BLPOP", B, E, "0.001")], b"x\r\n"),
    "exec": ([("MULTI",), ("EXISTS", E, B), ("EXEC",)], b":1\r\n"),
    "script": ([("EVAL", "return redis.call('LLEN', KEYS[1])", 1, B)], b":1\r\n"),
    "fan-out": ([("KEYS", B)], B + b"\r\n"),
    "fan-out in exec": ([("MULTI",), ("KEYS", B), ("EXEC",)], B + b"\r\n"),
    "watch": ([("WATCH", B), ("MULTI",), ("LLEN", B), ("EXEC",)], b":1\r\n"),
}


def with_mover(seed, move=MOVE):
    world = calm_world(seed, replace(CALM, workers=2))
    return world, together(world, move)[0]


@pytest.mark.parametrize(
    ("push", "read"),
    [*((push, "command") for push in PUSHES), *(("command", read) for read in list(READS)[1:])],
)
def test_a_command_behind_the_push_finds_the_element_in_the_target(push, read):
    calls, expected = READS[read]

    def run(seed):
        world, _ = with_mover(seed)
        client = Connection(world, 9, worker=seed % 2).send(*PUSHES[push], *calls)
        live(world, [])
        assert client.replies.endswith(expected)

    each_seed(8, run)


@pytest.mark.parametrize("push", ["command", "exec"])
def test_another_client_finds_the_element_once_the_push_is_answered(push):
    world, _ = with_mover(1)
    world.workers[0].stop(world.clock.now_us + 20_000)
    pusher = Connection(world, 9, worker=1).send(*PUSHES[push])
    while not pusher.replies.endswith(b":1\r\n"):
        assert world.clock.step()
    reader = Connection(world, 8, worker=1).send(("LLEN", B))
    live(world, [])
    assert reader.replies == b":1\r\n"


def test_every_push_of_a_pipeline_is_followed_by_its_move():
    def run(seed):
        world, _ = with_mover(seed)
        for number, source in enumerate((A, C), 2):
            Connection(world, number, worker=seed % 2).send(("BRPOPLPUSH", source, B, 0))
            rest(world)
        count = "LLEN", B
        calls = count, PUSH, count, count, ("RPUSH", C, "y"), count, PUSH, count
        client = Connection(world, 9).send(*calls)
        live(world, [])
        assert client.replies.split() == b":0 :1 :1 :1 :1 :2 :1 :3".split()

    each_seed(8, run)


def test_a_read_behind_cross_shard_commands_does_not_join_their_batch():
    def run(seed):
        world, _ = with_mover(seed)
        copy = "COPY", D, C
        client = Connection(world, 9).send(PUSH, copy, ("LLEN", B), copy)
        live(world, [])
        assert client.replies.split() == b":1 :0 :1 :0".split()

    each_seed(8, run)


def test_a_chain_of_moves_is_followed_to_its_end():
    def run(seed):
        world, _ = with_mover(seed)
        Connection(world, 2, worker=1).send(("BRPOPLPUSH", B, C, 0))
        rest(world)
        client = Connection(world, 9).send(PUSH, ("LLEN", C))
        live(world, [])
        assert client.replies == b":1\r\n:1\r\n"

    each_seed(8, run)


def test_a_watch_on_the_target_sees_the_move():
    world, _ = with_mover(1)
    client = Connection(world, 9).send(("WATCH", B), PUSH, ("MULTI",), ("INCR", E), ("EXEC",))
    live(world, [])
    assert client.replies.endswith(b"*-1\r\n")


def commands_sent(worker):
    return sum(shard["commands"] for shard in worker.host.dispatcher.statistics())


def cost_of_reads(world, count):
    """Pipeline `count` LLENs of list B, and return how many commands the shards were sent.

    In these tests, B is the destination of a BLMOVE. While the BLMOVE is blocked, the worker sends
    an extra command.
    """
    before = commands_sent(world.workers[1])
    Connection(world, 9, worker=1).send(*[("LLEN", B)] * count)
    rest(world)
    return commands_sent(world.workers[1]) - before


@pytest.mark.parametrize("end", ["served", "disconnected", "worker killed"])
def test_a_pipeline_needs_one_fence_and_only_while_a_move_is_blocked(end):
    world, mover = with_mover(1)
    assert cost_of_reads(world, 20) == 21
    if end == "served":
        together(world, PUSH)
    elif end == "disconnected":
        mover.session.closed_by_driver()
        world.workers[0].wake()
    else:
        world.random.choice = lambda _: world.workers[0]
        world.kill_worker()
        del world.random.choice
    rest(world)
    assert cost_of_reads(world, 20) == 20


def test_the_target_stays_readable_while_the_source_shard_is_stuck():
    world, _ = with_mover(1)
    direct(world, "RPUSH", B, "y")
    host = world.workers[1].host
    world.shards[0].stop(world.clock.now_us + 1_000_000)
    reader = Connection(world, 9, worker=1).send(("LLEN", B))

    def declare_stuck():
        host.dispatcher.set_stuck({0})
        host.transactions.give_up()
        world.workers[1].wake()

    world.clock.after(1000, declare_stuck)
    deadline_us = world.clock.now_us + 10_000
    while not reader.replies:
        assert world.clock.step()
    assert (reader.replies, world.clock.now_us < deadline_us) == (b":1\r\n", True)
    live(world, [])


def test_a_new_move_does_not_cost_a_woken_one_with_the_same_target_its_turn():
    """A pushed element goes to the BLMOVE that was already blocked, not to an identical new one."""

    def run(seed):
        world = calm_world(seed, replace(CALM, workers=2))
        # Warm up: a worker's first move locks both keys.
        Connection(world, 3, worker=1).send((*MOVE[:-1], "0.001"))
        rest(world)
        (first,) = together(world, MOVE)
        world.workers[1].host.batcher.hints.found_data(A)
        pusher = Connection(world, 9)
        world.clock.after(seed % 16 * 20, lambda: pusher.send(PUSH))
        # The server must not batch this move with other requests. The batch would lock the target
        # while waiting for the source, and so hold up the first move.
        second = Connection(world, 2, worker=1).send(MOVE)
        live(world, [])
        assert (first.replies, second.replies) == (b"$1\r\nx\r\n", b"")

    each_seed(64, run)


def test_moves_from_another_source_stay_batched_beside_a_blocked_one():
    world, _ = with_mover(1)
    direct(world, "RPUSH", C, *"xyz")
    world.workers[1].host.batcher.hints.found_data(C)
    move = "BLMOVE", C, B, "LEFT", "LEFT", 0
    movers = [Connection(world, number, worker=1).send(move) for number in (2, 3, 4)]
    rest(world)
    assert sorted(mover.replies.split()[1] for mover in movers) == [b"x", b"y", b"z"]
    assert stats(world)["batched"] == 3


@pytest.mark.parametrize("more", [[], [("LLEN", A)]], ids=["push", "push and read"])
def test_a_new_move_does_not_overtake_the_later_ones_of_a_line(more):
    """If three BLMOVEs are blocked and three elements are pushed, a newer BLMOVE gets none.

    The newer one must queue behind all three, even while the first is writing to the target list
    that they share.
    """

    def run(seed):
        world = calm_world(seed, replace(CALM, workers=2))
        for worker in (0, 1):  # warm up: a worker's first move locks both keys
            Connection(world, 8, worker=worker).send((*MOVE[:-1], "0.001"))
            rest(world)
        line = []
        for number in (1, 2, 3):
            line.append(Connection(world, number).send(MOVE))
            rest(world)
        pusher, late = Connection(world, 9), Connection(world, 4, worker=1)
        world.clock.after(seed % 16 * 200, lambda: pusher.send(("RPUSH", A, *"xyz"), *more))
        late.send(MOVE)
        live(world, [])
        assert [one.replies[4:5] for one in (*line, late)] == [b"x", b"y", b"z", b""]

    each_seed(48, run)


def test_a_client_may_leave_while_its_fence_waits():
    world, _ = with_mover(1)
    world.shards[0].stop(world.clock.now_us + 100_000)
    reader = Connection(world, 9, worker=1).send(("RPUSH", B, "y"))
    world.clock.after(50_000, reader.session.closed_by_driver)
    live(world, [])
    assert (reader.replies, direct(world, "LLEN", B)) == (b"", b"0")


def test_a_move_that_blocked_with_one_shard_is_published_when_the_server_grows():
    world = calm_world(1, replace(CALM, workers=1))
    host = world.workers[0].host
    names = (b"k%d" % number for number in range(100))
    source, target = [key for key in names if host.shard_client.shard_of(key) == 0][:2]
    host.dispatcher.set_shard_count(1)
    mover = Connection(world, 1, worker=0).send(("BLMOVE", source, target, "LEFT", "LEFT", 0))
    rest(world)
    assert not host.blocked.fences.has_move_between([source, target])
    host.dispatcher.set_shard_count(len(world.shards))
    assert host.blocked.fences.has_move_between([source, target])
    Connection(world, 2, worker=0).send(("RPUSH", source, "x"))
    live(world, [])
    assert mover.replies == b"$1\r\nx\r\n"
    assert not host.blocked.fences.has_move_between([source, target])
    host.blocked.fences.check()
