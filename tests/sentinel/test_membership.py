"""Real servers keep their group's data and availability through an operator's mistakes."""

from __future__ import annotations

import os
import shutil
import signal

import pytest

from replication.election.ballot import FIELD, Ballot
from router.control.group.membership.roster import UNRELATED
from shardctl.backup.archive.reader import Archive
from shardctl.backup.archive.stores import open_store
from shardctl.backup.point_in_time import Dataset
from shardctl.lifecycle import accept_loss
from tests.sentinel.fleet import Fleet
from tests.sentinel.groups import Group
from tests.sentinel.test_sync_group import ON, await_active, await_reason, increment
from tests.support.backups import covered_second, following, run
from tests.support.replicas import await_info, info
from tests.support.servers import free_ports

pytestmark = pytest.mark.distributed
BOTH_MODES = pytest.mark.parametrize("lines", [(), ON], ids=["async", "sync"])


@pytest.fixture
def fleet():
    with Fleet() as fleet:
        yield fleet


def formed(fleet, lines):
    """Return a group whose key `n` is 1, and then its servers, primary first."""
    group = Group(fleet, lines=[lines] * 3)
    primary = await_active(group)[0] if lines else group.primary()
    group.write("SET n 1")
    group.until(lambda: len(ids := group_ids(group.servers)) == 1 and ids != {"none"})
    return group, primary, *(one for one in group.servers if one is not primary)


def group_ids(servers):
    return {info(one)["group_id"] for one in servers}


def lone_primary(fleet):
    """Start a group of one server, with the same name, whose epoch is the Unix time."""
    port = free_ports(2)
    member = "sentinel-group main", f"sentinel-addresses 127.0.0.1:{port + 1}"
    server = fleet.add("shardis", f"port {port}", "shards 1", "io-workers 1", *member, *ON)
    sentinel = fleet.add("ours", f"port {port + 1}", f"sentinel monitor main 127.0.0.1 {port} 1")
    server.port, sentinel.port = port, port + 1
    fleet.until(lambda: info(server)["group_id"] != "none")
    return server


def in_transaction(server, line):
    with server.client() as client:
        client.pipeline([("MULTI",), line.split(), ("EXEC",)])


@BOTH_MODES
def test_a_member_copies_no_outsider(fleet, lines):
    group, a, b, _ = formed(fleet, lines)
    outsiders = {
        "belongs to another group": lone_primary(fleet),
        "not a member": fleet.add("shardis", "shards 1", "io-workers 1"),
    }
    fleet.until(lambda: outsiders["not a member"].ask("PING") == "PONG")
    for reason, outsider in outsiders.items():
        line = f"REPLICAOF 127.0.0.1 {outsider.port}"
        for member in a, b:
            assert reason in member.ask(line)
        assert (info(a)["role"], info(b)["master_link_status"]) == ("master", "up")
        in_transaction(b, line)  # as a sentinel sends it
        group.until(
            lambda reason=reason: (
                f"Not following the master: it {reason}" in b.log(200)
                or f"Not following the master: it is {reason}" in b.log(200)
            )
        )
        group.check("GET n", "1")
        assert "sync_full:0" in outsider.ask("INFO stats")
    assert group.primary() is a


def test_a_member_that_starts_with_the_wrong_file_empties_nobody(fleet):
    group, a, b, c = formed(fleet, ())
    group.sentinel.ask("SENTINEL SET main quorum 2")  # no failover
    a.crash()
    impostor = fleet.add("shardis", f"port {a.port}", "shards 1", "io-workers 1")
    impostor.port = a.port
    for one in b, c:
        await_info(one, master_link_error=f"Not following the master: {UNRELATED}")
        assert one.ask("GET n") == "1"


def test_an_unlisted_replica_is_never_promoted(fleet):
    group, a, b, c = formed(fleet, ())
    extra = fleet.add("redis", f"replicaof 127.0.0.1 {a.port}", "replica-priority 1")
    assert group.sentinel.ask("SENTINEL DEBUG info-period 200") == "OK"
    group.until(lambda: group.sentinel.healthy("replicas") == 3)
    a.crash()
    group.until(lambda: group.sentinel.primary_port() != a.port)
    assert group.sentinel.primary_port() in (b.port, c.port)
    assert info(extra)["role"] == "slave"


