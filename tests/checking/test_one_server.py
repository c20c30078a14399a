"""With default persistence, a client, a replica or a backup sees only what Redis could show."""

import contextlib
import itertools
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from tests.checking.prefixes import History, StreamModel
from tests.sentinel.fleet import plain
from tests.support import backups
from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import OK, ManualReplica, call, follow, info, pid_of, running
from tests.support.resp_client import encode, parse
from tests.support.soak import scaled

WRITERS, DEPTH = 4, 12
DEFAULT_SAVES = "--save", "3600 1 300 100 60 10000"


class Writers(contextlib.ExitStack):
    """Threads that pipeline writes. Each connection has a history of its own."""

    def __init__(self, server):
        super().__init__()
        self.histories, self._names = {}, itertools.count()
        self._server, self._stop = server, threading.Event()
        self._pool = self.enter_context(ThreadPoolExecutor(WRITERS + 2))
        self.callback(self._stop.set)
        self._running = [self._pool.submit(self._reconnect) for _ in range(WRITERS)]

    def _reconnect(self):
        while not self._stop.is_set():
            name = f"writer{next(self._names)}"
            history = self.histories[name] = History(name, Random(name))
            with contextlib.suppress(OSError), self._server.client(60) as client:
                while not self._stop.is_set() and self._exchange(client, history):
                    history.acknowledged = history.sent
            self._stop.wait(0.05)

    def _exchange(self, client, history):
        replies = client.pipeline(history.pipeline(DEPTH))
        if is_refused := any(one.startswith((b"-", b"*-1")) for one in replies):
            del self.histories[history.name]  # a refused write leaves a hole, in Redis too
        return not is_refused

    def repeat(self, step):
        def run():
            while not self._stop.wait(0.01):
                step()

        self._running.append(self._pool.submit(run))

    def await_writes(self, count=300):
        def acknowledged():
            assert not [one.result() for one in self._running if one.done()]
            return sum(one.acknowledged for one in list(self.histories.values()))

        wanted = acknowledged() + count
        until(lambda: acknowledged() >= wanted, ignoring=())

    def finish(self):
        self._stop.set()
        for one in self._running:
            one.result()

    def check(self, server, histories=None):
        """Check one instant of a server's data, and return the length of each prefix."""
        histories = list(histories or self.histories.values())
        reads = [read for one in histories for read in one.reads]
        with server.client(60) as client:
            reply = client.pipeline([("MULTI",), *reads, ("EXEC",)])[-1]
        if reply.startswith(b"-"):
            raise ConnectionRefusedError(reply)
        values = itertools.batched(plain(parse(reply)), len(histories[0].reads), strict=True)
        return {one.name: one.check(some) for one, some in zip(histories, values, strict=True)}

    def check_backup(self, archive, directory):
        backups.run("restore", archive, directory)
        with running("--dir", str(directory), "--appendonly", "yes") as restored:
            restored.wait_until_loaded()
            return self.check(restored)


@pytest.mark.parametrize("shards", [2, pytest.param(4, marks=pytest.mark.long)])
def test_a_replica_sees_only_prefixes(shards):
    with (
        running(*DEFAULT_SAVES, shards=shards) as primary,
        running(shards=3) as replica,
        ManualReplica(primary).sync() as stream,
    ):
        follow(replica, primary)
        with Writers(primary) as writers:
            writers.await_writes(1)
            writers.repeat(lambda: writers.check(replica))
            for _ in range(scaled(2, 50)):
                writers.await_writes(2000)
                assert call(primary, "SAVE") == OK
            with stopped(pid_of(primary, "shard1")):
                time.sleep(0.7)  # longer than the stream waits if no order is at stake
            writers.await_writes()
            writers.finish()
        assert call(primary, "LPUSH", "end", 1) == b":1\r\n"
        model = StreamModel(writers.histories)
        for args in stream.read_through(b"LPUSH"):
            model.apply(args)
        assert len(writers.histories) == WRITERS
        assert all(model.length_of(one) == one.sent for one in writers.histories.values())
        assert model.states > 500


@pytest.mark.parametrize(
    ("options", "seconds"),
    [(("--min-replicas-to-write", "1"), 1), pytest.param((), 7, marks=pytest.mark.long)],
)
def test_a_stall_keeps_pipelines_in_order_and_no_acknowledged_write_from_a_replica(
    options, seconds
):
    with running(*options, shards=2) as primary, running(shards=1) as replica:
        follow(replica, primary)
        first, second, counter = "a", "b", "{b}counter"  # only the first is on shard 1

        def replicated():
            return plain(parse(call(replica, "MGET", first, second, counter)))

        with primary.client(60) as piper, primary.client(60) as other:
            until(lambda: other.call("SET", counter, 0) == OK)
            for _ in range(2):  # the first pipeline shows that this client's writes span shards
                assert piper.pipeline([("SET", first, 0), ("SET", second, 0)]) == [OK, OK]
            with stopped(pid_of(primary, "shard1")):
                assert other.call("INCR", counter) == b":1\r\n"
                piper.send(encode("SET", first, 1) + encode("SET", second, 1))
                until(lambda: call(primary, "GET", second) == b"$1\r\n1\r\n")
                other.send(encode("INCR", counter))
                until(lambda: call(replica, "GET", counter) == b"$1\r\n1\r\n")
                time.sleep(seconds)
                assert replicated() == ["0", "0", "1"]
                assert other.read_until_quiet(0) == b""
            # A stall of seconds disconnects the clients whose writes are in flight.
            assert other.closed if seconds > 5 else other.read_reply() == b":2\r\n"
        until(lambda: replicated() == ["1", "1", "2"])


@pytest.mark.parametrize("shards", [pytest.param(1, marks=pytest.mark.long), 2])
def test_a_crash_leaves_a_prefix_in_the_server_and_its_backup(shards, tmp_path):
    archive = tmp_path / "archive"
    archive.mkdir()
    with (
        running(*DEFAULT_SAVES, shards=shards) as server,
        backups.following(server.port, archive, tmp_path),
        Writers(server) as writers,
    ):
        for turn in range(scaled(2, 20)):
            writers.await_writes()
            histories = list(writers.histories.values())
            before = {one: one.acknowledged for one in histories}
            run_id = info(server, "server")["run_id"]
            assert call(server, "SAVE") == OK
            writers.await_writes()
            # The other connections ended in an earlier crash, which lost some of their writes.
            saved = {one.name: count for one, count in before.items() if one.acknowledged > count}
            os.kill(pid_of(server, f"shard{turn % shards}"), signal.SIGKILL)
            until(lambda run_id=run_id: info(server, "server")["run_id"] != run_id, 10)
            lengths = until(lambda histories=histories: writers.check(server, histories))
            assert all(lengths[name] >= count for name, count in saved.items())
            backed_up = writers.check_backup(archive, tmp_path / f"restored{turn}")
        writers.finish()
        assert any(backed_up.values())
