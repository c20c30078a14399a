"""Whether doctor knows that a real group could fail over."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from dashboard.group import group_of
from router.control.health.readiness import DENIED, verdict
from shardctl.common.status import parse_info
from tests.sentinel.fleet import Fleet, Process
from tests.sentinel.groups import SERVER, Group
from tests.support.diagnosis import findings
from tests.support.servers import free_ports
from tests.support.shardctl import as_json, shardctl

pytestmark = pytest.mark.distributed


@pytest.mark.parametrize("sentinel", [pytest.param("ours", marks=pytest.mark.safety), "theirs"])
def test_a_busy_group_has_no_finding_until_it_cannot_fail_over(sentinel):
    def write():
        with primary.client() as client:
            while not done.wait(0.02):
                client.pipeline([("INCR", number) for number in range(200)])

    def expect(state, text=""):
        fleet.until(lambda: f":{state}" in (found := primary.ask("INFO health")) and text in found)
        found = findings(primary, "-a", primary.password)
        assert text in found["failover"] if text else "failover" not in found

    with Fleet() as fleet, ThreadPoolExecutor() as pool:
        # On a loaded machine, any command or fsync can be slow.
        lines = "slowlog-log-slower-than -1", "appendfsync no"
        group = Group(fleet, lines=[lines] * 3, sentinel=sentinel)
        group.sentinel.ask("SENTINEL DEBUG info-period 500")
        primary, done = group.primary(), threading.Event()
        group.sentinel.ask("SENTINEL SET main down-after-milliseconds 60000")
        for one in group.servers:
            fleet.until(lambda one=one: ":ready" in one.ask("INFO health"))
            fleet.until(lambda one=one: "shared_config:ok" in one.ask("INFO replication"))
        writer = pool.submit(write)
        try:
            assert [findings(one) for one in group.servers] == [{}] * 3
        finally:
            done.set()
        writer.result()
        for one in group.servers:
            assert as_json(one, "config", "diff", one.file) == {}

        group.sentinel.ask("SENTINEL SET main quorum 2 down-after-milliseconds 1500")
        expect("impossible", "quorum")
        assert primary.ask("CONFIG SET requirepass new") == "OK"
        for one in group.servers:
            one.password = "new"
            one.ask("CLIENT KILL TYPE normal")
        expect("impossible", "check its address and its auth-pass")
        group.sentinel.ask("SENTINEL SET main auth-pass new down-after-milliseconds 60000")
        expect("impossible", "quorum")
        group.sentinel.ask("SENTINEL SET main quorum 1")
        expect("ready")
        for one in group.servers:
            one.ask("CONFIG SET replica-priority 0")
        expect("impossible", "no replica to promote")
        group.sentinel.crash()
        expect("impossible", "does not answer")
        shown = group_of(parse_info(primary.ask("INFO default health")))
        assert shown["readiness"] == "impossible"
        assert [one["state"] for one in shown["sentinels"]] == ["does not answer"]
        primary.crash()
        primary.start(wait=False)
        fleet.until(lambda: "NOPRIMARY" in primary.ask("PING"))
        assert "noprimary" in findings(primary, "-a", "new")


def test_a_replaced_sentinel_prevents_a_failover_until_it_is_forgotten():
    def await_state(state):
        fleet.until(lambda: f"failover_readiness:{state}" in primary.ask("INFO health"))

    def add_sentinel(port):
        monitor = f"sentinel monitor main 127.0.0.1 {base} 2"
        (one := fleet.add("ours", f"port {port}", monitor)).port = port
        return one

    with Fleet() as fleet:
        base = free_ports(6)
        addresses = " ".join(f"127.0.0.1:{base + at}" for at in (2, 3, 4))
        common = *SERVER, "sentinel-group main", f"sentinel-addresses {addresses}"
        common += (f"sentinel-servers 127.0.0.1:{base} 127.0.0.1:{base + 1}",)
        primary, replica = (fleet.add("shardis", f"port {base + at}", *common) for at in (0, 1))
        primary.port, replica.port = base, base + 1
        sentinels = [add_sentinel(base + at) for at in (2, 3, 4)]
        fleet.ready()
        await_state("ready")
        gone = add_sentinel(base + 5)  # as the others see a replaced sentinel's former address
        fleet.until(lambda: all(one.healthy("sentinels") == 3 for one in sentinels))
        gone.crash()
        for one in sentinels:
            one.ask("SENTINEL SET main down-after-milliseconds 4000")
        await_state("impossible")
        text = findings(primary)["failover"]
        assert "2 of 4 known sentinels would remain, but an election needs 3" in text
        assert "SENTINEL RESET main" in text
        for one in sentinels:
            one.ask("SENTINEL SET main down-after-milliseconds 30000")
            one.ask("SENTINEL RESET main")
        await_state("ready")

        done = shardctl(primary, "shards", "add", "--restart", "--yes")
        assert "The new primary was not resized" in done.stdout, done
        assert "run this on the replicas first" in done.stderr
        assert [len(as_json(one, "shards")) for one in (primary, replica)] == [2, 1]
        assert replica.ask("ROLE")[0] == "master"


def await_health(fleet, server, state, text=""):
    def is_reported():
        found = server.ask("INFO health")
        return f"failover_readiness:{state}" in found and text in found

    fleet.until(is_reported)


def test_sentinels_that_cannot_write_their_files_say_so_before_a_failover():
    def hide(sentinel):  # unlike permissions, this stops root too
        sentinel.directory.joinpath("conf").rename(sentinel.directory / "hidden")

    with Fleet() as fleet:
        base = free_ports(5)
        addresses = " ".join(f"127.0.0.1:{base + at}" for at in (2, 3, 4))
        common = *SERVER, "sentinel-group main", f"sentinel-addresses {addresses}"
        common += (f"sentinel-servers 127.0.0.1:{base} 127.0.0.1:{base + 1}",)
        primary, replica = (fleet.add("shardis", f"port {base + at}", *common) for at in (0, 1))
        primary.port, replica.port = base, base + 1
        for port in range(base + 2, base + 5):
            one = Process("ours", f"port {port}", f"sentinel monitor main 127.0.0.1 {base} 2")
            one.directory.joinpath("conf").mkdir()
            one.port, one.file = port, one.file.rename(one.directory / "conf" / "sentinel.conf")
            fleet.processes.append(one)
            fleet.callback(one.kill)
            one.start(wait=False)
        first, second, third = fleet.processes[2:]
        fleet.ready()
        await_health(fleet, primary, "ready")

        hide(first)
        await_health(fleet, primary, "degraded", f"{first.port} cannot vote")
        assert "sentinel_can_vote:0" in first.ask("INFO sentinel")
        fleet.until(lambda: third.ask("SENTINEL CKQUORUM main").startswith("OK 2 usable"))
        hide(second)
        await_health(fleet, primary, "impossible", f"{second.port} cannot vote")
        fleet.until(lambda: third.ask("SENTINEL CKQUORUM main").startswith("NOQUORUM 1 usable"))

        for one in first, second:
            one.directory.joinpath("hidden").rename(one.directory / "conf")
        await_health(fleet, primary, "ready")


def test_the_primary_knows_that_its_replicas_would_refuse_their_promotion():
    renamed = ("rename-command CONFIG secret",)
    with Fleet() as fleet:
        group = Group(fleet, lines=[renamed, renamed, ('rename-command CONFIG ""',)])
        group.sentinel.ask("SENTINEL SET main down-after-milliseconds 60000")
        primary, disabled = group.primary(), group.servers[2]
        await_health(fleet, primary, "impossible", "refuses CONFIG")
        group.sentinel.ask("SENTINEL SET main rename-command CONFIG secret")
        await_health(fleet, primary, "unknown", f"{disabled.port} refuses CONFIG")
        assert "rename-command disables" in findings(primary)["failover"]
        disabled.crash()
        await_health(fleet, primary, "ready")
        assert group.servers[1].ask("ACL SETUSER default -slaveof") == "OK"
        await_health(fleet, primary, "impossible", "refuses SLAVEOF")


@pytest.mark.parametrize(
    ("problems", "state"),
    [
        (["", "", "is down"], "degraded"),
        (["", "is down"], "impossible"),
        (["", DENIED, "is down"], "unknown"),
        ([DENIED, "is down", "is down"], "impossible"),
    ],
)
def test_a_failover_needs_most_sentinels(problems, state):
    assert verdict({("host", port): text for port, text in enumerate(problems)})[0][1] == state
