"""Unmodified PyPI libraries that rely on pub/sub or invalidation messages, on three shards.

They are redis-py's client-side cache, python-socketio's Redis manager, and the channel layers of
Django Channels.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import time
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import aiohttp.web
import pytest
import redis
import socketio
from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from redis.cache import CacheConfig

from tests.support.patience import until
from tests.support.servers import Configuration, Server, ServerPool
from tests.support.slots import SLOTS, slot

SHARDS = 3
DEADLINE_SECONDS = 20.0
# The programs leave some connections to the garbage collector.
pytestmark = [pytest.mark.extended, pytest.mark.filterwarnings("ignore::ResourceWarning")]


@pytest.fixture
def server(server_pool: ServerPool) -> Iterator[Server]:
    yield server_pool.get(Configuration(shards=SHARDS, workers=2))
    gc.collect()


def keys_everywhere() -> list[str]:
    """Return two keys for each shard."""
    named = [f"key{number}" for number in range(100)]
    return [
        key
        for shard in range(SHARDS)
        for key in [key for key in named if slot(key.encode()) * SHARDS // SLOTS == shard][:2]
    ]


def test_redis_py_keeps_what_it_has_read_until_it_changes(server: Server) -> None:
    keys = keys_everywhere()
    with (
        redis.Redis(port=server.port) as writer,
        redis.Redis(
            port=server.port, protocol=3, cache_config=CacheConfig(), decode_responses=True
        ) as reader,
    ):

        def reads() -> int:
            return int(writer.info("commandstats")["cmdstat_get"]["calls"])

        def await_cached(key: str, value: str | None) -> None:
            until(lambda: reader.get(key) == value, DEADLINE_SECONDS, ignoring=())

        writer.mset(dict.fromkeys(keys, "old"))
        assert [reader.get(key) for key in keys] == ["old"] * len(keys)
        before = reads()
        assert [reader.get(key) for key in keys * 3] == ["old"] * len(keys) * 3
        assert reads() == before
        for key in keys:
            writer.set(key, "new")
            await_cached(key, "new")
        assert reader.mget(keys) == ["new"] * len(keys)
        writer.eval("for _, key in ipairs(KEYS) do redis.call('APPEND', key, 'er') end", 6, *keys)
        for key in keys:
            await_cached(key, "newer")
        writer.flushall()
        for key in keys:
            await_cached(key, None)


@contextlib.asynccontextmanager
async def socket_server(url: str) -> AsyncIterator[tuple[socketio.AsyncServer, str]]:
    """Run a Socket.IO server that uses the Redis at `url`, and yield it with its HTTP address."""
    one = socketio.AsyncServer(async_mode="aiohttp", client_manager=socketio.AsyncRedisManager(url))
    application = aiohttp.web.Application()
    one.attach(application)
    runner = aiohttp.web.AppRunner(application)
    await runner.setup()
    await aiohttp.web.TCPSite(runner, "127.0.0.1", 0).start()
    host, port = runner.addresses[0]
    try:
        yield one, f"http://{host}:{port}"
    finally:
        await runner.cleanup()


def hearers(client: redis.Redis) -> list[int]:
    """Return the subscriber counts of all active channels, in ascending order."""
    names = client.pubsub_channels()
    return sorted(count for _, count in client.pubsub_numsub(*names)) if names else []


async def come_true(holds: Callable[[], Any]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not holds():
        assert time.monotonic() < deadline
        await asyncio.sleep(0.005)


def test_socketio_servers_reach_each_others_clients(server: Server) -> None:
    url = f"redis://127.0.0.1:{server.port}/0"

    async def run() -> None:
        heard: list[list[Any]] = [[], []]
        clients = [socketio.AsyncClient(), socketio.AsyncClient()]
        async with socket_server(url) as (left, left_url), socket_server(url) as (right, right_url):
            for client, found, address in zip(clients, heard, (left_url, right_url), strict=True):
                client.on("news", found.append)
                client.on("ask", lambda question: question * 2)
                await client.connect(address)
            with redis.Redis(port=server.port) as one:
                await come_true(lambda: one.pubsub_numsub("socketio") == [(b"socketio", 2)])
            ids = [client.get_sid() for client in clients]
            await left.emit("news", "to all")
            await right.emit("news", "to one", to=ids[0])
            await left.enter_room(ids[1], "room")
            outside = socketio.AsyncRedisManager(url, write_only=True)
            await come_true(lambda: "room" in right.rooms(ids[1]))
            await outside.emit("news", "to a room", room="room")
            await come_true(lambda: sum(map(len, heard)) == 4)
            assert sorted(heard[0]) == ["to all", "to one"]
            assert sorted(heard[1]) == ["to a room", "to all"]
            answers: list[Any] = []
            await left.emit("ask", 21, to=ids[1], callback=answers.append)
            await come_true(lambda: answers == [42])
            await left.disconnect(ids[1])
            await come_true(lambda: not clients[1].connected)
            await clients[0].disconnect()

    asyncio.run(run())


@pytest.mark.parametrize("layer", [RedisChannelLayer, RedisPubSubChannelLayer])
def test_channels_of_django_reach_all_members_of_a_group(server: Server, layer: Any) -> None:
    async def run() -> None:
        layers = [layer(hosts=[f"redis://127.0.0.1:{server.port}/0"]) for _ in range(2)]
        channels = [await one.new_channel() for one in layers for _ in range(3)]
        owners = [one for one in layers for _ in range(3)]
        for one, channel in zip(owners, channels, strict=True):
            await one.group_add("everybody", channel)
        if layer is RedisPubSubChannelLayer:  # this layer does not wait for SUBSCRIBE replies
            with redis.Redis(port=server.port) as client:
                await come_true(lambda: hearers(client) == [*[1] * len(channels), len(layers)])
        for number in range(20):
            await layers[number % 2].group_send("everybody", {"type": "news", "number": number})
        for one, channel in zip(owners, channels, strict=True):
            found = [
                (await asyncio.wait_for(one.receive(channel), DEADLINE_SECONDS))["number"]
                for _ in range(20)
            ]
            assert sorted(found) == list(range(20))
        await layers[0].group_discard("everybody", channels[0])
        await layers[1].group_send("everybody", {"type": "news", "number": 20})
        await layers[1].send(channels[0], {"type": "news", "number": 21})
        for one, channel in zip(owners, channels, strict=True):
            message = await asyncio.wait_for(one.receive(channel), DEADLINE_SECONDS)
            assert message["number"] == (21 if channel == channels[0] else 20)
        for one in layers:
            await one.flush()
            if layer is RedisChannelLayer:
                await one.close_pools()

    asyncio.run(run())
