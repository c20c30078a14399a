"""Tests how real servers elect a primary when min-sync-replicas is on."""

from __future__ import annotations

import os
import signal

import pytest

from replication.election.ballot import FIELD, Ballot
from replication.election.rules import VARIABLE
from tests.sentinel.fleet import Fleet
from tests.sentinel.groups import SERVER, Group, wipe
from tests.support import processes
from tests.support.replicas import info
from tests.support.servers import free_ports

pytestmark = pytest.mark.distributed
ON = ("min-sync-replicas 1",)


@pytest.fixture
def fleet():
    with Fleet() as fleet:
        yield fleet


def await_active(group):
    """Wait until all three servers replicate synchronously, and return them, primary first.

    The sentinel must have seen this too. Each server must also report that it still has every write
    that it has acknowledged.
    """

    def is_whole():
        _, cached = group.sentinel.ask("SENTINEL INFO-CACHE main")
        texts = [text or "" for _, text in cached]
        return sum("sync_guarantee:active" in x and "is_current=1" in x for x in texts) == 3

    primary = group.primary()
    group.until(lambda: all(info(one)["sync_guarantee"] == "active" for one in group.servers))
    group.until(lambda: all(info(one)["sentinel_state"] == "ready" for one in group.servers))
    group.until(is_whole)
    return primary, *(one for one in group.servers if one is not primary)


def await_reason(group, server, words):
    group.until(lambda: words in info(server).get("sync_guarantee_reason", ""))


def increment(group, server, expected):
    group.until(lambda: server.ask("INCR n").isdigit())
    assert server.ask("GET n") == str(expected)


@pytest.mark.safety
def test_only_an_election_changes_the_primary(fleet):
    group = Group(fleet, lines=[ON] * 3)
    a, b, _ = await_active(group)
    increment(group, a, 1)
    for server, line in (b, "REPLICAOF NO ONE"), (a, "FAILOVER"):
        assert "not allowed with min-sync-replicas" in server.ask(line)
    assert a.ask("SHARDIS ELECT PROMISE 1 late").startswith("STALE")
    assert b.ask("SHARDIS ELECT LEAD 99 unasked").startswith("STALE")
    assert b.ask("SHARDIS ELECT PROMISE -1 leader") == "ERR syntax error"

    assert group.sentinel.ask("SENTINEL FAILOVER main") == "OK"
    group.until(lambda: group.sentinel.primary_port() != a.port)
    second, *_ = await_active(group)
    increment(group, second, 2)
    assert "sync_full:0" in second.ask("INFO stats")

    shard = next(
        pid for pid in second.pids() if processes.process(pid).name.startswith("shardis-s0")
    )
    os.kill(shard, signal.SIGKILL)
    group.until(lambda: group.sentinel.primary_port() != second.port)
    third, replica, _ = await_active(group)
    increment(group, third, 3)

    # An election's leader dies after one replica has promised its epoch and stopped replicating.
    epoch = Ballot.parse(info(third)[FIELD]).epoch
    group.until(lambda: Ballot.parse(replica.ask(f"SHARDIS ELECT PROMISE {epoch + 5} dead")))
    group.until(lambda: Ballot.parse(info(replica)[FIELD]).epoch > epoch + 5)
    assert await_active(group)[0] is third
    group.check("GET n", "3")


def test_the_highest_position_wins_and_hands_over(fleet):
    group = Group(fleet, lines=[ON, (*ON, "replica-priority 0"), ON])
    a, b, c = await_active(group)
    assert c.ask("CONFIG SET masterauth wrong") == "OK"
    assert c.ask("CLIENT KILL TYPE master") == "1"
    increment(group, a, 1)
    group.until(lambda: b.ask("GET n") == "1")
    a.crash()
    assert c.ask("GET n") is None
    with c.client() as client:
        client.call("CONFIG", "SET", "masterauth", "")
    group.until(lambda: info(c)["role"] == "master")
    assert "Elected as the primary" in b.log()
    increment(group, c, 2)


