"""REPLICAOF NO ONE keeps the writes that wait behind a slow script or process on the replica."""

from __future__ import annotations

import time

import pytest

from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import OK, PATIENCE_SECONDS, call, follow, info, pid_of, running
from tests.support.resp_client import encode

pytestmark = pytest.mark.extended

TWO_SECONDS = "local began = os.clock() while os.clock() < began + 2 do end"
PLAIN = [("REPLICAOF", "NO", "ONE")]
SENTINELS = [("MULTI",), ("SLAVEOF", "NO", "ONE"), ("EXEC",)]
ALL_WRITES = b"*2\r\n$2\r\n20\r\n$2\r\n20\r\n"


@pytest.fixture(params=[1, 2])
def pair(request):
    with running(shards=1) as primary, running(shards=request.param) as replica:
        follow(replica, primary)
        yield primary, replica


def write(primary):
    for key in "ab" * 20:
        assert call(primary, "INCR", key).startswith(b":")


@pytest.mark.parametrize("promotion", [PLAIN, SENTINELS], ids=["plain", "in MULTI"])
def test_a_promotion_waits_for_them(pair, promotion):
    primary, replica = pair
    call(replica, "CONFIG", "SET", "busy-reply-threshold", 60_000)
    with replica.client(PATIENCE_SECONDS) as reader, replica.client(PATIENCE_SECONDS) as admin:
        admin.call("PING")
        reader.send(encode("EVAL_RO", TWO_SECONDS, 1, "a"))
        write(primary)
        time.sleep(0.5)  # for the writes to arrive, which a busy replica does not confirm
        assert admin.pipeline(promotion)[-1].endswith(OK)
        assert info(replica)["role"] == "master"
        assert admin.call("MGET", "a", "b") == ALL_WRITES
        assert reader.read_reply() == b"$-1\r\n"


@pytest.mark.parametrize("threshold_ms", [50, 3000], ids=["before it", "while it waits"])
def test_a_promotion_is_refused_if_the_script_becomes_busy(pair, threshold_ms):
    primary, replica = pair
    call(replica, "CONFIG", "SET", "busy-reply-threshold", threshold_ms)
    with replica.client() as reader:
        reader.send(encode("EVAL_RO", "while true do end", 1, "a"))
        time.sleep(0.5)  # for the script to begin
        write(primary)
        time.sleep(0.5)
        assert call(replica, "REPLICAOF", "NO", "ONE").startswith(b"-BUSY ")
        assert call(replica, "SCRIPT", "KILL") == OK
        assert reader.read_reply().startswith(b"-ERR Script killed")
    until(lambda: call(replica, "MGET", "a", "b") == ALL_WRITES)
    assert call(replica, "REPLICAOF", "NO", "ONE") == OK


@pytest.mark.parametrize("process", ["shard0", "replicator"])
def test_a_promotion_waits_for_a_stopped_process(pair, process):
    primary, replica = pair
    call(replica, "CONFIG", "SET", "health-grace-period", 0)
    with replica.client(PATIENCE_SECONDS) as admin:
        with stopped(pid_of(replica, process)):
            write(primary)
            time.sleep(0.5)
            admin.send(encode(*PLAIN[0]))
            time.sleep(3)
        assert admin.read_reply() == OK
        assert admin.call("MGET", "a", "b") == ALL_WRITES


def test_a_paused_replica_can_be_promoted(pair):
    primary, replica = pair
    assert call(replica, "CLIENT", "PAUSE", 600_000, "WRITE") == OK
    write(primary)
    assert call(replica, "REPLICAOF", "NO", "ONE") == OK
    assert info(replica)["role"] == "master"
