"""A search must not expire documents that an earlier, still running search should see.

Each search sees the keys as of its own start. Searches share their locks, so a later one can
overtake an earlier one.
"""

import pytest

from tests.sim.sharers import calm_world, live
from tests.sim.test_batching import CALM, A, B, Connection, together
from tests.sim.test_delegation import run_for


@pytest.mark.parametrize(
    "expire", [("PEXPIRE", 2000), ("HPEXPIRE", 2000, "FIELDS", 1, "t")], ids=["key", "field"]
)
def test_a_later_search_does_not_expire_the_documents_of_an_earlier_one(expire):
    world = calm_world(1, CALM)
    together(world, ("FT.CREATE", "index", "SCHEMA", "t", "TEXT"))
    for key in A, B:
        together(world, ("HSET", key, "t", "shoe", "n", 1))
        together(world, (expire[0], key, *expire[1:]))
    search = "FT.SEARCH", "index", "shoe|boot|sock|hat", "NOCONTENT"  # takes two rounds
    earlier = Connection(world, 7).send(search)
    while not all(shard.executor.transactions for shard in world.shards):
        assert world.clock.step()
    world.workers[0].stop(world.clock.now_us + 4_000_000)
    run_for(world, 3_000_000)
    later = Connection(world, 8, 1).send(search)
    run_for(world, 500_000)
    assert later.replies == b"*1\r\n:0\r\n"
    live(world, [])
    assert earlier.replies.startswith(b"*3\r\n:2\r\n")
    assert together(world, search)[0].replies == later.replies
