"""The queries between the servers of a Sentinel group survive slow DNS lookups and old sentinels.

A query waits for the first lookup of a name, even beyond the query timeout. Later queries use the
cached address.
"""

import asyncio
from unittest.mock import AsyncMock

import pytest

from protocol.version import TOO_OLD
from router.common import resolver
from router.control.group.membership import queries
from router.control.health import readiness

CONFIG = dict.fromkeys(("masteruser", "masterauth", "tls-replication", "bind-source-addr"), "")


def test_a_lookup_may_outlast_the_query_timeout_and_only_the_first_is_waited_for(monkeypatch):
    async def scenario():
        answers, asked = asyncio.Queue(), asyncio.Queue()

        async def look_up(host):
            asked.put_nowait(host)
            return await answers.get()

        async def exchange(address, commands):
            return [f"run_id:{address[0]}"]

        names = resolver.Resolver(look_up)
        await names.start()
        client = queries.Queries(CONFIG, lambda: "192.0.2.1", names.known)
        monkeypatch.setattr(client, "_exchange", exchange)
        first = asyncio.create_task(client.info(("a.example", 1)))
        await asked.get()
        answers.put_nowait("192.0.2.1")
        assert await first == {"run_id": "192.0.2.1"}
        async with asyncio.timeout(0):  # the second lookup never ends
            assert await client.is_own(("a.example", 1))
        assert await asked.get() == "a.example"

    monkeypatch.setattr(queries, "TIMEOUT_SECONDS", 0)
    monkeypatch.setattr(resolver, "REFRESH_SECONDS", 0)
    monkeypatch.setattr(resolver, "REST_FACTOR", 0)
    asyncio.run(scenario())


@pytest.mark.parametrize("report", [[7, 3, ""], [7, 3, "", "", 1]])
def test_a_sentinel_that_is_too_old_is_reported_and_has_no_vote(report):
    replies = {"MYID": "id", "LEADER-EPOCH": report, "MASTER": [], "REPLICAS": []}
    client, sentinel = queries.Queries({"sentinel-group": "main"}, str, AsyncMock()), ("a", 1)
    client._ask = AsyncMock(side_effect=lambda _, *asked: [replies[one[0]] for one in asked])
    assert asyncio.run(client.votes(sentinel)) == queries.Votes("", fault=TOO_OLD)
    assert asyncio.run(readiness._ask(client, sentinel, 0)) == TOO_OLD
