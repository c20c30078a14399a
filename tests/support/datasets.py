"""Fills a server with random data and reads it back, so that servers can be compared.

The data has every type that Redis 8, Valkey 9 and shardis share. It is read with ordinary commands,
because DEBUG DIGEST differs between the servers and leaves out expiry times and consumer groups.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import Any

from tests.support.resp_client import Node, RespClient, parse
from tests.support.servers import Server

Command = tuple[bytes | str | int, ...]

DATABASES = (0, 5)
SIZES = (1, 4, 30, 600)  # on both sides of the limits of the compact encodings
DAY = 86400
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return %d end)"
STREAM_FACTS = (b"length", b"last-generated-id", b"entries-added")


def fill(server: Server, release: str, seed: int) -> None:
    """Write random keys of the core types. Different seeds write different keys.

    `release` is the server's release, such as "redis8". Commands specific to it are used too.
    """
    draw = Random(seed)
    commands: list[Command] = [("FUNCTION", "LOAD", "REPLACE", LIBRARY % seed)]
    for size in SIZES:
        for write in (_strings, _list, _set, _zset, _hash, _expiring_hash, _stream):
            key = b"%d:%b" % (seed, draw.randbytes(6))
            commands += [("SELECT", draw.choice(DATABASES)), *write(draw, key, size, release)]
            if draw.random() < 0.5:
                commands.append(("EXPIRE", key, _ttl(draw)))
    with server.client(60) as client:
        for command, reply in zip(commands, client.pipeline(commands), strict=True):
            assert not reply.startswith(b"-"), (command, reply)


def _ttl(draw: Random) -> int:
    return draw.randrange(DAY, 1000 * DAY)


def _words(draw: Random, count: int) -> list[bytes]:
    """Return `count` distinct byte strings, each a random integer followed by a suffix.

    All share one randomly chosen suffix: nothing, 3 random bytes, or 100 compressible bytes.
    """
    numbers = draw.sample(range(-(2**40), 2**40), count)
    suffix = draw.choice([b"", draw.randbytes(3), b"ab" * 50])
    return [b"%d%b" % (number, suffix) for number in numbers]


def _strings(draw: Random, key: bytes, size: int, release: str) -> Iterator[Command]:
    old, new = _words(draw, 2)
    yield "MSETEX", 3, key, old, key + b"2", new, key + b"3", new, "NX", "EX", _ttl(draw)
    yield "SET", key, new * size, "IFEQ", old
    yield "PFADD", key + b"hll", *_words(draw, size)
    if release == "redis8":
        yield "DELEX", key + b"3", "IFNE", old
        yield "INCREX", key + b"n", "BYINT", size, "EX", _ttl(draw)
        yield "BITOP", draw.choice(["DIFF", "DIFF1", "ANDOR", "ONE"]), key + b"op", key, key + b"2"
    else:
        yield "DELIFEQ", key + b"3", new


def _list(draw: Random, key: bytes, size: int, release: str) -> Iterator[Command]:
    yield "RPUSH", key, *_words(draw, size + 1)
    yield "LMOVE", key, key + b"2", "LEFT", "RIGHT"


def _set(draw: Random, key: bytes, size: int, release: str) -> Iterator[Command]:
    yield "SADD", key, *_words(draw, size + 2)
    yield "SPOP", key, 2


def _zset(draw: Random, key: bytes, size: int, release: str) -> Iterator[Command]:
    scored = [(repr(draw.uniform(-1e9, 1e9)), member) for member in _words(draw, size)]
    yield "ZADD", key, *(word for pair in scored for word in pair)
    yield "GEOADD", key + b"2", draw.randrange(180), draw.randrange(80), scored[0][1]
    aggregate = "COUNT" if release == "redis8" else "MAX"
    for name in (b"ZUNIONSTORE", b"ZINTERSTORE"):
        yield name, key + name, 2, key, key + b"2", "WEIGHTS", 2, 3, "AGGREGATE", aggregate


def _hash(draw: Random, key: bytes, size: int, release: str) -> Iterator[Command]:
    yield "HSET", key, *_words(draw, 2 * size)
    yield "HINCRBYFLOAT", key, "float", "1.5"


def _expiring_hash(draw: Random, key: bytes, size: int, release: str) -> Iterator[Command]:
    pairs = _words(draw, 2 * size + 2)
    yield "HSET", key, *pairs
    for field in draw.sample(pairs[::2], min(size, 10)):
        yield "HEXPIRE", key, _ttl(draw), "LT", "FIELDS", 1, field
    yield "HSETEX", key, "FNX", "EX", _ttl(draw), "FIELDS", 3, "a", 1, "b", 2, "c", 3
    yield "HINCRBY", key, "a", 1
    yield "HINCRBYFLOAT", key, "a", "0.5"
    yield "HGETEX", key, "PERSIST", "FIELDS", 1, "b"
    yield "HGETEX", key, "EX", _ttl(draw), "FIELDS", 1, pairs[0]
    yield "HGETDEL", key, "FIELDS", 1, "c"


def _stream(draw: Random, key: bytes, size: int, release: str) -> Iterator[Command]:
    for number, word in enumerate(_words(draw, size // 4 + 8), 1):
        yield "XADD", key, f"{number}-0", draw.choice("ab"), word
    yield "XDEL", key, "7-0"
    for group in ("g", "h"):
        yield "XGROUP", "CREATE", key, group, 0
        for consumer in ("c", "d"):
            yield "XREADGROUP", "GROUP", group, consumer, "COUNT", 3, "STREAMS", key, ">"
        yield "XACK", key, group, "1-0"
    if release == "redis8":
        yield "XCFGSET", key, "IDMP-DURATION", DAY
        yield "XADD", key, "IDMP", "producer", "one", "*", "a", 1
        yield "XADD", key, "ACKED", "IDMPAUTO", "producer", "MINID", 3, "*", "a", 2
        yield "XDELEX", key, "DELREF", "IDS", 1, "2-0"
        yield "XACKDEL", key, "g", "ACKED", "IDS", 1, "3-0"
        yield "XNACK", key, "g", draw.choice(["SILENT", "FAIL", "FATAL"]), "IDS", 2, "6-0", "4-0"
        yield "XNACK", key, "h", "FAIL", "IDS", 1, "8-0", "RETRYCOUNT", 7, "FORCE"


def ask(client: RespClient, *command: bytes | str | int) -> Any:
    """Run a command, assert that it succeeds, and return its reply as bytes and nested lists."""
    reply = client.call(*command)
    assert not reply.startswith(b"-"), (command, reply)
    return _plain(parse(reply))


def _plain(node: Node) -> Any:
    return [_plain(one) for one in node.value] if isinstance(node.value, list) else node.value


def _pairs(words: list[Any]) -> dict[bytes, Any]:
    return dict(zip(words[::2], words[1::2], strict=True))


def contents(server: Server) -> dict[Any, Any]:
    """Return each key's value and expiry times by (database, key), plus the function libraries."""
    with server.client(60) as client:
        libraries = ask(client, "FUNCTION", "LIST", "WITHCODE")
        found: dict[Any, Any] = {"functions": {_pairs(one)[b"library_code"] for one in libraries}}
        for database in DATABASES:
            ask(client, "SELECT", database)
            for key in ask(client, "KEYS", "*"):
                found[database, key] = value_of(client, key), ask(client, "PEXPIRETIME", key)
    return found


def value_of(client: RespClient, key: bytes) -> Any:
    match ask(client, "TYPE", key):
        case b"list":
            return ask(client, "LRANGE", key, 0, -1)
        case b"set":
            return set(ask(client, "SMEMBERS", key))
        case b"zset":
            scores = _pairs(ask(client, "ZRANGE", key, 0, -1, "WITHSCORES"))
            return [(member, float(score)) for member, score in scores.items()]
        case b"hash":
            fields = _pairs(ask(client, "HGETALL", key))
            return fields, ask(client, "HPEXPIRETIME", key, "FIELDS", len(fields), *sorted(fields))
        case b"stream":
            stream = _pairs(ask(client, "XINFO", "STREAM", key, "FULL", "COUNT", 0))
            groups = [
                [group[name] for name in (b"name", b"last-delivered-id", b"pending")]
                for group in map(_pairs, stream[b"groups"])
            ]
            return [stream[name] for name in (*STREAM_FACTS, b"entries")], groups
    return ask(client, "GET", key)
