"""Regression tests for cross-shard commands that deadlocked, stalled others or half-completed.

Every test has a timeout, so that a deadlock shows up as a failure.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
import statistics
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator

import pytest

from tests.integration.test_held_keys import keys_of
from tests.support import timings
from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.resp_client import RespClient, encode, parse
from tests.support.servers import Configuration, Server, ServerPool, Shardis
from tests.support.soak import scaled

MIB = 1 << 20
STUCK_SECONDS = 30.0  # a wait this long counts as a deadlock
OK = b"+OK\r\n"
StartServer = Callable[..., Shardis]
Call = tuple[bytes | str | int, ...]

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]


@pytest.fixture
def server(server_pool: ServerPool) -> Server:
    return server_pool.get(Configuration(shards=2, workers=2))


def ask(server: Server, *call: bytes | str | int) -> bytes:
    """Send a command on a new connection with a short timeout, and return its reply."""
    with server.client(timeout=10.0 * server.slowness) as client:
        return client.call(*call)


# Large values


@pytest.mark.extended
@pytest.mark.timed
def test_a_key_of_512_megabytes_is_renamed_and_nothing_stays_held(server: Server) -> None:
    """RENAME can move a value of almost 512 MB to another shard.

    Once serialized, the value is over 512 MB, the most that a client may send as one argument.
    """
    source, target = keys_of(2, 2)
    other = keys_of(2, 4)[3]
    with server.client(timeout=60.0 * server.slowness) as client:
        assert client.call("SETRANGE", source, 512 * MIB - 12, "x") == b":536870901\r\n"
        started = time.perf_counter()
        with Bystander(server, other) as bystander:
            assert client.call("RENAME", source, target) == OK
        print("RENAME of 512 MB:", time.perf_counter() - started, "s; worst GET", bystander.worst)
        # Page faults cause the remaining latency: 12 to 38 ms on an idle machine.
        timings.record("GET during a cross-shard move, max ms", bystander.worst)
    assert ask(server, "STRLEN", target) == b":536870901\r\n"
    assert ask(server, "EXISTS", source) == b":0\r\n"
    assert ask(server, "FLUSHALL") == OK


@pytest.mark.parametrize("command", ["RENAME", "COPY", "SORT", "LMOVE"])
@pytest.mark.parametrize(
    "limit", [("proto-max-bulk-len", "1mb"), ("client-query-buffer-limit", "1mb")]
)
def test_limits_of_clients_do_not_hold_for_the_server_itself(
    command: str, limit: tuple[str, str], server_pool: ServerPool
) -> None:
    server = server_pool.get(Configuration(shards=2, workers=2, extra=("--" + limit[0], limit[1])))
    source, target, other = keys_of(2, 3)
    with server.client(timeout=20.0 * server.slowness) as client:
        for key in (source, other):
            for _ in range(30):
                client.call("RPUSH", key, "x" * 60_000)
        calls: dict[str, tuple[Call, bytes]] = {
            "RENAME": (("RENAME", source, target), OK),
            "COPY": (("COPY", source, target), b":1\r\n"),
            "SORT": (("SORT", source, "BY", "nosort", "STORE", target), b":30\r\n"),
            "LMOVE": (("LMOVE", source, target, "LEFT", "LEFT"), b"$60000\r\n"),
        }
        call, reply = calls[command]
        assert client.call(*call).startswith(reply)
    left = 1 if command == "LMOVE" else 30
    assert ask(server, "LLEN", target) == b":%d\r\n" % left
    assert ask(server, "FLUSHALL") == OK


def test_many_large_keys_are_lent_at_once(server_pool: ServerPool) -> None:
    """client-query-buffer-limit does not restrict the data that a command copies between shards."""
    extra = ("--client-query-buffer-limit", "1mb", "--proto-max-bulk-len", "1mb")
    server = server_pool.get(Configuration(shards=2, workers=2, extra=extra))
    keys = keys_of(2, 41)
    with server.client(timeout=20.0 * server.slowness) as client:
        for key in keys[1::2]:
            client.call("SET", key, "x" * 500_000)
        for key in keys[1::2]:
            client.call("APPEND", key, "y" * 500_000)
        assert client.call("BITOP", "OR", keys[0], *keys[1::2]) == b":1000000\r\n"
    assert ask(server, "STRLEN", keys[0]) == b":1000000\r\n"
    assert ask(server, "FLUSHALL") == OK


# Backpressure

CROWD = 120


async def crowd_beside_renames(server: Server, seconds: float) -> float:
    """Run cross-shard RENAMEs for `seconds` while CROWD other clients flood one of the shards.

    Return the latency of the slowest RENAME, in seconds.
    """
    source, target, *others = keys_of(2, 402)
    others = others[1::2]  # in the target's shard
    busy = b"".join(
        encode("EXISTS", target) + encode("SET", others[n], "v" * 16_000) for n in range(64)
    )
    answer = 64 * len(b":0\r\n" + OK)
    longest = 0.0
    done = asyncio.Event()

    async def fill() -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        with contextlib.closing(writer):
            while not done.is_set():
                writer.write(busy)
                await reader.readexactly(answer)

    async def rename() -> None:
        nonlocal longest
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        with contextlib.closing(writer):
            writer.write(encode("SET", source, "x" * 200_000))
            assert await reader.readline() == OK
            ends = time.monotonic() + seconds
            for names in itertools.cycle([(source, target), (target, source)]):
                started = time.monotonic()
                writer.write(encode("RENAME", *names))
                assert await asyncio.wait_for(reader.readline(), STUCK_SECONDS) == OK
                longest = max(longest, time.monotonic() - started)
                if time.monotonic() > ends:
                    break
        done.set()

    tasks = [asyncio.create_task(one) for one in (rename(), *(fill() for _ in range(CROWD)))]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
    return longest


@pytest.mark.parametrize("seconds", [3.0, pytest.param(120.0, marks=pytest.mark.slow)])
def test_a_rename_goes_on_while_all_queues_are_full(
    seconds: float, own_server: StartServer
) -> None:
    """Cross-shard RENAMEs keep completing while other clients flood one of the shards.

    Regression: the server deadlocked after a few hundred renames.
    """
    server = own_server(shards=2, workers=1)
    assert asyncio.run(crowd_beside_renames(server, seconds)) < STUCK_SECONDS
    assert ask(server, "FLUSHALL") == OK


# Very many keys


@pytest.mark.extended
def test_a_command_may_have_more_than_a_million_keys(server: Server) -> None:
    """SUNIONSTORE with over 2^20 keys reads the keys of every shard.

    Regression: such a command ran only on the first shard.
    """
    target, one, other = keys_of(2, 3)[::-1]
    missing = b"{%b}none" % one
    with server.client(timeout=60.0 * server.slowness) as client:
        client.call("SADD", one, "1")
        client.call("SADD", other, "2")
        keys = [one, *([missing] * 1_048_580), other]
        assert client.call("SUNIONSTORE", target, *keys) == b":2\r\n"
        assert client.call("SCARD", target) == b":2\r\n"
        assert client.call("DEL", target) == b":1\r\n"


# Commands with the same complexity as in Redis


def milliseconds(client: RespClient, call: Call) -> float:
    started = time.perf_counter()
    reply = client.call(*call)
    assert not reply.startswith(b"-"), reply
    return (time.perf_counter() - started) * 1e3


class Bystander:
    """A client thread that keeps reading one key. `worst` is its highest latency in ms."""

    def __init__(self, server: Server, key: bytes) -> None:
        self.worst = 0.0
        self.server = server
        self.key = key
        self.stop = threading.Event()
        self.thread = threading.Thread(target=self.run)

    def run(self) -> None:
        with self.server.client(timeout=60) as client:
            while not self.stop.is_set():
                self.worst = max(self.worst, milliseconds(client, ("GET", self.key)))

    def __enter__(self) -> Bystander:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop.set()
        self.thread.join()


ROUNDS = 100


def compare_sizes(client: RespClient, call: Callable[[list[bytes], int], Call]) -> None:
    """Report how many times slower a two-key command is on large values than on small ones.

    `call(key_pair, round_number)` builds the command. The caller must first fill the four keys of
    `keys_of(2, 4)`: the first two with large values, and the last two with small ones.
    """
    keys = keys_of(2, 4)
    times = [
        [milliseconds(client, call(pair, number)) for pair in (keys[:2], keys[2:])]
        for number in range(ROUNDS)
    ]
    large, small = map(statistics.median, zip(*times, strict=True))
    print(call(keys, 0)[0], large, small)
    timings.record("cross-shard command, large/small key", large / small)


@pytest.mark.parametrize("command", ["LMOVE", "RPOPLPUSH", "SMOVE"])
@pytest.mark.timed
def test_an_element_moves_in_no_time_whatever_its_neighbours(command: str, server: Server) -> None:
    """The time to move one element between shards does not depend on the size of its collection.

    Copying the whole collection, of up to a million elements, would take a hundred times as long.
    """
    large, _, small, _ = keys = keys_of(2, 4)
    push = "SADD" if command == "SMOVE" else "RPUSH"
    calls: dict[str, Callable[[list[bytes], int], Call]] = {
        "LMOVE": lambda pair, _: ("LMOVE", *pair, "LEFT", "RIGHT"),
        "RPOPLPUSH": lambda pair, _: ("RPOPLPUSH", *pair),
        "SMOVE": lambda pair, number: ("SMOVE", *pair, number),
    }
    with server.client(timeout=60) as client:
        for at in range(0, scaled(100_000, 1_000_000), 50_000):
            client.call(push, large, *range(at, at + 50_000))
        client.call(push, small, *range(ROUNDS))
        with Bystander(server, b"{%b}other" % large) as bystander:
            compare_sizes(client, calls[command])
        timings.record("GET during a cross-shard move, max ms", bystander.worst)
        length = "SCARD" if command == "SMOVE" else "LLEN"
        assert client.call(length, keys[1]) == b":%d\r\n" % ROUNDS
        client.call("UNLINK", *keys)


@pytest.mark.timed
def test_streams_are_read_where_they_are(server: Server) -> None:
    keys = keys_of(2, 4)
    with server.client(timeout=60) as client:
        for key, entries in zip(keys, (100_000, 100_000, ROUNDS, ROUNDS), strict=True):
            for _ in range(entries // ROUNDS):
                client.pipeline([("XADD", key, "*", "field", "value")] * ROUNDS)
            client.call("XGROUP", "CREATE", key, "group", "0")
        group = ("XREADGROUP", "GROUP", "group", "one", "COUNT", 1, "STREAMS")
        compare_sizes(client, lambda pair, _: (*group, *pair, ">", ">"))
        compare_sizes(client, lambda pair, _: ("XREAD", "COUNT", 1, "STREAMS", *pair, 0, 0))
        client.call("UNLINK", *keys)


# Crashes and shutdown

ELEMENTS = 10_000
KILLS = scaled(6, 12)


def move_for_ever(server: Server, keys: list[bytes], stop: threading.Event) -> None:
    orders: Iterator[tuple[bytes, ...]] = itertools.cycle(itertools.permutations(keys, 2))
    while not stop.is_set():
        with contextlib.suppress(OSError, EOFError), server.client(timeout=5.0) as client:
            while not stop.is_set():
                batch = [
                    ("LMOVE", *next(orders), side, other)
                    for side, other in (("LEFT", "RIGHT"), ("RIGHT", "LEFT"), ("LEFT", "LEFT"))
                ]
                client.pipeline(batch)


def test_a_killed_worker_neither_loses_nor_doubles_an_element(own_server: StartServer) -> None:
    server = own_server(shards=3, workers=2)
    keys = keys_of(3, 6)
    with server.client() as client:
        for at, key in enumerate(keys):
            client.call("RPUSH", key, *range(at, ELEMENTS, len(keys)))
    stop = threading.Event()
    threads = [threading.Thread(target=move_for_ever, args=(server, keys, stop)) for _ in range(6)]
    for thread in threads:
        thread.start()
    try:
        for number in range(KILLS):
            time.sleep(0.25)
            victims = server.worker_pids()
            if number % 2 in victims:
                os.kill(victims[number % 2], signal.SIGKILL)
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    found: Counter[bytes] = Counter()
    with server.client(timeout=20) as client:
        for key in keys:
            found.update(item.value for item in parse(client.call("LRANGE", key, 0, -1)).value)
    wanted = Counter(b"%d" % number for number in range(ELEMENTS))
    assert (wanted - found).total() == 0, "lost"
    assert (found - wanted).total() == 0, "doubled"


def test_an_ordered_end_waits_for_transactions_under_way(own_server: StartServer) -> None:
    """SIGTERM arrives while an LMOVE waits for a stopped shard. The client still gets its reply."""
    server = own_server(shards=2, workers=1)
    source, target = keys_of(2, 2)
    with server.client(timeout=20) as client:
        client.call("RPUSH", source, "a", "b")
        pid = server.shard_pids()[1]
        with stopped(pid):
            client.send(encode("LMOVE", source, target, "LEFT", "LEFT"), receive=False)
            time.sleep(0.3)
            os.kill(server.pid, signal.SIGTERM)
            time.sleep(0.5)
        assert client.read_to_end() == b"$1\r\na\r\n"
    assert server.ends_within(10)


@pytest.mark.parametrize("victim", ["worker", "shard"])
def test_an_exec_that_is_cut_off_between_its_commands_has_not_happened(
    own_server: StartServer, victim: str
) -> None:
    """A transaction has no effect if a worker or shard is killed after two of its four writes.

    A DEBUG SLEEP in the middle leaves time for the kill, and makes the commands run one by one.
    """
    server = own_server(shards=2, workers=1)
    server.let_shards_crash_alone()
    pids = {"worker": server.worker_pids()[0], "shard": server.shard_pids()[1]}
    first, second, third, fourth = keys_of(2, 4)
    with server.client(timeout=20) as client:
        client.pipeline([("RPUSH", first, "a", "b"), ("SET", third, "old", "EX", 1000)])
        queued = [
            ("LMOVE", first, second, "LEFT", "LEFT"),
            ("SET", third, "new"),
            ("DEBUG", "SLEEP", "1"),
            ("SET", second, "new"),
            ("SET", fourth, "new"),
        ]
        client.pipeline([("MULTI",), *queued])
        client.send(encode("EXEC"), receive=False)
        time.sleep(0.4)
        os.kill(pids[victim], signal.SIGKILL)
        assert client.read_to_end() == b""
    with server.client(timeout=20) as client:
        until(lambda: not client.call("EXISTS", fourth).startswith(b"-LOADING"), 20, ignoring=())
        assert client.call("LRANGE", first, 0, -1) == b"*2\r\n$1\r\na\r\n$1\r\nb\r\n"
        assert client.call("GET", third) == b"$3\r\nold\r\n"
        assert int(client.call("TTL", third)[1:-2]) > 900
        assert client.call("EXISTS", second, fourth) == b":0\r\n"
