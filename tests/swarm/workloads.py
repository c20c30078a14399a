"""What the clients do. To add a workload, decorate a function that makes one request."""

from __future__ import annotations

from collections.abc import Callable

from tests.differential.grammar import Draw
from tests.support.json_calls import random_call
from tests.support.workload import next_commands
from tests.swarm.clients import Client, Workload

Request = Callable[[Client], None]
WORKLOADS: dict[str, Workload] = {}
PUSH_TO_ALL = "for _, key in ipairs(KEYS) do redis.call('RPUSH', key, ARGV[1]) end "
AFFECT_OTHER_CLIENTS = {b"FLUSHALL", b"FLUSHDB", b"SWAPDB", b"RANDOMKEY"}


def workload(
    clients: int = 1, pause_seconds: float = 0.05, *, surges: bool = True
) -> Callable[[Request], Request]:
    def register(request: Request) -> Request:
        WORKLOADS[request.__name__] = Workload(request, clients, pause_seconds, surges)
        return request

    return register


def some_keys(client: Client, name: str, count: int) -> list[str]:
    keys = client.group.related_keys(f"{name}{client.random.randrange(3)}", 5)
    return client.random.sample(keys, count)


@workload(clients=2)
def writes(client: Client) -> None:
    key = f"list:{client.random.randrange(30)}"
    write = client.group.ledger.begin((key,))
    client.write(write, ("RPUSH", key, write.token))


@workload()
def transactions(client: Client) -> None:
    keys = some_keys(client, "multi", 3)
    write = client.group.ledger.begin(*zip(keys))
    client.write(write, ("MULTI",), *(("RPUSH", key, write.token) for key in keys), ("EXEC",))


@workload(pause_seconds=0.08)
def scripts(client: Client) -> None:
    """An undeclared key or a keyspace command makes the server roll back the writes and rerun."""
    *declared, other = some_keys(client, "script", 3)
    ending, keys = client.random.choice(
        [
            ("return 1", declared),
            ("return redis.call('RPUSH', ARGV[2], ARGV[1])", [*declared, other]),
            ("return redis.call('DBSIZE')", declared),
        ]
    )
    write = client.group.ledger.begin(*zip(keys))
    client.write(write, ("EVAL", PUSH_TO_ALL + ending, 2, *declared, write.token, other))


@workload(clients=2, pause_seconds=0.08)
def queue(client: Client) -> None:
    pending, done = place = tuple(client.group.related_keys("queue", 2))
    if client.random.random() < 0.5:
        client.call(("BLMOVE", pending, done, "LEFT", "RIGHT", "0.1"))
    else:
        write = client.group.ledger.begin(place)
        client.write(write, ("RPUSH", pending, write.token))


@workload(pause_seconds=0.04)
def short_ttls(client: Client) -> None:
    """Keys expire all the time. One that is created again afterwards has to stay."""
    random = client.random
    key, ttl_ms = f"ttl:{random.randrange(300)}", random.choice([20, random.randrange(1, 6000)])
    names = (f"lease:{number}" for number in random.sample(range(3000), 8))
    leases = [("SET", name, 1, "PX", random.randrange(1, 10_000)) for name in names]
    if client.call(*leases, ("EXISTS", key))[-1] != b":0\r\n":
        return
    if random.random() < 0.8:
        client.call(("MULTI",), ("RPUSH", key, "doomed"), ("PEXPIRE", key, ttl_ms), ("EXEC",))
    else:
        write = client.group.ledger.begin((key,))
        client.write(write, ("RPUSH", key, write.token))


@workload(pause_seconds=0.1, surges=False)
def cache(client: Client) -> None:
    """The only large values. They have a TTL, so that they can be evicted."""
    value = client.random.randbytes(client.random.choice([50, 5000, 50_000])).hex()
    client.call(("SET", f"cache:{client.random.randrange(60)}", value, "EX", 600))


@workload(clients=8, pause_seconds=0.8)
def multi_key_reads(client: Client) -> None:
    keys = client.group.related_keys("set", 3)
    if client.random.random() < 0.02:
        client.call(*(("SADD", key, *client.random.sample(range(9), 3)) for key in keys))
    read = client.random.choice(["SINTER", "SUNION", "SDIFF"])
    client.call(*[(read, *keys)] * 20)


@workload(pause_seconds=0.15)
def random_commands(client: Client) -> None:
    """All data types. Only the digests check the results."""
    commands = next_commands(Draw(client.random.random()))
    if not AFFECT_OTHER_CLIENTS & {word.upper() for command in commands for word in command}:
        client.send(*commands)
    first, second = some_keys(client, "json", 2)
    both = "JSON.MSET", first, "$", '{"a":[1,2],"b":{"c":"x"}}', second, "$", "[{},0.5]"
    calls = [random_call(client.random, client.random.choice((first, second))) for _ in range(4)]
    client.send(*calls, both if client.random.random() < 0.3 else ("JSON.MGET", first, second, "$"))


@workload(pause_seconds=1.0, surges=False)
def maintenance(client: Client) -> None:
    """Background jobs for the faults to interrupt. The server may decline them."""
    first = client.random.randrange(14_000)
    move = "SHARDIS", "MOVE", client.random.randrange(3), f"{first}-{first + 2000}"
    client.send(client.random.choice([("BGSAVE",), ("BGREWRITEAOF",), move]))
