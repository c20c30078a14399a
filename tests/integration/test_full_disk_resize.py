"""A resize on a nearly full disk is refused, and the server can still write and save."""

from __future__ import annotations

import os
import shutil

from tests.integration.test_full_disk_start import volume as volume
from tests.support.durable import LOGGED, ours, started
from tests.support.moving import move
from tests.support.replicas import call

MIB = 1 << 20
OK = b"+OK\r\n"


def leave_free(volume, size):
    (volume / "filler").write_bytes(bytes(shutil.disk_usage(volume).free - size))


def test_a_move_leaves_room_for_the_aof(volume):
    with started(ours(volume, *LOGGED, shards=2, workers=1)) as server:
        call(server, "SETRANGE", "a", 10 * MIB, "x")  # on shard 1
        leave_free(volume, 20 * MIB)
        assert "disk space" in move(server, "0-16383", 0)["error"]
        assert b"disk space" in call(server, "CONFIG", "SET", "shards", 3)
        assert call(server, "SET", "b", 1) == OK
        (volume / "filler").unlink()
        assert move(server, "0-16383", 0)["state"] == "done"


def test_a_second_shard_needs_room_for_the_merged_copy(volume):
    with started(ours(volume, shards=1, workers=1)) as server:
        call(server, "CONFIG", "SET", "save", "3600 1")
        call(server, "SET", "a", os.urandom(2 * MIB))
        assert call(server, "SAVE") == OK
        leave_free(volume, 3 * MIB)
        assert b"rdb-merged-copy no" in call(server, "CONFIG", "SET", "shards", 2)
        assert call(server, "CONFIG", "SET", "rdb-merged-copy", "no") == OK
        assert call(server, "CONFIG", "SET", "shards", 2) == OK