def test_several_restarts_wait_for_all_members_or_the_operator(fleet):
    group = Group(fleet, lines=[(*ON, "appendfsync always")] * 3)
    a, b, c = await_active(group)
    increment(group, a, 1)
    for one in b, c:
        one.crash()
    a.crash()
    wipe(c)
    for one in group.servers:
        one.start(wait=False)
    assert await_active(group)[0] is a
    group.check("GET n", "1")

    for one in group.servers:
        one.crash()
    for one in b, c:
        one.start(wait=False)
    group.until(lambda: all(",mode=2," in info(one)[FIELD] for one in (b, c)))
    assert group.sentinel.ask("SENTINEL FAILOVER main").startswith("NOGOODSLAVE")
    assert c.ask("SHARDIS ACCEPT-LOSS") == "OK"
    increment(group, c, 2)


def test_it_is_turned_on_and_off_while_the_group_runs(fleet):
    group = Group(fleet)
    a, votes = group.primary(), group.sentinel.ask("SENTINEL LEADER-EPOCH main")
    assert not [name for name in info(a) if name.startswith("sync_g") or name == FIELD]
    loner = group.servers[2]
    assert loner.ask("ACL SETUSER default -shardis|share") == "OK"  # so that settings stay local
    for server in group.servers[:2]:
        assert server.ask("CONFIG SET min-sync-replicas 1") == "OK"
    await_reason(group, a, f"{loner.port} has min-sync-replicas 0")
    increment(group, a, 1)
    assert loner.ask("CONFIG SET min-sync-replicas 1") == "OK"
    await_reason(group, a, "denies SHARDIS SHARE")
    for server in group.servers:
        server.ask("ACL SETUSER default +@all")
    assert await_active(group)[0] is a
    assert group.sentinel.ask("SENTINEL LEADER-EPOCH main") == votes

    assert a.ask("ACL SETUSER default -shardis|elect") == "OK"
    await_reason(group, a, "may not run SHARDIS ELECT")
    assert a.ask("ACL SETUSER default +@all") == "OK"
    await_active(group)

    a.crash()
    group.until(lambda: group.sentinel.primary_port() != a.port)
    second = next(one for one in group.servers if one.port == group.sentinel.primary_port())
    assert "Elected as the primary" in second.log()
    increment(group, second, 2)
    assert second.ask("CONFIG SET min-sync-replicas 0") == "OK"
    assert FIELD not in info(second)


def test_only_listed_members_confirm_writes_whatever_address_they_announce(fleet):
    lines = *ON, "sync-replicas-timeout 1000", "replica-announce-ip localhost"
    group = Group(fleet, lines=[lines] * 3)
    a = group.servers[0]
    group.until(lambda: a.ask("INCR n") == "1")
    stranger = fleet.add("shardis", *SERVER, *ON, f"replicaof 127.0.0.1 {a.port}")
    await_reason(group, a, f"{stranger.port} acts as a member")
    group.until(lambda: stranger.ask("GET n") == "1")
    group.until(lambda: info(a, "clients")["sync_replicas"] == "2")
    for one in group.servers[1:]:
        one.crash()
    group.until(lambda: info(a, "clients")["sync_replicas"] == "0")
    group.until(lambda: a.ask("INCR n").startswith("NOREPLICAS"))
    assert info(a)["connected_slaves"] == "1"


def test_under_a_redis_sentinel_it_is_inactive_and_the_group_fails_over(fleet):
    group = Group(fleet, lines=[ON] * 3, sentinel="theirs")
    a = group.primary()
    await_reason(group, a, "lacks SENTINEL LEADER-EPOCH")
    group.write("SET n 1")
    group.until(lambda: group.sentinel.ask("SENTINEL FAILOVER main") == "OK")
    group.until(lambda: group.sentinel.primary_port() != a.port)
    second = next(one for one in group.servers if one.port == group.sentinel.primary_port())
    increment(group, second, 2)


