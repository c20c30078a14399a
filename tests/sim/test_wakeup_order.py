"""As in Redis, the blocked clients that a push wakes are served before the next command runs.

This includes chains, where a woken BLMOVE pushes to a list that another client is blocked on.
"""

from __future__ import annotations

import pytest

from tests.sim.sharers import calm_world, each_seed, live
from tests.sim.test_batching import CALM, A, B, C, Connection, D, E, F, direct, rest
from tests.sim.test_delegation import Model, assert_forgotten, volatile_world
from tests.sim.test_move_targets import cost_of_reads
from tests.support.resp_client import encode
from tests.support.soak import scaled

pytestmark = pytest.mark.long

KEYS = A, B, C, D, E, F  # A and D share a shard, as do B and E, and C and F
UNDECLARED = "return redis.call('LRANGE', ARGV[1], 0, -1)"


def new_world(seed):
    return volatile_world(seed) if seed % 3 else calm_world(seed, CALM)


def compare(world, waits, steps):
    """Block some clients, run `steps`, and compare all replies with a single-threaded model.

    `waits` has one item per client: `([A], B)` blocks in a BLMOVE from A to B, and `([A, B], None)`
    in a BLPOP of A and B. A step such as `("push", A)` or `("read", A)` pushes to a list or reads
    it.
    """
    model, draws = Model(KEYS), world.random
    for number, (keys, target) in enumerate(waits, 10):
        call = ("BLMOVE", *keys, target, "LEFT", "RIGHT", 0) if target else ("BLPOP", *keys, 0)
        model.wait(Connection(world, number, draws.randrange(2)).send(call), keys, target)
        rest(world)
    calls, expected = [], []
    for number, (action, key) in enumerate(steps):
        if action in ("push", "burst"):
            elements = [b"%d.%d" % (number, n) for n in range(1 if action == "push" else 3)]
            calls.append(("RPUSH", key, *elements))
            model.lists[key].extend(elements)
            expected.append(b":%d\r\n" % len(model.lists[key]))
            model.serve()
        else:
            script = "EVAL", UNDECLARED, 1, b"home%d" % draws.randrange(9), key
            calls.append(script if action == "script" else ("LRANGE", key, 0, -1))
            expected.append(encode(*model.lists[key]))
    for _ in range(3):
        world.clock.after(draws.randrange(2000), world.stop_one)
    if draws.randrange(2):
        clients = [Connection(world, 100, draws.randrange(2)).send(*calls)]
    else:  # each on its own connection, as soon as the previous one is answered
        clients = []
        for number, call in enumerate(calls, 100):
            clients.append(Connection(world, number, draws.randrange(2)).send(call))
            while not clients[-1].replies:
                assert world.clock.step()
    live(world, [])
    assert b"".join(client.replies for client in clients) == b"".join(expected), (waits, steps)
    assert [client.replies for client in model.replies] == list(model.replies.values())
    for key, elements in model.lists.items():
        assert [item.value for item in direct(world, "LRANGE", key, 0, -1)] == elements
    world.workers[0].host.blocked.fences.check()
    for client in model.line:
        client.session.closed_by_driver()
        client.worker.wake()
    assert_forgotten(world)
    assert cost_of_reads(world, 3) == 3


def messages_sent(worker):
    return sum(shard["messages"] for shard in worker.host.dispatcher.statistics())


def pushes(*keys):
    return [("push", key) for key in keys]


CASES = {
    "two sources": ([([A], B), ([C], B)], pushes(A, C)),
    "two sources on one shard": ([([A], B), ([D], B)], pushes(A, D)),
    "a local source second": ([([A], B), ([E], B)], pushes(A, E)),
    "a local source first": ([([A], B), ([E], B)], pushes(E, A)),
    "undeclared key": ([([A], B)], [("push", A), ("script", B)]),
    "local move from the target": ([([A], B), ([B], E)], [("push", A), ("read", E)]),
    "pop with a later key": ([([A], B), ([B, C], None)], pushes(A, C)),
    "pop with an earlier key": ([([A], B), ([C, B], None)], pushes(A, C)),
    "pop on one shard": ([([A], B), ([E, B], None)], pushes(A, E)),
    "local move in line": ([([A], B), ([A], D)], [("burst", A), ("read", D)]),
    "local move in line, undeclared": ([([A], B), ([A], D)], [("burst", A), ("script", D)]),
    "behind a local move": ([([A], B), ([A], D), ([A], C)], [("burst", A), ("read", C)]),
    "chain from a local move": ([([A], B), ([A], D), ([D], C)], [("burst", A), ("read", C)]),
    "long chain": ([([A], B), ([B], E), ([E], A)] * 6 + [([A], C)], [("push", A), ("read", C)]),
}


