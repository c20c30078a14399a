"""REPLICAOF NO ONE keeps the writes that wait behind a slow script on the replica."""

from __future__ import annotations

import time

import pytest

from tests.support.patience import until
from tests.support.replicas import OK, PATIENCE_SECONDS, call, follow, info, running
from tests.support.resp_client import encode

pytestmark = pytest.mark.extended

TWO_SECONDS = "local began = os.clock() while os.clock() < began + 2 do end"
ALL_WRITES = b"*2\r\n$2\r\n20\r\n$2\r\n20\r\n"


@pytest.fixture(params=[1, 2])
def pair(request):
    with running(shards=1) as primary, running(shards=request.param) as replica:
        follow(replica, primary)
        yield primary, replica


def write(primary):
    for key in "ab" * 20:
        assert call(primary, "INCR", key).startswith(b":")


def test_a_promotion_waits_for_them(pair):
    primary, replica = pair
    call(replica, "CONFIG", "SET", "busy-reply-threshold", 60_000)
    with replica.client(PATIENCE_SECONDS) as reader, replica.client(PATIENCE_SECONDS) as admin:
        admin.call("PING")
        reader.send(encode("EVAL_RO", TWO_SECONDS, 1, "a"))
        write(primary)
        time.sleep(0.5)  # for the writes to arrive, which a busy replica does not confirm
        assert admin.call("REPLICAOF", "NO", "ONE") == OK
        assert admin.call("MGET", "a", "b") == ALL_WRITES
        assert reader.read_reply() == b"$-1\r\n"


def test_a_promotion_is_refused_while_the_script_is_busy(pair):
    primary, replica = pair
    call(replica, "CONFIG", "SET", "busy-reply-threshold", 50)
    with replica.client() as reader:
        reader.send(encode("EVAL_RO", "while true do end", 1, "a"))
        until(lambda: call(replica, "PING").startswith(b"-BUSY "))
        write(primary)
        assert call(replica, "REPLICAOF", "NO", "ONE").startswith(b"-BUSY ")
        assert call(replica, "SCRIPT", "KILL") == OK
        assert reader.read_reply().startswith(b"-ERR Script killed")
    until(lambda: call(replica, "MGET", "a", "b") == ALL_WRITES)
    assert call(replica, "REPLICAOF", "NO", "ONE") == OK


def test_a_paused_replica_can_be_promoted(pair):
    primary, replica = pair
    assert call(replica, "CLIENT", "PAUSE", 600_000, "WRITE") == OK
    write(primary)
    assert call(replica, "REPLICAOF", "NO", "ONE") == OK
    assert info(replica)["role"] == "master"
