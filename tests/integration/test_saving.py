"""RDB snapshots: saving at shutdown, on request and at save points, and loading at startup.

The number of shards may change between the save and the load.
"""

from __future__ import annotations

import os
import random
import re
import select
import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.patience import until
from tests.support.replicas import crash
from tests.support.resp_client import RespClient
from tests.support.servers import Configuration, ServerError, Shardis, uses_stand_in
from tests.support.shardctl import shardctl

pytestmark = [
    pytest.mark.extended,
    pytest.mark.safety,
    pytest.mark.skipif(uses_stand_in(), reason="it is about our processes and files"),
]

WAIT_SECONDS = 20.0
NEVER = "86400 1"  # a save point that is never reached, so the server saves only at shutdown


class Machine:
    """A data directory on which servers are started one after another."""

    def __init__(self) -> None:
        self.server = Shardis()

    @property
    def directory(self) -> Path:
        return self.server.directory

    def start(self, shards: int = 1, *extra: str, save: str = NEVER) -> RespClient:
        self.server.configuration = Configuration(shards, extra=("--save", save, *extra))
        self.server.start()
        return self.server.client()

    def end(self, number: signal.Signals = signal.SIGTERM) -> int:
        assert self.server.process is not None
        self.server.process.send_signal(number)
        return self.server.process.wait(WAIT_SECONDS)

    def fails_to_start(self) -> int:
        with pytest.raises(ServerError):
            self.server.start()
        assert self.server.process is not None
        return self.server.process.wait(WAIT_SECONDS)


@pytest.fixture
def machine() -> Iterator[Machine]:
    one = Machine()
    yield one
    one.server.kill()


def field(server: Shardis, name: str) -> str:
    return server.info("persistence").split(f"{name}:")[1].split("\r\n")[0]


def fill(client: RespClient) -> bytes:
    """Write keys of the core types to two databases, and return the reply to DEBUG DIGEST."""
    assert client.call("DEBUG", "POPULATE", "500") == b"+OK\r\n"
    for number in range(20):
        client.call("RPUSH", f"list{number}", *map(str, range(number + 1)))
        client.call("HSET", f"hash{number}", "f", str(number))
        client.call("ZADD", f"zset{number}", "1.5", "m")
        client.call("SADD", f"set{number}", "a", str(number))
        client.call("XADD", f"stream{number}", "1-1", "f", "v")
    client.call("SELECT", "3")
    client.call("SET", "other", "x", "EX", "10000")
    client.call("SELECT", "0")
    return client.call("DEBUG", "DIGEST")


def test_data_survive_a_restart_with_any_number_of_shards(machine: Machine) -> None:
    with machine.start(1) as client:
        digest = fill(client)
    for shards in (3, 2, 2, 1, 1):
        assert machine.end() == 0
        with machine.start(shards) as client:
            assert client.call("DEBUG", "DIGEST") == digest
            assert client.call("SET", "other", "1") == b"+OK\r\n"
            client.call("DEL", "other")
    assert (machine.directory / "dump.rdb").exists()
    assert not (machine.directory / "shards.manifest").exists()


@pytest.mark.parametrize("shards", [1, 3])
def test_shutdown_saves_what_it_is_told_to(machine: Machine, shards: int) -> None:
    with machine.start(shards, save="") as client:
        client.call("SET", "a", "1")
        client.send(b"SHUTDOWN SAVE\r\n")
        assert client.read_to_end() == b""
    assert machine.server.process is not None
    assert machine.server.process.wait(WAIT_SECONDS) == 0
    with machine.start(shards) as client:
        assert client.call("GET", "a") == b"$1\r\n1\r\n"
        client.call("SET", "a", "2")
        client.send(b"SHUTDOWN NOSAVE\r\n")
        assert client.read_to_end() == b""
    assert machine.server.process.wait(WAIT_SECONDS) == 0
    with machine.start(shards) as client:
        assert client.call("GET", "a") == b"$1\r\n1\r\n"


@pytest.mark.parametrize("shards", [1, 3])
def test_a_shard_that_dies_comes_back_with_its_last_snapshot(machine: Machine, shards: int) -> None:
    with machine.start(shards) as client:
        digest = fill(client)
        assert client.call("SAVE") == b"+OK\r\n"
    crash(machine.server, "shard0")
    machine.server.wait_until_loaded()
    with machine.server.client() as client:
        assert client.call("DEBUG", "DIGEST") == digest


