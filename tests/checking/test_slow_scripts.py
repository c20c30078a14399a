"""A request's messages are heard before anything that follows its reply, beside slow scripts."""

from random import Random

import pytest

from tests.checking.clients import COMMIT_PATHS, SUBSCRIBERS, Clients
from tests.support.patience import until

pytestmark = pytest.mark.long

SCRIPTS = 6
ONE_SHARD = "one shard's messages"


@pytest.mark.parametrize(
    ("paths", "events"),
    [(["messages"], ""), (COMMIT_PATHS[:-1], "E$")],
    ids=["bundles", "every path, with events"],
)
def test_messages_keep_their_order_beside_slow_scripts(own_server, paths, events):
    server, random = own_server(extra=("--appendonly", "yes", "--auto-unite", "no")), Random(0)
    with server.client() as client:
        assert client.call("CONFIG", "SET", "notify-keyspace-events", events) == b"+OK\r\n"

    def connect(turn):
        return server.client()

    with Clients(connect, writers=12, pause=0, depth=1) as clients, connect(0) as slow:
        workload = clients.workload
        clients.paths, clients.has_witnesses = [*paths, *[ONE_SHARD] * len(paths)], False
        for _ in range(SCRIPTS):
            clients.await_writes(5)
            assert workload.exchange(
                lambda *sent: slow.pipeline(sent), random, ["slow script"], 0, 1
            )
        clients.await_writes(5)
        clients.drain()
        workload.check(workload.read(slow))
        expected = SUBSCRIBERS * workload.served[ONE_SHARD]
        until(lambda: workload.observed["a subscriber"] >= expected)
    workload.check_order()


def test_messages_keep_their_order_among_a_subscribers_own_replies(own_server):
    server = own_server(shards=4, extra=("--auto-unite", "no"))
    with Clients(lambda _: server.client(), writers=2, pause=0, depth=1) as clients:
        workload = clients.workload
        clients.paths, clients.has_witnesses = [ONE_SHARD], False
        until(lambda: workload.observed["a subscriber"] >= SUBSCRIBERS * 2000, 60)
    workload.check_order()
