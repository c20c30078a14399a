"""During a stall, a replica gets every acknowledged write, and every pipeline in order."""

from collections import Counter

import pytest

from sessions.host.holding import Holding
from tests.sim.peer import ModelReplica
from tests.sim.test_held_replies import KEYS, Synchronous
from tests.sim.world import seeds
from tests.support.soak import scaled

STALL_US = 700_000
PIPERS = [[f"{{{key}}}piper{at}" for key in KEYS] for at in range(3)]


class Prefixes(Counter):
    """A replica's counters. Each piper increments its keys in turn."""

    def update(self, keys=None):
        super().update(keys)
        for first, second, third in PIPERS:
            assert self[first] >= self[second] >= self[third] >= self[first] - 1


def lost_in_a_stall(seed, directory):
    """Return the acknowledged writes that the replica lacks at the end of a stall."""
    with Synchronous(seed, directory, min_sync_replicas=0) as server:
        replica, random = ModelReplica().follow(server), server.random
        replica.data = Prefixes()
        for keys in PIPERS:
            server.client(*[[("INCR", key) for key in keys] * 2] * 30)
        writers = {}
        for at, key in enumerate(KEYS * 2):
            own, locked = f"{{{key}}}writer{at}", random.choice(random.choice(PIPERS))
            block = [
                ("MULTI",),
                ("DEL", f"{{{key}}}none"),
                ("GET", locked),
                ("INCR", own),
                ("EXEC",),
            ]
            writers[own] = server.client(*[block if at % 2 else [("INCR", own)]] * 60)
        server.sleep(random.randrange(1_000, 10_000))
        random.choice(server.shards).stop(server.clock.now_us + STALL_US + 1_000)
        server.sleep(STALL_US)
        acknowledged = Counter(
            {
                key: sum(reply[:1] in b":*" for reply in writer.replies)
                for key, writer in writers.items()
            }
        )
        lost = acknowledged - replica.data
        server.run_until(lambda: not any(one.pipelines or one.waiting for one in server.scripts))
        server.run_until(lambda: dict(replica.data) == server.data)
        assert all(replica.data[key] == 60 for key in writers)
        return lost


@pytest.mark.parametrize("seed", seeds(scaled(10, 500)))
def test_a_stall_keeps_no_acknowledged_write_from_a_replica(seed, tmp_path):
    assert not lost_in_a_stall(seed, tmp_path)


def test_it_would_if_no_reply_were_held(tmp_path, monkeypatch):
    monkeypatch.setattr(Holding, "refresh", lambda _: None)
    assert any(lost_in_a_stall(seed, tmp_path) for seed in range(10))
