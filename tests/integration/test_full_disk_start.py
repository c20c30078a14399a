"""A start on a full disk loses nothing, and needs no space to load an AOF that awaits renaming."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess

import pytest

from tests.support.durable import LOGGED, digest, ours, started
from tests.support.patience import until
from tests.support.replicas import call, info
from tests.support.servers import ServerError

pytestmark = pytest.mark.extended


@pytest.fixture
def volume(tmp_path):
    if subprocess.call(["mount", "-t", "tmpfs", "-osize=64m", "none", tmp_path]):
        pytest.skip("no permission to create network namespaces")
    yield tmp_path
    subprocess.check_call(["umount", "--lazy", tmp_path])


def fill(volume):
    with contextlib.suppress(OSError), (volume / "filler").open("ab", buffering=0) as file:
        while True:
            file.write(bytes(1 << 20))


@pytest.mark.parametrize(("before", "after"), [(1, 2), (3, 2), (2, 1)])
@pytest.mark.parametrize(("is_auto", "is_killed"), [(False, True), (True, True), (False, False)])
def test_a_start_after_a_resize_needs_no_free_space(volume, before, after, is_auto, is_killed):
    (directory := volume / "data").mkdir()

    def server_with(shards):
        return ours(directory, *LOGGED, *("--shards", "auto") * is_auto, shards=shards, workers=1)

    with started(ours(directory, *LOGGED, shards=before)) as server:
        call(server, "SET", "first", 1)
    with started(server_with(before)) as server:
        call(server, "MSET", *(word for number in range(200) for word in (number, "value")))
        words = ("DEBUG", "RESHAPE") if is_auto else ("CONFIG", "SET", "shards")
        until(lambda: call(server, *words, after) == b"+OK\r\n")
        done = {"shards": str(after), "shape_resizing": "0"}
        until(lambda: done.items() <= info(server, "shards").items())
        call(server, "SET", "last", 1)
        expected = digest(server)
        fill(volume)
        if not is_killed:
            server.stop()
    for _ in range(2):
        fill(volume)
        server = server_with(after)
        try:  # PING gets MISCONF while the disk is full
            server.start(wait=False)
            until(lambda one=server: one.ended or call(one, "GET", "last") == b"$1\r\n1\r\n")
            assert not server.ended, server.log()
            assert digest(server) == expected
        finally:
            server.kill()
    (volume / "filler").unlink()
    with started(server_with(after)) as server:
        assert digest(server) == expected
        assert call(server, "SET", "later", 1) == b"+OK\r\n"


@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize("free_bytes", [0, 3 << 20])
def test_a_start_that_cannot_write_the_first_aof_keeps_the_snapshot(volume, shards, free_bytes):
    (directory := volume / "data").mkdir()
    with started(ours(directory, "--rdbcompression", "no", shards=shards)) as server:
        call(server, "DEBUG", "POPULATE", 1000, "key", 8000)
        assert call(server, "SAVE") == b"+OK\r\n"
        expected = digest(server)
    fill(volume)
    os.truncate(volume / "filler", (volume / "filler").stat().st_size - free_bytes)
    options = *LOGGED, "--rdbcompression", "no"
    refusal = pytest.raises(ServerError, match="No space left on device")
    with refusal, started(ours(directory, *options, shards=shards)):
        pass
    (volume / "filler").unlink()
    with started(ours(directory, *options, shards=shards)) as server:
        assert digest(server) == expected


@pytest.mark.safety
@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize("is_killed", [False, True])
def test_an_unused_aof_keeps_no_space_from_the_next_snapshot(volume, shards, is_killed):
    """The space that is left holds a snapshot, but not beside the AOF's reserve of 8 MB a shard."""
    (directory := volume / "data").mkdir()
    plain = "--rdbcompression", "no", "--rdb-merged-copy", "no"
    with started(ours(directory, *plain, *LOGGED * is_killed, shards=shards)) as server:
        if is_killed:  # leaves the reserve, which a start without the AOF does not need
            assert call(server, "SET", "logged", 1) == b"+OK\r\n"
        else:
            call(server, "DEBUG", "POPULATE", 1000, "key", 8000)
        assert call(server, "SAVE") == b"+OK\r\n"
    fill(volume)
    if not is_killed:
        os.truncate(
            volume / "filler", (volume / "filler").stat().st_size - ((8 * shards + 4) << 20)
        )
        free = shutil.disk_usage(volume).free
        refusal = pytest.raises(ServerError, match="start with --appendonly no")
        with refusal, started(ours(directory, *plain, *LOGGED, shards=shards)):
            pass
        assert shutil.disk_usage(volume).free > free - (1 << 20)
    with started(ours(directory, *plain, shards=shards)) as server:
        assert call(server, "SAVE") == b"+OK\r\n"
