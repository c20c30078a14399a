"""Builds one huge value of each type, and takes it through every way of storing or copying it."""

from __future__ import annotations

import itertools
import json
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from tests.production.dataset import Texts
from tests.production.meters import PeakMemory
from tests.production.servers import PATIENCE_SECONDS, Production, assert_same_data, ctl, production
from tests.production.writers import Repeater
from tests.swarm.clients import Command
from tests.swarm.nodes import until

BATCH = 200
WRITE_SECONDS = 0.005
FAR_FUTURE = 1 << 32
text = Texts()


class Kind(NamedTuple):
    """The commands for one value, whose key is the kind's name."""

    change: Callable[[int], list[Command]]  # the nth write during the steps
    grow: Callable[[range], list[Command]] | None = None  # add the elements with these numbers
    create: Callable[[int], list[Command]] = lambda size: []


def flat(rows: Iterable[Sequence[object]]) -> list[object]:
    return [word for row in rows for word in row]


def member(number: int) -> str:
    return f"{number:0100}"


def deliver(count: int, consumer: int) -> list[Command]:
    read = "XREADGROUP", "GROUP", "g", consumer % 7, "COUNT", count, "STREAMS", "pending", ">"
    return [*[("XADD", "pending", "1-*", "f", text(300))] * count, read]


