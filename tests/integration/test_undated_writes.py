"""`restore --at` refuses a time at which the AOF had no timestamps."""

from __future__ import annotations

import time

import pytest

from persistence.aof.annotations import SEARCH_BYTES, may_have_timestamps
from tests.support.backups import run
from tests.support.durable import LOGGED, ours, started
from tests.support.patience import until
from tests.support.replicas import call

pytestmark = pytest.mark.long

DIRECTIVE = "aof-timestamp-enabled"


def finished_second():
    second = int(time.time())
    until(lambda: time.time() > second + 1)
    return second


@pytest.mark.parametrize(("shards", "by_restart"), [(2, False), (1, True), (2, True)])
def test_only_the_period_without_timestamps_is_refused(tmp_path, shards, by_restart):
    (data := tmp_path / "data").mkdir()
    with started(ours(data, *LOGGED, f"--{DIRECTIVE}", "yes", shards=shards)) as server:
        call(server, "MSET", "a", 1, "b", 1)
        before = finished_second()
        if not by_restart:
            call(server, "CONFIG", "SET", DIRECTIVE, "no")
            call(server, "DEL", "a")
    with started(ours(data, *LOGGED, shards=shards)) as server:
        during = finished_second()
        call(server, "FLUSHALL")
        call(server, "CONFIG", "SET", DIRECTIVE, "yes")
        after = finished_second()
        run("backup", backup := tmp_path / "backup", "-p", server.port)
    assert "was off" in run("restore", backup, tmp_path / "during", "--at", during, code=1)
    for second, keys in ((before, 2), (after, 0)):
        run("restore", backup, restored := tmp_path / str(second), "--at", second)
        assert f"loaded {keys} keys" in run("backup", "--verify", restored)


@pytest.mark.parametrize("before", [0, *range(SEARCH_BYTES - 5, SEARCH_BYTES + 2)])
def test_a_timestamp_is_found_across_two_reads(tmp_path, before):
    path = tmp_path / "incr.aof"
    for comment, is_found in ((b"#TS:7", True), (b"#ERA", False)):
        path.write_bytes(b"\n" * before + comment + b"\r\n")
        assert may_have_timestamps(path) == is_found
