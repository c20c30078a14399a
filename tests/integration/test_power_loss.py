"""Tests that the AOF keeps its durability guarantees after a simulated power failure.

1. A server runs under write load, and its file operations are recorded in a trace. The clients add
   each acknowledged write to the same trace.
2. The test picks many points in the trace. For each, it builds the files that a power failure at
   that point could leave (see tests/support/power.py).
3. Those files are loaded. With `appendfsync always`, no acknowledged write may be missing. With
   `everysec`, writes may be lost, but transactions must still be atomic.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import random
import time
from itertools import product
from pathlib import Path

import pytest

from tests.probes.disk_trace import mark, trace_records
from tests.support.crashes import Writer, text
from tests.support.durable import LOGGED, ours, started
from tests.support.patience import until
from tests.support.power import Disk, Loaded
from tests.support.resp_client import RespClient
from tests.support.servers import Shardis
from tests.support.slots import SLOTS, slot
from tests.support.soak import scaled
from tests.support.tokens import Tokens, writers

pytestmark = [pytest.mark.extended, pytest.mark.safety]

MOMENTS = int(os.environ.get("SHARDIS_POWER_LOSSES", scaled(12, 40)))
USUAL = [("always", 1, True), ("always", 3, True), ("everysec", 3, True)]
FURTHER = [
    pytest.param(*case, marks=pytest.mark.slow)
    for case in product(("always", "everysec"), (1, 3), (False, True))
    if case not in USUAL
]
WRITERS = 3


class Marking(Writer):
    """A writer that adds a marker to the trace of file operations after each acknowledged write.

    The marker says what had been acknowledged at that point in the trace.
    """

    trace: Path

    def answered(self) -> None:
        spans = [self.counter.low, self.pushed.low, self.value.low, self.both.low]
        mark(self.trace, json.dumps([self.label, spans]).encode())


def write(tmp_path: Path, policy: str, shards: int, rewrite: bool) -> Path:
    """Run a server under write load, kill it, and return the directory of its file I/O trace.

    `policy` is the `appendfsync` setting. With `rewrite`, an AOF rewrite starts during the writes.
    """
    trace = tmp_path / "trace"
    trace.mkdir()
    data = tmp_path / "data"
    data.mkdir()
    server = ours(data, *LOGGED, "--appendfsync", policy, shards=shards)
    server.start()
    try:
        writers = [Marking(server, f"w{number}", number) for number in range(WRITERS)]
        for writer in writers:
            writer.trace = trace
            writer.prepare()
        with server.client() as client:
            assert client.call("WAITAOF", 1, 0, 0) == b"*2\r\n:1\r\n:0\r\n"
        mark(trace, b"begun")
        for writer in writers:
            writer.start()
        time.sleep(0.3)
        if rewrite:
            with server.client() as client:
                assert client.call("BGREWRITEAOF").startswith(b"+")
        time.sleep(0.5 if policy == "always" else 1.5)
        for writer in writers:
            writer.stopping = True
        for writer in writers:
            writer.join()
            assert not writer.problem, writer.problem
    finally:
        server.kill()
    return trace


@pytest.mark.parametrize(("policy", "shards", "rewrite"), [*USUAL, *FURTHER])
def test_what_was_promised_survives_a_power_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, policy: str, shards: int, rewrite: bool
) -> None:
    monkeypatch.setenv("SHARDIS_DISK_TRACE", str(tmp_path / "trace"))
    trace = write(tmp_path, policy, shards, rewrite)
    records = trace_records(trace)
    first = records.index(("marked", "", 0, b"begun"))
    source = random.Random(f"{policy}-{shards}-{rewrite}")
    moments = sorted(source.sample(range(first, len(records)), min(MOMENTS, len(records) - first)))
    disk = Disk()
    answered: dict[str, list[int]] = {}
    at = 0
    for moment in moments:
        for record in records[at:moment]:
            if record[0] == "marked" and record[3] != b"begun":
                label, spans = json.loads(record[3])
                answered[label] = spans
            disk.take(record)
        at = moment
        target = tmp_path / f"after-{moment}"
        disk.lose(source, tmp_path / "data", target)
        loaded = Loaded(target, shards, policy)
        try:
            asyncio.run(loaded.load())
            for number in range(WRITERS):
                check(loaded, f"w{number}", answered.get(f"w{number}", [0] * 4), policy)
        except AssertionError as error:
            raise AssertionError(f"power lost at record {moment} of {len(records)}") from error
        finally:
            loaded.close()


def check(loaded: Loaded, label: str, answered: list[int], policy: str) -> None:
    writer = Writer(None, label, 0)  # type: ignore[arg-type]
    for span, low in zip(
        (writer.counter, writer.pushed, writer.value, writer.both), answered, strict=True
    ):
        span.high = low + 1
        span.low = low if policy == "always" else 0
    writer.check(loaded)  # type: ignore[arg-type]


@pytest.mark.parametrize("policy", ["always", "everysec"])
def test_pipelined_transactions_on_hot_keys_leave_a_state_that_existed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, policy: str
) -> None:
    trace, data, source = tmp_path / "trace", tmp_path / "data", random.Random(policy)
    trace.mkdir()
    data.mkdir()
    monkeypatch.setenv("SHARDIS_DISK_TRACE", str(trace))
    tokens = Tokens(3, 6, source)
    with (
        started(ours(data, *LOGGED, "--appendfsync", policy, shards=3)) as server,
        writers(server, tokens, 6, lambda: mark(trace, b"%d" % len(tokens.acknowledged))),
    ):
        until(lambda: len(tokens.acknowledged) > 2000, 60)
    records = trace_records(trace)
    first = next(at for at, record in enumerate(records) if record[0] == "marked")
    moments = source.sample(range(first, len(records)), MOMENTS)
    disk, durable = Disk(), 0
    for at, record in enumerate(records):
        disk.take(record)
        if record[0] == "marked" and policy == "always":
            durable = max(durable, int(record[3]))
        if at in moments:
            disk.lose(source, data, tmp_path / f"after-{at}")
            with contextlib.closing(Loaded(tmp_path / f"after-{at}", 3, policy)) as loaded:
                asyncio.run(loaded.load())
                found = {key: text(loaded.call("GET", key.decode())) for key in tokens.keys}
            tokens.check(found, durable)


class Unlucky(random.Random):
    """A fake RNG that always picks the worst outcome for a simulated power loss.

    When it is passed to the disk's `lose` method, every change that was not fsynced is lost.
    """

    def randint(self, a: int, b: int) -> int:
        return a

    def random(self) -> float:
        return 1.0


def test_keys_of_a_slot_that_was_open_are_where_it_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A key that MIGRATE moved survives a power failure right after the final CLUSTER SETSLOT.

    Regression: SETSLOT reached the disk before the move did. On restart, the key was on a shard
    that did not own its slot, so that shard deleted it.
    """
    trace, data = tmp_path / "trace", tmp_path / "data"
    trace.mkdir()
    data.mkdir()
    monkeypatch.setenv("SHARDIS_DISK_TRACE", str(trace))
    options = (*LOGGED, "--appendfsync", "no", "--cluster-enabled", "yes")
    keys = [f"key:{number}" for number in range(100) if slot(b"key:%d" % number) < SLOTS // 2]
    given, ended = keys[:2]
    with started(ours(data, *options, shards=2)) as server:
        assert isinstance(server, Shardis)
        nodes = [server.node(index).client() for index in range(2)]
        ids = [node.call("CLUSTER", "MYID").split(b"\r\n")[1] for node in nodes]
        source, target = nodes

        def run(node: RespClient, *command: str | bytes | int) -> None:
            reply = node.call(*command)
            assert reply == b"+OK\r\n", (command, reply)

        for key in (given, ended):
            number = slot(key.encode())
            run(source, "SET", key, "value")
            run(target, "CLUSTER", "SETSLOT", number, "IMPORTING", ids[0])
            run(source, "CLUSTER", "SETSLOT", number, "MIGRATING", ids[1])
            run(source, "MIGRATE", "127.0.0.1", server.port + 2, key, 0, 10_000)
            if key == given:
                run(target, "CLUSTER", "SETSLOT", number, "NODE", ids[1])
            else:
                run(source, "CLUSTER", "SETSLOT", number, "STABLE")
            mark(trace, key.encode())
        for node in nodes:
            node.close()
    disk = Disk()
    for record in trace_records(trace):
        if record[0] != "marked":
            disk.take(record)
            continue
        key = record[3]
        left = tmp_path / key.decode()
        disk.lose(Unlucky(), data, left)
        loaded = Loaded(left, 2, "no")
        try:
            asyncio.run(loaded.load())
            places = [shard.keyspace.type(0, key) is not None for shard in loaded.shards]
            assert places == [key.decode() == ended, key.decode() == given], key
        finally:
            loaded.close()
