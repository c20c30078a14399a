"""Whether doctor knows that a real group could fail over."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from router.control.health.readiness import DENIED, verdict
from tests.sentinel.fleet import Fleet
from tests.sentinel.groups import SERVER, Group
from tests.support.diagnosis import findings
from tests.support.servers import free_ports
from tests.support.shardctl import as_json, shardctl

pytestmark = pytest.mark.distributed


@pytest.mark.parametrize("sentinel", ["ours", "theirs"])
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

        group.sentinel.ask("SENTINEL SET main quorum 2 down-after-milliseconds 1500")
        expect("impossible", "quorum")
        assert primary.ask("CONFIG SET requirepass new") == "OK"
        for one in group.servers:
            one.password = "new"
            one.ask("CLIENT KILL TYPE normal")
        expect("impossible", "check its auth-pass")
        group.sentinel.ask("SENTINEL SET main auth-pass new down-after-milliseconds 60000")
        expect("impossible", "quorum")
        group.sentinel.ask("SENTINEL SET main quorum 1")
        expect("ready")
        for one in group.servers:
            one.ask("CONFIG SET replica-priority 0")
        expect("impossible", "no replica to promote")
        group.sentinel.crash()
        expect("impossible", "does not answer")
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
