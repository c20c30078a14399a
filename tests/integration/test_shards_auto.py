"""`shards auto`: which servers have it, what turns it off, and that both survive a restart."""

import os

import pytest

from actors.system.container import processors
from tests.support.moving import Load
from tests.support.patience import until
from tests.support.shapes import reshape, restart, shape_of, summary
from tests.support.shardctl import as_json

OK = b"+OK\r\n"
AOF, RDB = ("--appendonly", "yes"), ("--save", "3600 1")


def call(server, *command):
    with server.client(60) as client:
        return client.call(*command)


def is_batch(server):
    policies = {os.sched_getscheduler(pid) for pid in server.shard_pids().values()}
    assert policies == {os.sched_getscheduler(server.worker_pids()[0])}
    return policies == {os.SCHED_BATCH}


@pytest.mark.parametrize("extra", [AOF, RDB, ()], ids=["aof", "rdb", "none"])
def test_new_data_splits_and_merges_and_a_restart_keeps_its_shape(own_server, extra):
    server = own_server(shards=0, workers=1, extra=extra)
    assert summary(server) == ("auto", 1)
    call(server, "DEBUG", "POPULATE", 2000)
    if extra == AOF:
        call(server, "BGREWRITEAOF")  # POPULATE is not logged
    for count in (3, 1):
        with Load(server, seed=count):
            reshape(server, count)
        assert call(server, "CONFIG", "GET", "shards").endswith(b"\n%d\r\n" % count)
        assert is_batch(server) == (count + 1 > processors())
        digest = call(server, "DEBUG", "DIGEST")
        restart(server)
        assert summary(server) == ("auto", count)
        assert not extra or call(server, "DEBUG", "DIGEST") == digest
    assert "forced by DEBUG RESHAPE" in server.info("shards")


def test_existing_data_keeps_its_count_until_it_opts_in(own_server):
    server = own_server(shards=3, workers=1, extra=RDB)
    assert b"shards auto is off" in call(server, "DEBUG", "RESHAPE", 1)
    restart(server, shards=0)
    assert summary(server) == ("fixed", 3)
    restart(server, shards="auto")
    assert summary(server) == ("auto", 3)
    restart(server, shards=0)
    assert summary(server) == ("auto", 3)
    restart(server, shards=2)
    restart(server, shards=0)
    assert summary(server) == ("fixed", 2)


def test_a_count_set_at_run_time_stays(own_server):
    server = own_server(shards=0, workers=1)
    assert call(server, "CONFIG", "SET", "shards", 1) == OK
    restart(server)
    assert summary(server) == ("fixed", 1)
    assert call(server, "CONFIG", "SET", "shards", "auto") == OK
    assert call(server, "CONFIG", "GET", "shards").endswith(b"\n1\r\n")
    restart(server)
    assert summary(server) == ("auto", 1)


@pytest.mark.skipif(processors() < 2, reason="one CPU never had a second shard")
@pytest.mark.parametrize("directive", [0, "auto"])
def test_a_move_starts_its_shard_and_turns_the_policy_off(own_server, directive):
    server = own_server(shards=directive, workers=1, extra=AOF)
    assert b"there is no shard 1000" in call(server, "SHARDIS", "MOVE", 1000, "0-99")
    assert b"slots must be" in call(server, "SHARDIS", "MOVE", 1, "20000")
    assert summary(server) == ("auto", 1)
    assert as_json(server, "move", "0-99", "--to", 1)[0]["slots_moved"] == 100
    assert "shards auto is off, because slots were placed by hand" in server.log()
    restart(server)
    assert summary(server) == ("manual", 2)
    assert "CONFIG SET shards auto" in shape_of(server)["outlook"]
    assert call(server, "CONFIG", "SET", "shards", "auto") == OK
    restart(server)
    until(lambda: summary(server)[0] == "auto")
