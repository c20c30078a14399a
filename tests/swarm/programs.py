"""Workloads that rely on all shards sharing one clock and one math.random, as in Redis."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import redis
from limits.strategies import STRATEGIES
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support import contenders
from tests.swarm.clients import Client, RefusedError
from tests.swarm.nodes import PROGRESS_SECONDS
from tests.swarm.workloads import RERUNS, some_keys, workload

LEASES = contenders.Leases(seconds=2.0)
NEW_ID = """
local now = redis.call('TIME')
local time = now[1] .. string.format('%06d', now[2])
local earlier = redis.call('SET', KEYS[1], time, 'GET', 'EX', 600) or ''
"""
RETURN_ID = "return earlier .. ' ' .. time .. ' ' .. math.random(2^30) .. ':' .. math.random(2^30)"
tokens: set[bytes] = set()


@contextlib.contextmanager
def library_client(client: Client) -> Iterator[redis.Redis]:
    """Yield a redis-py connection to the primary.

    An error reply in the `with` block is raised as RefusedError, which marks an expected failure.
    So is a disconnect or a failed assertion, if a fault or failover overlapped the block.
    """
    group = client.group
    disruptions = group.disruptions
    options = {"socket_timeout": PROGRESS_SECONDS, "retry": Retry(NoBackoff(), 0)}
    try:
        with redis.Redis("127.0.0.1", group.primary.port, **options) as connection:
            yield connection
    except (redis.ResponseError, redis.BusyLoadingError) as error:
        raise RefusedError from error  # the other workloads check which refusals are legitimate
    except (AssertionError, redis.ConnectionError) as error:
        if disruptions % 2 or disruptions != group.disruptions:
            raise RefusedError from error
        raise


def was_evicted(connection: redis.Redis) -> bool:
    return connection.info("stats")["evicted_keys"] > 0


@workload(clients=2, pause_seconds=0.4, surges=False)
def rate_limits(client: Client) -> None:
    strategy = client.random.choice(sorted(STRATEGIES))
    user = f"{client.random.getrandbits(64)}"
    with library_client(client) as connection:
        count = contenders.admitted(strategy, connection, user, contenders.LIMIT + 3)
        assert count == contenders.LIMIT or was_evicted(connection), f"{strategy} admitted {count}"


@workload(clients=3, pause_seconds=0.1, surges=False)
def locks(client: Client) -> None:
    group = client.group
    with library_client(client) as connection:
        try:
            LEASES.hold(connection, f"lock:{id(group)}:{group.disruptions}")
        except AssertionError:
            if not was_evicted(connection):
                raise


@workload(clients=2, pause_seconds=0.1)
def unique_ids(client: Client) -> None:
    *keys, other = some_keys(client, "id", 3)
    script = NEW_ID + client.random.choice(RERUNS) + RETURN_ID
    for reply in client.call(*[("EVAL", script, 2, *keys, other)] * 8):
        earlier, time, token = reply.split(b"\r\n")[1].split(b" ")
        assert earlier < time, f"TIME went from {earlier} to {time} on {keys[0]}"
        assert token not in tokens, f"math.random has repeated {token}"
        tokens.add(token)


@workload(pause_seconds=1.5, backs_off=True)
def slow_scripts(client: Client) -> None:
    """Stall a shard with a slow script and then send a cross-shard MGET, to test key expiry."""
    keys = some_keys(client, "id", 3)
    # The MGET checks expiry against one fixed time on all shards. Commands queued ahead of it on
    # the stalled shard then use that time too, rather than the current time.
    client.call(("EVAL", contenders.SPIN, 1, keys[0], 100), ("MGET", *keys))
