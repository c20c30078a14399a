"""Deleting dump.rdb empties Redis. With several shards, the keys must not silently come back."""

from __future__ import annotations

import pytest

from tests.integration.test_first_aof import OK, holds, save_alone, write
from tests.support.durable import LOGGED, ours, started
from tests.support.replicas import call
from tests.support.servers import ServerError
from tests.support.shardctl import shardctl

pytestmark = [pytest.mark.extended, pytest.mark.safety]


@pytest.fixture
def data(tmp_path):
    """The directory of two shards, whose dump.rdb is now called moved."""
    save_alone(tmp_path, 2)
    (tmp_path / "dump.rdb").rename(tmp_path / "moved")
    return tmp_path


@pytest.mark.sample
def test_every_start_refuses_until_the_file_is_back(data):
    for shards, options in ("auto", ()), (1, ()), (2, LOGGED):
        server = ours(data, *options, shards=shards)
        with pytest.raises(ServerError, match=r"deleted or moved.*To keep.*empty"), started(server):
            pass
    assert "deleted or moved" in " ".join(shardctl(None, "doctor", "--data", data).stdout.split())
    (data / "moved").rename(data / "dump.rdb")
    with started(ours(data, shards=2)) as server:
        assert holds(server, b"new")


def test_the_advice_to_keep_the_data_works(data):
    for options in ("--rdb-merged-copy", "no"), ():
        with started(ours(data, *options, shards=2)) as server:
            assert holds(server, b"new")


def test_the_advice_to_start_empty_works(data):
    for path in (*data.glob("shard-*/dump.rdb"), data / "shards.manifest"):
        path.unlink()
    with started(ours(data, shards=2)) as server:
        assert call(server, "DBSIZE") == b":0\r\n"


def test_a_start_from_the_aof_needs_no_snapshot(tmp_path):
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        write(server, b"new")
        assert call(server, "SAVE") == OK
    (tmp_path / "dump.rdb").unlink()
    with started(ours(tmp_path, *LOGGED, shards=2)) as server:
        assert holds(server, b"new")


def test_a_backup_job_may_move_the_file_away_between_saves(tmp_path):
    with started(ours(tmp_path, shards=2)) as server:
        for value in b"old", b"new":
            (tmp_path / "dump.rdb").unlink(missing_ok=True)
            write(server, value)
            assert call(server, "SAVE") == OK
    with started(ours(tmp_path, shards=2)) as server:
        assert holds(server, b"new")