def test_a_listed_redis_replica_confirms_no_write(fleet):
    first = free_ports(4)
    ports = range(first, first + 3)
    member = *SERVER, *ON, "sentinel-group main", f"sentinel-addresses 127.0.0.1:{first + 3}"
    member += ("sentinel-servers " + " ".join(f"127.0.0.1:{port}" for port in ports),)

    def start(kind, port, *lines):
        process = fleet.add(kind, f"port {port}", *lines)
        process.port = port
        return process

    olds = [start("redis", port, f"replicaof 127.0.0.1 {first}") for port in ports[1:]]
    primary = start("shardis", first, *member)
    start("ours", first + 3, f"sentinel monitor main 127.0.0.1 {first} 1")
    fleet.until(lambda: info(primary)["sentinel_state"] == "asking")
    await_reason(fleet, primary, "is Redis")
    assert primary.ask("REPLICAOF NO ONE") == "OK"
    fleet.until(lambda: all(info(one)["master_link_status"] == "up" for one in olds))
    assert primary.ask("WAIT 2 0") == "2"
    assert primary.ask("INCR n").startswith("NOREPLICAS")
    assert info(primary, "clients")["sync_replicas"] == "0"

    for count, old in enumerate(olds, 1):
        old.crash()
        new = start("shardis", old.port, *member)
        increment(fleet, primary, count)
        fleet.until(lambda new=new: info(new)["sentinel_state"] == "ready")
    fleet.until(lambda: info(primary)["sync_guarantee"] == "active")
    assert "Stopping for the election" not in primary.log(1000)


@pytest.mark.safety
@pytest.mark.parametrize("skipped", ["", "abstain"])
def test_the_only_replica_with_a_write_is_awaited_unless_a_test_skips_that_rule(
    fleet, monkeypatch, skipped
):
    monkeypatch.setenv(VARIABLE, skipped)
    group = Group(fleet, lines=[ON] * 3)
    a, b, c = await_active(group)
    assert c.ask("CONFIG SET masterauth wrong") == "OK"
    assert c.ask("CLIENT KILL TYPE master") == "1"
    increment(group, a, 1)
    for one in a, b:
        one.crash()
    with c.client() as client:
        client.call("CONFIG", "SET", "masterauth", "")
    wipe(b)
    b.start(wait=False)
    if skipped:
        group.until(lambda: c.ask("INCR n") == "1")
    else:
        group.until(lambda: ",mode=2," in info(b)[FIELD])
        assert group.sentinel.ask("SENTINEL FAILOVER main").startswith("NOGOODSLAVE")
        a.start(wait=False)
        increment(group, a, 2)


def test_the_guarantee_is_inactive_while_a_sentinel_cannot_act(fleet):
    group = Group(fleet, lines=[(*ON, "user blind on >p +@all -ping &*")] * 3)
    a, *_ = await_active(group)
    assert group.sentinel.ask("SENTINEL SET main down-after-milliseconds 600000") == "OK"
    assert group.sentinel.ask("SENTINEL SET main auth-user blind auth-pass p") == "OK"
    await_reason(group, a, "cannot log in to the primary")
    assert group.sentinel.ask("SENTINEL REMOVE main") == "OK"
    await_reason(group, a, "does not monitor")
    assert a.ask("CONFIG SET sentinel-auth-pass typo") == "OK"
    await_reason(group, a, "rejects sentinel-auth-pass")


def test_replicas_cannot_be_writable_under_the_guarantee(fleet):
    group = Group(fleet, lines=[("replica-read-only no",)] * 3)
    a = group.primary()
    b = next(one for one in group.servers if one is not a)
    increment(group, a, 1)
    group.until(lambda: b.ask("GET n") == "1")
    assert b.ask("SET n local") == "OK"
    assert "requires replica-read-only yes" in a.ask("CONFIG SET min-sync-replicas 1")
    assert a.ask("CONFIG SET replica-read-only yes min-sync-replicas 1") == "OK"
    group.until(lambda: b.ask("GET n") == "1")
    increment(group, await_active(group)[0], 2)
    assert "requires replica-read-only yes" in b.ask("CONFIG SET slave-read-only no")


def test_a_sentinel_that_watches_a_replica_ends_the_guarantee(fleet):
    group = Group(fleet, lines=[ON] * 3)
    a, b, _ = await_active(group)
    assert group.sentinel.ask("SENTINEL REMOVE main") == "OK"
    assert group.sentinel.ask(f"SENTINEL MONITOR main 127.0.0.1 {b.port} 1") == "OK"
    for one in a, b:
        await_reason(group, one, "do not name this group's primary")