KINDS = {
    "string": Kind(
        lambda n: [("SETRANGE", "string", n * 997, n)],
        lambda new: [("APPEND", "string", text(500 * len(new)))],
    ),
    "hash": Kind(
        lambda n: [("HSET", "hash", n * 7, text(100))],
        lambda new: [("HSET", "hash", *flat((n, text(100)) for n in new))],
    ),
    "ttls": Kind(
        lambda n: [("HEXPIREAT", "ttls", FAR_FUTURE + n, "FIELDS", 1, n)],
        lambda new: [
            ("HSET", "ttls", *flat((n, text(200)) for n in new)),
            ("HEXPIREAT", "ttls", FAR_FUTURE, "FIELDS", len(new), *new),
        ],
    ),
    "set": Kind(
        lambda n: [("SREM", "set", member(n)), ("SADD", "set", member(-n))],
        lambda new: [("SADD", "set", *map(member, new))],
    ),
    "zset": Kind(
        lambda n: [("ZINCRBY", "zset", 99, member(n * 7))],
        lambda new: [("ZADD", "zset", *flat((n, member(n)) for n in new))],
    ),
    "list": Kind(
        lambda n: [("RPUSH", "list", text(200)), ("LPOP", "list")],
        lambda new: [("RPUSH", "list", *(text(200) for _ in new))],
    ),
    "stream": Kind(
        lambda n: [("XADD", "stream", "MINID", f"1-{n // 2}", "1-*", "f", text(1000))],
        lambda new: [("XADD", "stream", "1-*", "f", text(1000)) for _ in new],
    ),
    "pending": Kind(  # a million pending entries in 400 MB
        lambda n: [*deliver(1, n), ("XACK", "pending", "g", f"1-{n * 3}")],
        lambda new: deliver(len(new), new[0]),
        lambda size: [("XGROUP", "CREATE", "pending", "g", 0, "MKSTREAM")],
    ),
    "json": Kind(
        lambda n: [("JSON.SET", "json", "$[0]", n)],
        lambda new: [("JSON.ARRAPPEND", "json", "$", json.dumps([[member(n)[-8:]] for n in new]))],
        lambda size: [("JSON.SET", "json", "$", "[]")],
    ),
    "series": Kind(
        lambda n: [("TS.ADD", "series", FAR_FUTURE + n, n)],
        lambda new: [
            (
                "EVAL",
                "for n = ARGV[1], ARGV[2] do redis.call('TS.ADD', KEYS[1], n, n) end",
                1,
                "series",
                new[0],
                new[-1],
            )
        ],
        lambda size: [("TS.CREATE", "series", "ENCODING", "UNCOMPRESSED", "CHUNK_SIZE", 128)],
    ),
    "vectors": Kind(
        lambda n: [("VSETATTR", "vectors", n, json.dumps({"n": n}))],
        lambda new: [
            (
                "VADD",
                "vectors",
                "VALUES",
                2,
                n % 97 + 1,
                n % 89,
                n,
                "EF",
                4,
                "SETATTR",
                json.dumps({"a": text(2000).decode()}),
            )
            for n in new
        ],
    ),
    "suggestions": Kind(
        lambda n: [("FT.SUGADD", "suggestions", n * 7, 1, "INCR")],
        lambda new: [("FT.SUGADD", "suggestions", n, 1, "PAYLOAD", text(1000)) for n in new],
    ),
    "bloom": Kind(
        lambda n: [("BF.ADD", "bloom", n)],
        create=lambda size: [("BF.RESERVE", "bloom", "0.01", size * 5 // 7)],
    ),
    "cuckoo": Kind(
        lambda n: [("CF.ADD", "cuckoo", n)],
        create=lambda size: [("CF.RESERVE", "cuckoo", size * 3 // 4, "BUCKETSIZE", 3)],
    ),
    "cms": Kind(
        lambda n: [("CMS.INCRBY", "cms", n, 1)],
        create=lambda size: [("CMS.INITBYDIM", "cms", size // 16, 4)],
    ),
    "topk": Kind(
        lambda n: [("TOPK.ADD", "topk", n)],
        create=lambda size: [("TOPK.RESERVE", "topk", 10, size // 32, 4, "0.9")],
    ),
    "tdigest": Kind(  # the largest one has 96 MB
        lambda n: [("TDIGEST.ADD", "tdigest", n)],
        create=lambda size: [
            ("TDIGEST.CREATE", "tdigest", "COMPRESSION", min(size // 100, 1_000_000)),
            *[("TDIGEST.ADD", "tdigest", *range(1000))] * min(size // 20_000, 5000),
        ],
    ),
}
FILLER = Kind(lambda n: [], lambda new: [("MSET", *flat((n, text(2000)) for n in new))])


class Figures(NamedTuple):
    step: str
    seconds: float
    peaks: list[int]  # the memory of the primary and of the replica
    wait_seconds: float  # the longest for a GET of another key, on either


def used_memory(node: Production) -> int:
    return int(node.fields("memory")["used_memory"])


def build(node: Production, kind: Kind, size: int) -> None:
    start, batches = used_memory(node), itertools.count(0, BATCH)
    with node.client(PATIENCE_SECONDS) as client:

        def send(commands: list[Command]) -> None:
            assert not [reply for reply in client.pipeline(commands) if reply.startswith(b"-")]

        send(kind.create(size))
        while kind.grow and used_memory(node) - start < size:
            for first in itertools.islice(batches, 1 + (size >> 24)):
                send(kind.grow(range(first, first + BATCH)))


def sweep(primary: Production, replica: Production, names: Sequence[str]) -> Iterator[Figures]:
    """Run every step while the values `names` change, and check the copies that the steps make."""

    def changes(number: int) -> list[Command]:
        return [command for name in names for command in KINDS[name].change(number)]

    def read(_: int) -> list[Command]:
        return [("GET", "bystander")]

    def measure(step: Callable[[Production, Production], None]) -> Figures:
        began = time.monotonic()
        with (
            PeakMemory(primary) as memory,
            PeakMemory(replica) as replica_memory,
            Repeater(lambda: primary, read, WRITE_SECONDS) as one,
            Repeater(lambda: replica, read, WRITE_SECONDS) as other,
        ):
            step(primary, replica)
        wait = max(one.take_longest_wait(), other.take_longest_wait())
        peaks = [memory.take(), replica_memory.take()]
        return Figures(step.__name__, time.monotonic() - began, peaks, wait)

    with Repeater(lambda: primary, changes, WRITE_SECONDS) as writer:
        until("the writer has begun", lambda: writer.answered)
        yield from map(measure, (save, export, rewrite, backup, sync, resync))
    assert_same_data(primary, replica)
    digest = primary.digest()
    replica.crash()
    yield measure(restart)
    assert primary.digest() == digest
    primary.crash()
    for tool, source, has_aof in ("restore", "backup", "yes"), ("import", "export.rdb", "no"):
        with production(tool, **primary.settings | {"appendonly": has_aof}) as copy:
            copy.knobs, began = primary.knobs, time.monotonic()
            ctl(None, tool, primary.directory / source, copy.data)
            copy.start(wait=False)
            with PeakMemory(copy) as memory:
                copy.await_loaded()
            yield Figures(tool, time.monotonic() - began, [memory.take(), 0], 0)
            assert int(copy.ask("EXISTS", *names)) == len(names)


def save(primary: Production, _: Production) -> None:
    primary.insist("BGSAVE")
    primary.await_fields("persistence", rdb_bgsave_in_progress=0, rdb_last_bgsave_status="ok")


def export(primary: Production, _: Production) -> None:
    ctl(primary, "export", primary.directory / "export.rdb")


def rewrite(primary: Production, _: Production) -> None:
    primary.configure("appendonly", "yes")
    primary.await_complete_aof()


def backup(primary: Production, _: Production) -> None:
    ctl(primary, "backup", primary.directory / "backup")


def sync(primary: Production, replica: Production) -> None:
    def attempts() -> int:
        return int(primary.fields("stats")["sync_full"])

    def is_over() -> bool:
        return replica.fields("replication")["master_link_status"] == "up" or attempts() > wanted

    wanted = attempts() + 1
    replica.insist("REPLICAOF", "127.0.0.1", primary.port)
    until("the sync ends", is_over, replica.patience)
    assert attempts() == wanted


def resync(primary: Production, replica: Production) -> None:
    replica.insist("REPLICAOF", "NO", "ONE")
    replica.insist("SET", "diverged", 1)
    sync(primary, replica)


def restart(primary: Production, _: Production) -> None:
    primary.restart()
