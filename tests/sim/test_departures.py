"""A client that disconnects while blocked in a command such as BLPOP consumes no element.

This holds even if the element is pushed before the shards have learned of the disconnect.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.sim.sharers import calm_world, each_seed, live
from tests.sim.test_batching import CALM, A, B, Connection, D, rest, together

PUSH = "RPUSH", A, "job"
ZADD = "ZADD", A, 1, "job"
XADD = "XADD", A, "*", "f", "job"
GROUP = "XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS"


@pytest.mark.parametrize("other", [D, B], ids=["one shard", "two shards"])
@pytest.mark.parametrize("how", ["end_input", "closed_by_driver"])
@pytest.mark.parametrize("name", ["BLPOP", "BLMPOP", "BLMOVE", "BZPOPMIN", "XREADGROUP"])
def test_the_job_goes_to_the_next_client_in_line(name, how, other):
    wait, push = {
        "BLPOP": ((name, other, A, 0), PUSH),
        "BLMPOP": ((name, 0, 2, A, other, "LEFT"), PUSH),
        "BLMOVE": ((name, A, other, "LEFT", "LEFT", 0), PUSH),
        "BZPOPMIN": ((name, A, other, 0), ZADD),
        "XREADGROUP": ((*GROUP, A, other, ">", ">"), XADD),
    }[name]

    def run(seed):
        world = calm_world(seed, replace(CALM, workers=2))
        if push is XADD:
            together(world, *[("XGROUP", "CREATE", key, "g", 0, "MKSTREAM") for key in (A, other)])
        gone = Connection(world, 5).send(wait)
        rest(world)
        second = Connection(world, 6, worker=1).send(wait)
        rest(world)
        getattr(gone.session, how)()
        world.workers[0].stop(world.clock.now_us + 10_000)
        world.workers[0].wake()
        Connection(world, 9, worker=seed // 2 % 2).send(push)
        live(world, [])
        assert (gone.replies, b"job" in second.replies) == (b"", True)

    each_seed(4, run)