@pytest.mark.parametrize("case", CASES)
def test_the_outcome_is_that_of_a_single_thread(case):
    each_seed(scaled(24, 200), lambda seed: compare(new_world(seed), *CASES[case]))


def test_a_queue_with_local_and_remote_targets_needs_no_fence_for_its_source():
    world = volatile_world(1)
    for number, target in enumerate((B, D), 1):
        Connection(world, number).send(("BLMOVE", A, target, "LEFT", "RIGHT", 0))
        rest(world)
    before = messages_sent(world.workers[1])
    Connection(world, 9, worker=1).send(*[("LLEN", A)] * 20)
    rest(world)
    assert messages_sent(world.workers[1]) - before == 1


def test_a_local_move_beside_an_unrelated_queue_needs_no_fence():
    world = volatile_world(1)
    for number, keys in enumerate([(A, C), (E, B)], 1):
        Connection(world, number).send(("BLMOVE", *keys, "LEFT", "RIGHT", 0))
        rest(world)
    assert cost_of_reads(world, 3) == 3


def test_a_pop_at_the_end_that_moves_push_to_gets_the_first_element():
    def run(seed):
        world = new_world(seed)
        for number, call in enumerate([("BRPOPLPUSH", A, B, 0)] * 2 + [("BLPOP", C, B, 0)], 1):
            last = Connection(world, number, number % 2).send(call)
            rest(world)
        Connection(world, 9).send(("DEL", C), ("RPUSH", A, "old"), ("RPUSH", A, "new"))
        live(world, [])
        assert last.replies == encode(B, "old")

    each_seed(12, run)


@pytest.mark.parametrize("sources", [(A, C), (C, A), (D, A), (E, A), (F, A, C, D)], ids=str)
def test_moves_follow_the_order_of_the_pushes_in_a_transaction(sources):
    def run(seed):
        world = new_world(seed)
        for number, source in enumerate(sorted(sources), 1):
            worker = world.random.randrange(2)
            Connection(world, number, worker).send(("BLMOVE", source, B, "LEFT", "RIGHT", 0))
            rest(world)
        world.clock.after(world.random.randrange(1000), world.stop_one)
        Connection(world, 9).send(("MULTI",), *[("RPUSH", key, key) for key in sources], ("EXEC",))
        assert_forgotten(world)
        assert tuple(item.value for item in direct(world, "LRANGE", B, 0, -1)) == sources

    each_seed(scaled(32, 200), run)


@pytest.mark.parametrize("sources", [(A, C), (C, A), (F, A, C, D)], ids=str)
def test_moves_follow_the_order_of_the_pushes_in_a_cross_shard_script(sources):
    script = "for _, key in ipairs(KEYS) do redis.call('RPUSH', key, key) end"

    def run(seed):
        world = new_world(seed)
        for number, source in enumerate(sorted(sources), 1):
            Connection(world, number, number % 2).send(("BLMOVE", source, B, "LEFT", "RIGHT", 0))
            rest(world)
        Connection(world, 9).send(("EVAL", script, len(sources), *sources))
        assert_forgotten(world)
        assert tuple(item.value for item in direct(world, "LRANGE", B, 0, -1)) == sources

    each_seed(scaled(24, 200), run)


def test_a_move_stops_waiting_for_an_earlier_one_that_needs_its_source():
    world = calm_world(1, CALM)
    for number, keys in enumerate([(A, C), (C, B), (D, B)], 1):
        Connection(world, number).send(("BLMOVE", *keys, "LEFT", "RIGHT", 0))
        rest(world)
    Connection(world, 9).send(("MULTI",), ("RPUSH", A, 1), ("RPUSH", C, 2), ("EXEC",))
    live(world, [])
    assert [direct(world, "LPOP", key) for key in (B, C)] == [b"2", b"1"]


def test_random_networks_of_moves():
    def run(seed):
        world = new_world(seed)
        draws = world.random
        pairs = [draws.sample(KEYS, 2) for _ in range(draws.randint(2, 8))]
        waits = [([source], target if draws.randrange(5) else None) for source, target in pairs]
        actions = ["push", "push", "read", "script"]
        compare(world, waits, [(draws.choice(actions), draws.choice(KEYS)) for _ in range(12)])

    each_seed(scaled(160, 2000), run)