@pytest.mark.parametrize("shards", [1, 3])
def test_a_save_shows_one_moment_of_all_shards(machine: Machine, shards: int) -> None:
    """Each MSET sets all keys to one number, so a snapshot with two numbers has a torn MSET."""
    keys = [f"k{number}" for number in range(12)]
    with machine.start(shards, save="") as client:
        client.call("DEBUG", "POPULATE", "20000")
        stop = threading.Event()

        def write() -> None:
            with machine.server.client() as writer:
                number = 0
                while not stop.is_set():
                    number += 1
                    pairs = [word for key in keys for word in (key, str(number))]
                    assert writer.call("MSET", *pairs) == b"+OK\r\n"

        threads = [threading.Thread(target=write) for _ in range(2)]
        for thread in threads:
            thread.start()
        for _ in range(6):
            assert client.call("BGSAVE") == b"+Background saving started\r\n"
            until(
                lambda: field(machine.server, "rdb_bgsave_in_progress") == "0",
                WAIT_SECONDS,
                ignoring=(),
            )
        stop.set()
        for thread in threads:
            thread.join()
        assert field(machine.server, "rdb_last_bgsave_status") == "ok"
    machine.end(signal.SIGKILL)
    with machine.start(shards, save="") as client:
        found = set(client.call("MGET", *keys).split(b"\r\n")[2::2])
        assert len(found) == 1
        assert client.call("DBSIZE") == b":%d\r\n" % (20000 + len(keys))


