"""Tests `shardctl failover` while the sentinel's reports are outdated, missing or overtaken."""

from __future__ import annotations

import os
import signal
import time
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from shardctl.lifecycle import failover
from tests.sentinel.fleet import Fleet
from tests.sentinel.groups import Group
from tests.sentinel.test_sync_group import ON, await_active, increment
from tests.support.replicas import info

pytestmark = [pytest.mark.distributed, pytest.mark.safety]


@pytest.fixture
def fleet():
    with Fleet() as fleet:
        yield fleet


def switch(server, *options):
    words = ["-p", str(server.port), "--timeout", "120", *options]
    return CliRunner().invoke(failover.failover, words)


def assert_switches(group, old):
    result = switch(old)
    assert result.exit_code == 0, result.output
    assert group.sentinel.primary_port() != old.port


def await_fresh_poll(group):
    """Return just after the sentinel has polled the servers, a second before it does so again."""

    def is_fresh():
        _, cached = group.sentinel.ask("SENTINEL INFO-CACHE main")
        return all(int(age) < 300 for age, _ in cached)

    assert group.sentinel.ask("SENTINEL DEBUG info-period 200") == "OK"
    group.until(is_fresh)
    assert group.sentinel.ask("SENTINEL DEBUG info-period 10000") == "OK"


@pytest.mark.parametrize(("before", "after"), [(0, 1), (1, 0)], ids=["on", "off"])
def test_it_works_right_after_min_sync_replicas_changes(fleet, before, after):
    group = Group(fleet, lines=[(f"min-sync-replicas {before}",)] * 3)
    a = await_active(group)[0] if before else group.primary()
    increment(group, a, 1)
    await_fresh_poll(group)
    assert a.ask(f"CONFIG SET min-sync-replicas {after}") == "OK"
    group.until(lambda: info(a).get("sync_guarantee") == ("active" if after else None))
    assert_switches(group, a)
    increment(group, group.primary(), 2)


def test_it_waits_for_a_sentinels_first_reports(fleet):
    group = Group(fleet, lines=[ON] * 3)
    a, *_ = await_active(group)
    increment(group, a, 1)
    assert group.sentinel.ask("SENTINEL RESET main") == "1"
    assert_switches(group, a)
    increment(group, await_active(group)[0], 2)


def test_it_goes_by_the_current_priorities(fleet):
    group = Group(fleet)
    a = group.primary()
    b, c = (one for one in group.servers if one is not a)
    await_fresh_poll(group)
    for one in b, c:
        assert one.ask("CONFIG SET replica-priority 0") == "OK"
    refused = switch(a)
    assert refused.exit_code != 0
    assert "NOGOODSLAVE" in refused.output
    assert c.ask("CONFIG SET replica-priority 1") == "OK"
    assert_switches(group, a)
    assert group.sentinel.primary_port() == c.port


def test_its_user_need_not_be_allowed_to_list_replicas(fleet):
    group = Group(fleet)
    a = group.primary()
    assert group.sentinel.ask("ACL SETUSER operator on >secret +@all -sentinel|replicas") == "OK"
    result = switch(group.sentinel, "--user", "operator", "-a", "secret")
    assert result.exit_code == 0, result.output
    assert group.sentinel.primary_port() != a.port


def test_a_frozen_replica_does_not_block_it(fleet):
    group = Group(fleet, lines=[ON] * 3)
    a, b, c = await_active(group)
    assert group.sentinel.ask("SENTINEL SET main down-after-milliseconds 600000") == "OK"
    pids = c.pids()
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        assert_switches(group, a)
        assert info(b)["role"] == "master"
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def test_it_does_not_follow_another_failover_with_its_own(fleet, monkeypatch):
    group = Group(fleet, lines=[ON] * 3)
    a, *_ = await_active(group)

    def fail_over_meanwhile(seconds):
        assert group.sentinel.ask("SENTINEL FAILOVER main COORDINATED") == "OK"
        group.until(lambda: "+switch-master" in group.sentinel.log())
        clock.sleep = time.sleep

    clock = SimpleNamespace(monotonic=time.monotonic, sleep=fail_over_meanwhile)
    monkeypatch.setattr(failover, "time", clock)
    result = switch(a)
    assert result.exit_code == 1
    assert result.output.startswith("No switch was made")
    assert f"replaced 127.0.0.1:{a.port}" in result.output
    assert group.sentinel.log().count("Manual failover") == 1
