"""The client workloads of the swarm test, which mixes random features and faults under load.

To add one, write a function that makes one request, and decorate it with `@workload()`.
"""

from __future__ import annotations

from collections.abc import Callable

from tests.differential.grammar import Draw
from tests.sentinel.fleet import plain
from tests.support.json_calls import random_call
from tests.support.resp_client import parse
from tests.support.workload import next_commands
from tests.swarm import indexes
from tests.swarm.clients import Client, Workload
from tests.swarm.values import DOCUMENT, FILTER, document_edits, filter_items, new_document

Request = Callable[[Client], None]
WORKLOADS: dict[str, Workload] = {}
EDIT_ALL = """
if redis.call('EXISTS', unpack(KEYS)) < #KEYS then return {err = "ERR a key doesn't exist"} end
for _, key in ipairs(KEYS) do redis.call('JSON.ARRAPPEND', key, '$.log', cjson.encode(ARGV[2])) end
"""
ADD_TO_ALL = """
local added = {}
for i, key in ipairs(KEYS) do
    added[i] = redis.call(
        'BF.INSERT', key, 'CAPACITY', ARGV[i + 1], 'ERROR', '1e-6', 'ITEMS', unpack(ARGV, 4))
end
"""
RERUNS = ("", "redis.call('EXISTS', ARGV[1]) ", "redis.call('DBSIZE') ")
"""Script endings. An undeclared key or a keyspace command forces a rollback and a second run."""
AFFECT_OTHER_CLIENTS = {b"FLUSHALL", b"FLUSHDB", b"SWAPDB", b"RANDOMKEY"}


def workload(
    clients: int = 1, pause_seconds: float = 0.05, *, surges: bool = True, backs_off: bool = False
) -> Callable[[Request], Request]:
    def register(request: Request) -> Request:
        WORKLOADS[request.__name__] = Workload(request, clients, pause_seconds, surges, backs_off)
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


@workload(clients=2, pause_seconds=0.15)
def transactions(client: Client) -> None:
    client.exchange("bundle", "bundle", "two phases", "one shard", "read")


@workload(pause_seconds=0.15)
def scripts(client: Client) -> None:
    client.exchange(*["batch", "batch", "pipelined calls"] * 3, "plan")


@workload(clients=2, pause_seconds=0.15)
def queue(client: Client) -> None:
    client.exchange("blocking", "bundle")


@workload(pause_seconds=0.01)
def subscribers(client: Client) -> None:
    client.listen()


@workload(pause_seconds=0.04)
def short_ttls(client: Client) -> None:
    """Write keys with short TTLs, and recreate some without a TTL once they have expired.

    The recreated keys must survive.
    """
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
    """Write strings of up to 100 KB. They have a TTL, so that they can be evicted."""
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
    """Send random commands for all data types, without checking the replies.

    The only check comes later, when the replicas' digests are compared with the primary's.
    """
    commands = next_commands(Draw(client.random.random()))
    if not AFFECT_OTHER_CLIENTS & {word.upper() for command in commands for word in command}:
        client.send(*commands)
    first, second = some_keys(client, "json", 2)
    both = "JSON.MSET", first, "$", '{"a":[1,2],"b":{"c":"x"}}', second, "$", "[{},0.5]"
    calls = [random_call(client.random, client.random.choice((first, second))) for _ in range(4)]
    client.send(*calls, both if client.random.random() < 0.3 else ("JSON.MGET", first, second, "$"))


@workload(pause_seconds=0.06)
def json_writes(client: Client) -> None:
    """Write unique tokens, which the checks later look for, into JSON documents.

    The documents come in sets of four, and a multi-key write stays within one set. The first
    document of each set is large.
    """
    random, ledger = client.random, client.group.ledger
    related = client.group.related_keys(f"{DOCUMENT}{random.randrange(2)}", 4)
    *keys, other = random.sample(related, 3)
    for key, exists in zip(keys, client.call(*(("EXISTS", key) for key in keys)), strict=True):
        if exists == b":0\r\n":
            client.call(("JSON.SET", key, "$", new_document(is_large=key == related[0]), "NX"))
    kind = random.random()
    if kind < 0.05:
        key = f"{DOCUMENT}new:{random.getrandbits(64)}"
        write = ledger.begin((key,))
        text = new_document(write.token, is_large=random.random() < 0.02)
        client.write(write, ("JSON.SET", key, "$", text))
    elif kind < 0.45:
        write = ledger.begin((keys[0],))
        client.write(write, random.choice(document_edits(keys[0], write.token)))
    elif kind < 0.7:
        write = ledger.begin(*zip(keys))
        triplets = (word for key in keys for word in (key, f"$.members.{write.token}", 1))
        client.write(write, ("JSON.MSET", *triplets))
    else:
        write = ledger.begin(*zip(keys))
        script = EDIT_ALL + random.choice(RERUNS)
        client.write(write, ("EVAL", script, 2, *keys, other, write.token))