def test_a_damaged_file_ends_the_start_as_in_redis(machine: Machine) -> None:
    with machine.start(1) as client:
        fill(client)
    machine.end()
    path = machine.directory / "dump.rdb"
    whole = path.read_bytes()
    path.write_bytes(whole[:-8] + b"foobar00")
    assert machine.fails_to_start() == 1
    last = machine.server.log(10).splitlines()
    assert any("CRC error" in line for line in last)
    assert "Fatal error loading" in last[-1]
    path.write_bytes(whole[: len(whole) // 2])
    assert machine.fails_to_start() == 1
    assert "Short read or OOM loading DB" in machine.server.log(12)


@pytest.mark.parametrize("shards", [1, 3])
def test_clients_are_told_while_data_are_loaded(machine: Machine, shards: int) -> None:
    with machine.start(shards) as client:
        client.call("DEBUG", "POPULATE", "1000")
    machine.end()
    refused = b"-LOADING Redis is loading the dataset in memory\r\n"
    seen: list[bytes] = []

    def ask() -> bool:
        try:
            with RespClient(machine.server.port, timeout=1.0) as client:
                seen[:] = [
                    client.call("PING"),
                    client.call("GET", "a"),
                    client.call("INFO", "persistence"),
                    client.call("CONFIG", "GET", "hz"),
                ]
        except OSError:
            return False
        return True

    asking = threading.Thread(target=until, args=(ask, WAIT_SECONDS))
    asking.start()
    with machine.start(shards, "--key-load-delay", str(2000 * shards)) as client:
        asking.join()
        assert client.call("DBSIZE") == b":1000\r\n"
    assert seen[:2] == [refused, refused]
    assert b"loading:1" in seen[2]
    assert b"loading_total_bytes:" in seen[2]
    assert seen[3].startswith(b"*2")


@pytest.mark.parametrize("shards", [1, 3])
def test_writes_are_refused_while_nothing_can_be_saved(machine: Machine, shards: int) -> None:
    with machine.start(shards) as client:
        client.call("SET", "a", "1")
        folder = machine.directory if shards == 1 else machine.directory / "shard-1"
        blocked = folder / "dump.rdb"
        if shards == 1:
            (blocked / "full").mkdir(parents=True)
        else:
            folder.write_bytes(b"")
        assert re.fullmatch(rb"-ERR Can't save the DB: \w.*\r\n", client.call("SAVE"))
        assert client.call("SET", "a", "2") == b"+OK\r\n"
        client.call("BGSAVE")
        until(
            lambda: field(machine.server, "rdb_last_bgsave_status") == "err",
            WAIT_SECONDS,
            ignoring=(),
        )
        for command in (("SET", "a", "3"), ("MSET", "a", "3", "b", "3"), ("PING",)):
            assert client.call(*command).startswith(b"-MISCONF Redis is configured to save RDB")
        assert client.call("GET", "a") == b"$1\r\n2\r\n"
        for keys in (("a",), ("a", "b")):  # a single-shard script, and a possibly cross-shard one
            for script, reply in (
                ("return redis.call('GET', 'a')", b"$1\r\n2\r\n"),
                ("return redis.call('SET', 'a', 3)", b"-MISCONF"),
                ("#!lua\nreturn redis.call('GET', 'a')", b"-MISCONF"),
                ("#!lua flags=no-writes\nreturn redis.call('GET', 'a')", b"$1\r\n2\r\n"),
            ):
                assert client.call("EVAL", script, len(keys), *keys).startswith(reply)
        assert client.call("MULTI") == b"+OK\r\n"
        assert client.call("SET", "a", "3").startswith(b"-MISCONF")
        assert client.call("EXEC").startswith(b"-EXECABORT")
        assert client.call("CONFIG", "SET", "stop-writes-on-bgsave-error", "no") == b"+OK\r\n"
        assert client.call("SET", "a", "4") == b"+OK\r\n"
        assert client.call("CONFIG", "SET", "stop-writes-on-bgsave-error", "yes") == b"+OK\r\n"
        assert client.call("SET", "a", "5").startswith(b"-MISCONF")
        assert client.call("SHUTDOWN").startswith(b"-ERR Errors trying to SHUTDOWN")
        if shards == 1:
            (blocked / "full").rmdir()
            blocked.rmdir()
        else:
            folder.unlink()
        assert client.call("SAVE") == b"+OK\r\n"
        assert client.call("SET", "a", "6") == b"+OK\r\n"
    assert machine.end() == 0


def test_save_points_save_in_the_background(machine: Machine) -> None:
    with machine.start(1, save="1 3") as client:
        client.call("MSET", "a", "1", "b", "1")
        time.sleep(1.5)
        assert not (machine.directory / "dump.rdb").exists()
        client.call("SET", "c", "1")
        until((machine.directory / "dump.rdb").exists, WAIT_SECONDS, ignoring=())
        until(
            lambda: field(machine.server, "rdb_changes_since_last_save") == "0",
            WAIT_SECONDS,
            ignoring=(),
        )


def test_bgsave_within_exec_is_scheduled(machine: Machine) -> None:
    with machine.start(1) as client:
        client.call("MULTI")
        client.call("SET", "a", "1")
        client.call("BGSAVE")
        assert client.call("EXEC") == b"*2\r\n+OK\r\n+Background saving scheduled\r\n"
        until((machine.directory / "dump.rdb").exists, WAIT_SECONDS, ignoring=())
        client.call("CONFIG", "SET", "rdb-key-save-delay", "10000000")
        client.call("DEBUG", "POPULATE", "100")
        assert client.call("BGSAVE") == b"+Background saving started\r\n"
        assert client.call("BGSAVE") == b"-ERR Background save already in progress\r\n"
        assert client.call("SAVE") == b"-ERR Background save already in progress\r\n"
        client.call("CONFIG", "SET", "rdb-key-save-delay", "0")
    assert machine.end() == 0


def test_what_is_exported_is_one_file_that_any_server_imports(
    machine: Machine, tmp_path: Path
) -> None:
    with machine.start(3) as client:
        digest = fill(client)
        shardctl(machine.server, "export", tmp_path).check_returncode()
    machine.end()
    exported = tmp_path / "dump.rdb"
    again = shardctl(None, "export", tmp_path / "again.rdb", "--data", machine.directory)
    again.check_returncode()
    assert (tmp_path / "again.rdb").stat().st_size == exported.stat().st_size
    with machine.start(2) as client:
        client.call("FLUSHALL")
    machine.end()
    shardctl(None, "import", exported, machine.directory, "--force").check_returncode()
    with machine.start(2) as client:
        assert client.call("DEBUG", "DIGEST") == digest


@pytest.mark.parametrize("shards", [1, 2])
def test_flushall_is_answered_when_no_start_brings_back_the_data(
    machine: Machine, shards: int
) -> None:
    """Regression: a kill within 250 ms of FLUSHALL's reply brought the data back."""
    ways = (
        [("FLUSHALL",)],
        [("MULTI",), ("FLUSHALL",), ("SET", "a", 1), ("EXEC",)],
        [("EVAL", "return redis.call('flushall')", "0")],
        [("MULTI",), ("FLUSHALL",), ("CONFIG", "GET", "save"), ("EXEC",)],
    )
    with machine.start(shards) as client:
        for commands in ways:
            assert client.call("MSET", "one", "what was", "two", "deleted") == b"+OK\r\n"
            assert client.call("SAVE") == b"+OK\r\n"
            files = list(machine.directory.rglob("dump.rdb"))
            assert len(files) == shards + (shards > 1)  # and their merged copy
            assert any(b"what was" in file.read_bytes() for file in files)
            client.pipeline(commands)
            assert not any(b"what was" in file.read_bytes() for file in files), commands


@pytest.mark.parametrize("save", ["", NEVER])
def test_flushall_ends_a_save_in_the_background(machine: Machine, save: str) -> None:
    """FLUSHALL cancels a running BGSAVE, whose data is now obsolete.

    If save points are configured, an empty snapshot is then written. Otherwise the old file stays.
    """
    path = machine.directory / "dump.rdb"
    with machine.start(1, save=save) as client:
        client.call("DEBUG", "POPULATE", "100")
        assert client.call("SAVE") == b"+OK\r\n"
        full = path.stat().st_size
        client.call("CONFIG", "SET", "rdb-key-save-delay", "10000000")
        assert client.call("BGSAVE") == b"+Background saving started\r\n"
        assert client.call("FLUSHALL") == b"+OK\r\n"
        client.call("CONFIG", "SET", "rdb-key-save-delay", "0")
        until(
            lambda: field(machine.server, "rdb_bgsave_in_progress") == "0",
            WAIT_SECONDS,
            ignoring=(),
        )
        assert field(machine.server, "rdb_last_bgsave_status") == "ok"
        if save:
            until(lambda: path.stat().st_size < full, WAIT_SECONDS, ignoring=())
            until(
                lambda: field(machine.server, "rdb_changes_since_last_save") == "0",
                WAIT_SECONDS,
                ignoring=(),
            )
        else:
            assert path.stat().st_size == full
        assert not list(machine.directory.glob("temp-*"))
        assert client.call("SET", "a", "1") == b"+OK\r\n"


@pytest.mark.parametrize("shards", [1, 3])
def test_a_save_ends_in_the_directory_where_it_began(
    machine: Machine, shards: int, tmp_path: Path
) -> None:
    with machine.start(shards, "--enable-protected-configs", "yes") as client:
        client.call("SET", "a", "1")
        assert client.call("SAVE") == b"+OK\r\n"
        digest = fill(client)
        client.call("CONFIG", "SET", "rdb-key-save-delay", "1000")
        assert client.call("BGSAVE") == b"+Background saving started\r\n"
        for name, value in ("dir", str(tmp_path)), ("dbfilename", "other"):
            assert client.call("CONFIG", "SET", name, value) == b"+OK\r\n"
        client.call("CONFIG", "SET", "rdb-key-save-delay", "0")
        until(
            lambda: field(machine.server, "rdb_bgsave_in_progress") == "0",
            WAIT_SECONDS,
            ignoring=(),
        )
        assert field(machine.server, "rdb_last_bgsave_status") == "ok"
    crash(machine.server, "shard0")  # all shards must load from the old directory
    machine.server.wait_until_loaded()
    with machine.server.client() as client:
        assert client.call("DEBUG", "DIGEST") == digest
    assert not list(tmp_path.iterdir())
    machine.end(signal.SIGKILL)
    with machine.start(shards) as client:
        assert client.call("DEBUG", "DIGEST") == digest


def test_a_save_fails_if_a_file_of_it_is_deleted(machine: Machine) -> None:
    """A save must fail if one shard's temporary file is deleted while it runs.

    If it succeeded, the snapshot would mix new files of some shards with older files of others.
    """
    with machine.start(3, save="") as client:
        digest = fill(client)
        assert client.call("SAVE") == b"+OK\r\n"
        client.call("FLUSHALL")
        client.call("DEBUG", "POPULATE", "100", "other")
        client.call("CONFIG", "SET", "rdb-key-save-delay", "10000")
        assert client.call("BGSAVE") == b"+Background saving started\r\n"
        next(machine.directory.glob("shard-1/temp-*")).unlink()
        client.call("CONFIG", "SET", "rdb-key-save-delay", "0")
        until(
            lambda: field(machine.server, "rdb_last_bgsave_status") == "err",
            WAIT_SECONDS,
            ignoring=(),
        )
    machine.end(signal.SIGKILL)
    with machine.start(3) as client:
        assert client.call("DEBUG", "DIGEST") == digest


def test_who_gives_up_a_save_does_not_wait_for_a_slow_disk(machine: Machine) -> None:
    """FLUSHALL cancels a background save without waiting for its blocked disk write.

    A FIFO that nobody reads simulates the slow disk. A second FLUSHALL does not wait either.
    """
    with machine.start(1, save="") as client:
        (pid,) = machine.server.shard_pids().values()
        path = machine.directory / f"temp-{pid}.rdb"
        os.mkfifo(path)
        disk = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            client.call("SET", "a", random.randbytes(1 << 20))
            assert client.call("BGSAVE") == b"+Background saving started\r\n"
            until(
                lambda: bool(select.select([disk], [], [], 0)[0]), WAIT_SECONDS, ignoring=()
            )  # until the shard's thread is writing
            for _ in range(2):
                assert client.call("FLUSHALL") == b"+OK\r\n"
                assert client.call("SET", "b", "1") == b"+OK\r\n"
            assert client.call("GET", "b") == b"$1\r\n1\r\n"
            assert field(machine.server, "rdb_bgsave_in_progress") == "1"
        finally:
            os.close(disk)
        until(
            lambda: field(machine.server, "rdb_bgsave_in_progress") == "0",
            WAIT_SECONDS,
            ignoring=(),
        )
        assert client.call("SAVE") == b"+OK\r\n"
        assert not list(machine.directory.glob("temp-*"))


@pytest.mark.parametrize("log", ["yes", "no"])
def test_the_end_does_not_wait_for_a_rewrite_of_the_log(machine: Machine, log: str) -> None:
    with machine.start(1, "--appendonly", log) as client:
        client.call("MSET", *map(str, range(200)))
        digest = client.call("DEBUG", "DIGEST")
        client.call("CONFIG", "SET", "rdb-key-save-delay", "10000000")
        assert client.call("BGREWRITEAOF").startswith(b"+Background append only file rewriting")
        until(
            lambda: field(machine.server, "aof_rewrite_in_progress") == "1",
            WAIT_SECONDS,
            ignoring=(),
        )
        client.call("CONFIG", "SET", "rdb-key-save-delay", "0")
    assert machine.end() == 0
    with machine.start(1, "--appendonly", log) as client:
        assert client.call("DEBUG", "DIGEST") == digest


LIBRARY = b"#!lua name=counted\nredis.register_function('twice', function() return 2 end)"


@pytest.mark.parametrize("shards", [1, 3])
@pytest.mark.parametrize(
    "options",
    [(), ("--appendonly", "yes"), ("--appendonly", "yes", "--aof-use-rdb-preamble", "no")],
    ids=["rdb", "aof", "aof-of-commands"],
)
def test_functions_come_back(machine: Machine, shards: int, options: tuple[str, ...]) -> None:
    with machine.start(shards, *options) as client:
        assert client.call("FUNCTION", "LOAD", LIBRARY) == b"$7\r\ncounted\r\n"
        if options:
            assert client.call("BGREWRITEAOF").startswith(b"+")
            until(
                lambda: field(machine.server, "aof_rewrite_in_progress") == "0",
                WAIT_SECONDS,
                ignoring=(),
            )
        assert machine.end() == 0
    with machine.start(shards, *options) as client:
        assert [client.call("FCALL", "twice", 1, key) for key in "abcdef"] == [b":2\r\n"] * 6