def test_a_vote_that_elected_nobody_binds_nobody_but_a_promise_survives_a_restart(fleet):
    group, a, b, c = formed(fleet, ON)
    epoch = Ballot.parse(info(a)[FIELD]).epoch
    vote = f"SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 {a.port} {epoch + 1} {'f' * 40}"
    assert group.sentinel.ask(vote)[2] == str(epoch + 1)
    for one in b, c:
        one.crash()
    b.start(wait=False)
    increment(group, a, 2)

    group.sentinel.ask("SENTINEL SET main quorum 2")  # no election
    group.until(lambda: Ballot.parse(b.ask(f"SHARDIS ELECT PROMISE {epoch + 5} dead")))
    b.crash()
    b.start(wait=False)
    group.until(lambda: ",mode=2," in info(b)[FIELD])
    assert Ballot.parse(info(b)[FIELD]).promised == epoch + 5


@BOTH_MODES
def test_a_primary_that_was_frozen_through_a_failover_closes_its_clients(fleet, lines):
    group, a, *_ = formed(fleet, lines)
    with a.client() as reader, a.client() as subscriber:
        assert reader.call("GET", "n") == b"$1\r\n1\r\n"
        subscriber.call("SUBSCRIBE", "channel")
        processes_of_a = a.pids()
        for pid in processes_of_a:
            os.kill(pid, signal.SIGSTOP)
        group.until(lambda: group.sentinel.primary_port() != a.port)
        second = next(one for one in group.servers if one.port == group.sentinel.primary_port())
        increment(group, second, 2)
        group.until(lambda: "+switch-master" in group.sentinel.log(200))
        # Without this, the sentinel's CLIENT KILL could hide a failure.
        group.sentinel.ask("SENTINEL SET main rename-command CLIENT NOTHING")
        for pid in processes_of_a:
            os.kill(pid, signal.SIGCONT)
        group.until(lambda: info(a).get("master_link_status") == "up")
        for client in reader, subscriber:
            with pytest.raises((ConnectionError, EOFError)):
                client.call("PING")
    group.sentinel.crash()
    with second.client() as reader:  # an operator demotes it, and gets a reply
        assert second.ask(f"REPLICAOF 127.0.0.1 {a.port}") == "OK"
        with pytest.raises((ConnectionError, EOFError)):
            reader.call("PING")


@pytest.mark.parametrize("survivor", ["primary", "replica", "restarted", "without its sentinel"])
@BOTH_MODES
def test_the_last_server_serves_after_accept_loss_and_the_others_rejoin_it(fleet, lines, survivor):
    group, a, b, c = formed(fleet, lines)
    last, lost = (a, (b, c)) if survivor == "primary" else (b, (a, c))
    group.sentinel.ask("SENTINEL SET main quorum 2")  # as if the other sentinels were gone
    for one in lost:
        one.crash()
    group.until(lambda: group.sentinel.log(200).count("+sdown") >= 2)
    if survivor == "without its sentinel":
        group.sentinel.crash()
    if survivor in ("restarted", "without its sentinel"):
        last.crash()
        last.start(wait=False)
        group.until(lambda: info(last)["member_position"] != "pending")
    output = run("accept-loss", "--yes", "-p", last.port)
    assert last.ask("INCR n") == "2"
    assert "CONFIG SET " in output
    assert ("min-sync-replicas 1" in output) == bool(lines)
    if survivor == "without its sentinel":
        group.sentinel.start(wait=False)
    group.until(lambda: group.sentinel.primary_port() == last.port)
    for one in lost:
        one.start(wait=False)
    group.check("GET n", "2")
    assert group.sentinel.ask("SENTINEL SET main quorum 1") == "OK"  # the others are back too
    assert last.ask(output.partition("run: ")[2].splitlines()[0]) == "OK"
    assert (await_active(group)[0] if lines else group.primary()) is last


def test_accept_loss_does_not_claim_what_it_has_not_seen(fleet, monkeypatch):
    monkeypatch.setattr(accept_loss, "WAIT_SECONDS_MAX", 1)
    group, a, b, _ = formed(fleet, ON)
    assert "not damaged" in b.ask("SHARDIS ACCEPT-LOSS")
    group.sentinel.crash()
    a.crash()
    await_info(b, master_link_status="down")
    output = run("accept-loss", "--yes", "-p", b.port, code=1)
    assert "not serving yet" in output
    assert b.ask("CONFIG GET min-sync-replicas")[1] == "1"


