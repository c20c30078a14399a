"""A job queue workload: some clients block on lists on all shards, and others push to them.

At the end, no client may still be blocked. Each pushed job must be in exactly one list, or have
been popped by exactly one client. A job may be missing only if a shard crashed, or if a client was
disconnected during a pop.
"""

from __future__ import annotations

from collections import Counter

from protocol.replies import elements as items_of
from tests.sim.sharers import Call, Sharer, keys_of_all_shards, live, trouble
from tests.sim.world import Options, World
from tests.support.resp_client import parse


class Queues:
    """Generates pushes, blocking pops and blocking moves, and tracks where each element goes."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.lists = keys_of_all_shards(4)
        self.pushed: set[bytes] = set()
        self.sent: set[bytes] = set()
        self.given: Counter[bytes] = Counter()
        self.number = 0

    def push(self) -> Call:
        chance = self.world.random
        self.number += 1
        values = [b"%d-%d" % (self.number, n) for n in range(chance.randint(1, 3))]
        self.sent.update(values)
        side = chance.choice(["LPUSH", "RPUSH"])
        return (side, chance.choice(self.lists), *values)

    def wait(self) -> Call:
        chance = self.world.random
        keys = chance.sample(self.lists, chance.randint(1, 3))
        timeout = chance.choice(["0.5", "0.01", "2", "0.001"])
        first, second = chance.sample(self.lists, 2)
        calls: list[Call] = [
            ("BLPOP", *keys, timeout),
            ("BRPOP", *keys, timeout),
            ("BLMPOP", timeout, len(keys), *keys, "LEFT", "COUNT", 2),
            ("BLMOVE", first, second, "LEFT", "RIGHT", timeout),
            ("BRPOPLPUSH", first, second, timeout),
            ("LLEN", first),
        ]
        return chance.choice(calls)

    def heard(self, call: Call, reply: bytes) -> None:
        if reply.startswith(b"-LOADING") and self.world.deaths:
            return
        assert not reply.startswith(b"-"), (call, reply)
        if call[0] in ("LPUSH", "RPUSH"):
            self.pushed.update(value for value in call[2:] if isinstance(value, bytes))
        elif call[0] in ("BLPOP", "BRPOP", "BLMPOP") and items_of(reply):
            found = parse(reply).value[1]
            values = found.value if isinstance(found.value, list) else [found]
            self.given.update(value.value for value in values)

    def check(self, waiting: list[Sharer], hang_ups: int) -> None:
        there: Counter[bytes] = Counter()
        for shard in self.world.shards:
            shard.keyspace.check()
            shard.executor.serving.blocking.check()
            shard.executor.serving.delegates.check()
            assert shard.executor.serving.blocking.waiters == 0, "somebody waits for ever"
            shard.executor.runner.context.database = 0
            for key in shard.keyspace.keys(0):
                there.update(item.value for item in parse(shard.run(["LRANGE", key, 0, -1])).value)
        for worker in self.world.workers:
            assert not worker.host.blocked.waits
        every = there + self.given
        assert not every or max(every.values()) == 1, "an element is in two places"
        assert set(every) <= self.sent
        if self.world.deaths:
            return
        # A pop without a reply, after a hang-up or worker crash, may have taken up to two elements.
        lost = self.pushed - set(every)
        unanswered = sum(1 for sharer in waiting for call in sharer.unknown if call[0] != "LLEN")
        assert len(lost) <= 2 * unanswered + 2 * hang_ups


def push_and_wait(world: World, options: Options) -> None:
    """Run three clients that push jobs and eight that block for them.

    Check that no job is duplicated, and that none is lost unless a fault explains it. `options`
    selects the faults to inject.
    """
    queues = Queues(world)
    pushing = [
        Sharer(world, world.random.choice(world.workers), number, queues.push, queues.heard)
        for number in range(1, 4)
    ]
    waiting = [
        Sharer(world, world.random.choice(world.workers), number, queues.wait, queues.heard)
        for number in range(4, 12)
    ]
    trouble(world, options, waiting)
    live(world, [*pushing, *waiting])
    queues.check(waiting, options.hang_ups)
