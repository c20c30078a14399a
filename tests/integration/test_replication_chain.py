"""Tests that a chain of replicas ends up with its primary's data, despite crashes and faults.

The chain is Redis -> shardis (3 shards) -> shardis (2 shards) -> Redis. Each round sends random
writes to the primary, injects one fault, and then compares the servers' data. Only a crash may
cause a full sync, because a full sync would hide errors in the replication stream.

In some rounds, the 3-shard server is promoted and takes the writes. This tests the stream that
shardis generates, since as a replica it only forwards the stream from Redis.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random
from typing import Any

import pytest

from tests.differential.grammar import Args, Draw
from tests.support.durable import LOGGED, started
from tests.support.moving import die_at_once, move
from tests.support.patience import until
from tests.support.replicas import PATIENCE_SECONDS, call, crash
from tests.support.resp_client import parse
from tests.support.servers import Configuration, Oracle, Server, Shardis
from tests.support.soak import scaled
from tests.support.workload import next_commands

pytestmark = [pytest.mark.extended, pytest.mark.safety, pytest.mark.usefixtures("ours_only")]
OPTIONS = (
    *("--repl-diskless-sync-delay", "0", "--repl-backlog-size", "256mb"),
    # A full sync can turn a skiplist into a listpack, which stores a score of -0 as 0. Two Redis
    # servers diverge that way too.
    *("--zset-max-listpack-entries", "0"),
)
WRITERS = scaled(1, 3)
PIPELINES = scaled(40, 100)  # per writer, for each fault


def report(server: Server, subcommand: str) -> Any:
    return json.loads(call(server, "SHARDIS", subcommand).partition(b"\r\n")[2])


def info(server: Server, pattern: str) -> list[str]:
    return re.findall(pattern, call(server, "INFO", "everything").decode(errors="replace"))


def cut_links(server: Server, random: Random) -> None:
    for kind in ("master", "replica"):
        assert call(server, "CLIENT", "KILL", "TYPE", kind).startswith(b":")


def move_slots(server: Server, random: Random) -> None:
    first, shard = random.randrange(12_000), random.randrange(report(server, "SHARDS")["shards"])
    assert move(server, f"{first}-{first + 4000}", shard)["state"] == "done"


def resize(server: Server, random: Random) -> None:
    shards = report(server, "SHARDS")["shards"]
    for count in (shards + 1, shards):
        assert call(server, "CONFIG", "SET", "shards", count) == b"+OK\r\n"
        until(lambda: not report(server, "SHARDS")["changing"])


def restart_shard(server: Server, random: Random) -> None:
    until(lambda: not info(server, r"aof_rewrite_(in_progress|scheduled):1"))
    assert call(server, "SHARDIS", "RESTART", 1, f"shard {random.randrange(2)}").startswith(b":")
    until(lambda: report(server, "RESTARTS")[-1]["state"] in ("done", "failed"))
    assert not report(server, "RESTARTS")[-1]["error"]


def kill(role: str, server: Server, random: Random) -> None:
    until(lambda: not info(server, r"aof_rewrite_(in_progress|scheduled):1"))
    if role == "router":
        die_at_once(server)
        server.start()
    else:
        crash(server, role if role == "replicator" else f"{role}{random.randrange(2)}")


CRASHES = {f"kill {role}": partial(kill, role) for role in ("shard", "replicator", "router")}
FAULTS: dict[str, Callable[[Server, Random], None]] = {
    "cut links": cut_links,
    "move slots": move_slots,
    "resize": resize,
    "restart shard": restart_shard,
    "kill worker": partial(kill, "worker"),
    **CRASHES,
}


def redis_replicates(args: Args) -> bool:
    """Return whether Redis 7.2 replicates the command `args` correctly.

    A BITFIELD that fails on overflow still grows its key, but Redis does not propagate that.
    """
    return not {b"BITFIELD", b"FAIL"} <= {arg.upper() for arg in args}


def random_writes(draw: Draw, primary: Server) -> Iterator[list[Args]]:
    for _ in range(PIPELINES):
        commands = [args for _ in range(6) for args in next_commands(draw)]
        yield [args for args in commands if isinstance(primary, Shardis) or redis_replicates(args)]


def counting(done: threading.Event) -> Iterator[list[Args]]:
    """Yield pipelines of INCRs until `done` is set.

    A replica that loses or repeats an INCR ends up with a different DEBUG DIGEST.
    """
    keys = itertools.cycle(b"count:%d" % number for number in range(100))
    while not done.wait(0.002):
        first, *queued = ([b"INCR", next(keys)] for _ in range(3))
        yield [first, [b"MULTI"], *queued, [b"EXEC"]]


def write(server: Server, pipelines: Iterator[list[Args]], began: threading.Event) -> None:
    def send_the_rest() -> bool:
        with server.client(PATIENCE_SECONDS) as client:
            for commands in pipelines:
                client.pipeline(commands)
                began.set()
        return True

    until(send_the_rest)  # reconnects


class Chain:
    def __init__(self, servers: list[Server]) -> None:
        self.servers = servers
        self.head = 0
        self.markers = itertools.count()

    def connect(self) -> None:
        """Make each server a replica of the previous one. Wait until a write reaches the last.

        The server at index `self.head` becomes the primary, and earlier ones are left out.
        """
        servers = self.servers[self.head :]
        until(lambda: call(servers[0], "REPLICAOF", "NO", "ONE").startswith(b"+OK"))
        for primary, replica in itertools.pairwise(servers):
            follow = partial(call, replica, "REPLICAOF", "127.0.0.1", primary.port)
            until(lambda follow=follow: follow().startswith(b"+OK"))
        marker = b"marker %d." % next(self.markers)
        until(lambda: call(servers[0], "SET", "marker", marker) == b"+OK\r\n")
        until(lambda: marker in call(servers[-1], "GET", "marker"))

    def contents(self) -> list[tuple[bytes, ...]]:
        return [
            (
                call(server, "DEBUG", "DIGEST"),
                *sorted(re.findall(rb"#!lua[^\r]+", call(server, "FUNCTION", "LIST", "WITHCODE"))),
            )
            for server in self.servers[self.head :]
        ]

    def verify(self) -> None:
        self.connect()
        with contextlib.suppress(AssertionError):  # keys with a short TTL need time to expire
            until(lambda: len(set(self.contents())) == 1)
            return
        pytest.fail(f"{self.contents()}: {self.differing_keys()}")

    def differing_keys(self) -> set[tuple[int, bytes]]:
        found: list[set[tuple[int, bytes, bytes]]] = []
        for server in self.servers[self.head :]:
            with server.client(PATIENCE_SECONDS) as client:
                found.append(
                    {
                        (database, key.value, client.call("DEBUG", "DIGEST-VALUE", key.value))
                        for database in range(16)
                        for key in parse(
                            client.pipeline([("SELECT", database), ("KEYS", "*")])[1]
                        ).value
                    }
                )
        return {entry[:2] for entry in set.union(*found) - set.intersection(*found)}

    def write_during(self, action: Callable[[], object], random: Random) -> None:
        began, done = threading.Event(), threading.Event()
        primary = self.servers[self.head]
        loads = [random_writes(Draw(random.random()), primary) for _ in range(WRITERS)]
        loads.append(counting(done))
        with ThreadPoolExecutor(len(loads)) as pool:
            writers = [pool.submit(write, primary, load, began) for load in loads]
            try:
                assert began.wait(PATIENCE_SECONDS)
                action()
            finally:
                done.set()
            for writer in writers:
                writer.result()

    def run_round(self, head: int, fault: str, victim: int, random: Random) -> None:
        self.head = head
        self.connect()
        for server in self.servers:
            call(server, "CONFIG", "SET", "repl-diskless-sync", random.choice(["yes", "no"]))
        full_syncs = [info(server, r"sync_full:\d+") for server in self.servers]
        self.write_during(partial(FAULTS[fault], self.servers[victim], random), random)
        self.verify()
        if fault in CRASHES:
            self.write_during(int, random)
            self.verify()
        else:
            assert [info(server, r"sync_full:\d+") for server in self.servers] == full_syncs
        assert info(self.servers[-1], r"unexpected_error_replies:(\d+)") == ["0"]


@pytest.fixture(scope="module")
def running_chain() -> Iterator[Chain]:
    servers = [
        Oracle(*OPTIONS),
        Shardis(Configuration(shards=3, extra=(*OPTIONS, *LOGGED, "--auto-unite", "yes"))),
        Shardis(Configuration(shards=2, extra=OPTIONS)),
        Oracle(*OPTIONS),
    ]
    with contextlib.ExitStack() as stack:
        yield Chain([stack.enter_context(started(server)) for server in servers])


@pytest.fixture
def chain(running_chain: Chain) -> Iterator[Chain]:
    yield running_chain
    for server in running_chain.servers:
        print(f"{server.name}:{server.port}\n{server.log()}")


def test_the_chain_converges(chain: Chain) -> None:
    random = Random(0)
    chain.run_round(0, "move slots", 2, random)
    for fault in ("move slots", "cut links", "kill worker", "kill shard"):
        chain.run_round(1, fault, 1, random)


@pytest.mark.distributed
@pytest.mark.parametrize("number", scaled(range(0, 32, 3), range(300)))
def test_the_chain_converges_after_every_kind_of_fault(chain: Chain, number: int) -> None:
    rounds = list(itertools.product((1, 0), (1, 2), FAULTS))
    head, victim, fault = rounds[number % len(rounds)]
    chain.run_round(head, fault, victim, Random(number))