def test_the_guarantee_needs_a_lease_that_the_sentinels_wait_for(fleet):
    group, a, *_ = formed(fleet, ON)
    assert a.ask("CONFIG SET sync-replicas-timeout 1501") == "OK"
    for one in group.servers:
        await_reason(group, one, "above the down-after-milliseconds")
    assert group.sentinel.ask("SENTINEL SET main down-after-milliseconds 1501") == "OK"
    await_active(group)


def test_a_member_is_replaced_without_an_election(fleet):
    group, a, b, c = formed(fleet, ON)
    port, before = free_ports(1), Ballot.parse(info(a)[FIELD]).epoch
    listed = " ".join(f"127.0.0.1:{one}" for one in (a.port, b.port, port))

    def replace(server, value=listed):
        with server.client() as client:
            return client.call("CONFIG", "SET", "sentinel-servers", value)

    assert b"Stop it first" in replace(a)
    assert b"only replace one" in replace(a, f"{listed} 127.0.0.1:{c.port}")
    assert b"only replace one" in replace(a, "")
    c.crash()
    group.until(lambda: replace(a) == b"+OK\r\n")
    await_reason(group, b, "has other sentinel-servers")
    group.until(lambda: replace(b) == b"+OK\r\n")
    d = group.servers[group.servers.index(c)] = group._add(
        "shardis", port, *group.common, *ON, f"sentinel-servers {listed}"
    )
    group.until(lambda: info(d)["sentinel_state"] == "ready")
    group.sentinel.ask("SENTINEL RESET main")
    assert await_active(group)[0] is a
    assert Ballot.parse(info(a)[FIELD]).epoch == before
    group.until(lambda: all(info(one)["shared_config"] == "ok" for one in group.servers))
    increment(group, a, 2)

    c.start(wait=False)  # by mistake, with its old file
    group.until(lambda: "sentinel_state" in info(c))
    a.crash()
    group.until(lambda: group.sentinel.primary_port() != a.port)
    increment(group, {one.port: one for one in (b, d)}[group.sentinel.primary_port()], 3)


@pytest.mark.parametrize("kind", ["member", "outsider", "no group"])
def test_the_backup_does_not_continue_from_a_detached_replica(fleet, tmp_path, caplog, kind):
    caplog.set_level("INFO")
    if kind == "no group":
        a = fleet.add("shardis")
        fleet.until(lambda: a.ask("SET n 1") == "OK")
    else:
        group, a, detached, successor = formed(fleet, ())
    if kind != "member":
        detached = fleet.add("shardis", "shards 1", f"replicaof 127.0.0.1 {a.port}")
        fleet.until(lambda: detached.ask("GET n") == "1")
    (archive := tmp_path / "archive").mkdir()

    def keys():
        shutil.rmtree(scratch := tmp_path / "scratch", ignore_errors=True)
        scratch.mkdir()
        dataset = Dataset(Archive(open_store(archive)), scratch, None, before_flush=False)
        return set(dataset.keyspace.keys(0))

    with following(a.port, archive, tmp_path):
        covered_second(archive)
        if kind != "no group":  # keep the sentinel from undoing the experiment
            group.sentinel.ask("SENTINEL SET main rename-command SLAVEOF NOTHING quorum 2")
        assert detached.ask("REPLICAOF NO ONE") == "OK"
        assert detached.ask("CONFIG SET min-replicas-to-write 0") == "OK"
        assert detached.ask("FLUSHALL") == "OK"
        if kind == "no group":
            covered_second(archive)
        caplog.clear()
        a.crash()
        fleet.until(lambda: "Replication failed, retrying: [Errno" in caplog.text)
        assert keys() == {b"n"}
        if kind != "no group":
            detached.crash()
            group.sentinel.ask("SENTINEL SET main rename-command SLAVEOF SLAVEOF quorum 1")
            group.until(lambda: group.sentinel.primary_port() != a.port)
            successor = next(x for x in group.servers if x.port == group.sentinel.primary_port())
            successor.ask("CONFIG SET min-replicas-to-write 0")
            group.until(lambda: successor.ask("SET later 1") == "OK")
            fleet.until(lambda: keys() == {b"n", b"later"})