@workload(pause_seconds=0.08)
def bloom_additions(client: Client) -> None:
    """Add unique items to one or two Bloom filters, so that a lost write can be detected."""
    random = client.random
    related = client.group.related_keys(f"{FILTER}{random.randrange(2)}", 4)
    *keys, other = random.sample(related, 3)
    kind = random.choice(["command", "transaction", "script"])
    keys = keys[:1] if kind == "command" else keys
    write = client.group.ledger.begin(*zip(keys))
    items = filter_items(write.token)
    # One of the four filters is large. The others start small, so they keep adding sub-filters.
    capacities = [30_000 if key == related[0] else 20 for key in keys]
    inserts = [
        ("BF.INSERT", key, "CAPACITY", capacity, "ERROR", "1e-6", "ITEMS")
        for key, capacity in zip(keys, capacities, strict=True)
    ]
    if kind == "command":
        reply = client.write(write, (*inserts[0], *items))
    elif kind == "transaction":
        firsts = [(*insert, items[0]) for insert in inserts]
        others = [("BF.ADD", key, item) for key in keys for item in items[1:]]
        reply = client.write(write, ("MULTI",), *firsts, *others, ("EXEC",))
    else:
        script = ADD_TO_ALL + random.choice(RERUNS) + "return added"
        reply = client.write(write, ("EVAL", script, 2, *keys, other, *capacities, *items))
    # Adding twice sets no new bits, so only the reply shows an incomplete rollback.
    assert b":0\r\n" * len(items) not in reply, f"{write} was there already: {reply}"


@workload(pause_seconds=0.08)
def searches(client: Client) -> None:
    """Change, expire and delete indexed keys, and check that a search sees the changes.

    The search is pipelined right after the writes that it must see.
    """
    random = client.random
    if random.random() < 0.08:
        _change_definition(client)
        return
    index, prefix = random.choice(list(indexes.PREFIXES.items()))
    first, second, other = some_keys(client, f"{prefix}indexed", 3)
    tag = f"s{random.getrandbits(64)}"
    stores = [indexes.store_item(random, key, tag) for key in (first, second)]
    commands, expected = random.choice(
        [
            (stores[:1], [first]),
            ([("MULTI",), *stores, ("EXEC",)], [first, second]),
            ([("MULTI",), stores[0], ("RENAME", first, other), ("EXEC",)], [other]),
            ([stores[0], ("COPY", first, other, "REPLACE")], [first, other]),
            ([*stores, ("DEL", first, other)], [second]),
        ]
    )
    doomed = f"{prefix}ttl:{random.randrange(40)}"
    expiry = "PEXPIRE", doomed, random.choice([20, random.randrange(1, 6000), 600_000])
    client.call(indexes.store_item(random, doomed, "doomed"), expiry)
    *_, reply = client.call(*commands, indexes.search(index, f"@log:{{{tag}}}"))
    if sorted(plain(parse(reply))[1:]) != sorted(expected):
        assert client.was_disrupted, f"{reply} after {commands}"
    if client.was_disrupted:
        client.close()  # so that the next query has no excuse


def _change_definition(client: Client) -> None:
    ledger = client.group.ledger
    if client.random.random() < 0.5:
        write = ledger.begin((indexes.DEFINITIONS,))
        index, field = client.random.choice(list(indexes.PREFIXES)), write.token
        client.write(write, ("FT.ALTER", index, "SCHEMA", "ADD", f"$.{field}", "AS", field, "TAG"))
    else:
        write = ledger.begin((indexes.VERSIONS,))
        record = "RPUSH", indexes.VERSIONS, write.token
        client.write(write, ("MULTI",), *indexes.replacement(write.token), record, ("EXEC",))


@workload(pause_seconds=1.0, surges=False)
def maintenance(client: Client) -> None:
    """Start a save, AOF rewrite or slot migration, so that faults have a job to interrupt.

    The server may refuse the command.
    """
    first = client.random.randrange(14_000)
    move = "SHARDIS", "MOVE", client.random.randrange(3), f"{first}-{first + 2000}"
    command = client.random.choice([("BGSAVE",), ("BGREWRITEAOF",), move])
    if command != move or client.group.primary.settings["shards"] != "auto":  # a move ends auto
        client.send(command)


@workload(clients=8, pause_seconds=0.4)
def multi_key_writes(client: Client) -> None:
    """Keep cross-shard MSETs in flight, and check that MGET never sees half of one."""
    random = client.random
    keys = client.group.related_keys(f"pair{random.randrange(20)}", 3)
    if random.random() < 0.8:
        value = random.randbytes(random.choice([4, 4, 300])).hex()
        client.call(("MSET", *(word for key in keys for word in (key, value))))
    else:
        found = plain(parse(client.call(("MGET", *keys))[0]))
        assert len(set(found)) == 1, f"torn MSET: {keys} are {found}"


@workload(clients=8, pause_seconds=2.0, backs_off=True)
def slow_reads(client: Client) -> None:
    """Send slow LCS commands, so that many messages from the workers queue up at one shard."""
    # A 9 kB command makes the worker send this pipeline at once, in a message of its own.
    padding = "LPOS", "{slow}padding", "x" * 9000
    client.call(("SET", "slow", "ab" * 1200, "NX"), ("LCS", "slow", "slow", "LEN"), padding)
