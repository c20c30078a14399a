"""The systemd unit survives a real memory limit, a live upgrade and a power cut."""

from __future__ import annotations

import random

import pytest

from tests.kernel import scenarios
from tests.kernel.machine import Machine

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


def test_a_full_server_saves_and_rewrites(machine: Machine, is_plain: bool) -> None:
    machine.run(scenarios.save_and_rewrite, is_plain)


def test_stalled_subscribers_cost_nobody_else_anything(machine: Machine, is_plain: bool) -> None:
    machine.run(scenarios.subscribers_stall, is_plain, 512, False)


def test_stalled_subscribers_on_a_unix_socket_cost_no_more(machine: Machine) -> None:
    machine.run(scenarios.subscribers_stall, True, 512, True)


def test_a_crowd_that_writes_a_megabyte_each_is_answered(machine: Machine, is_plain: bool) -> None:
    machine.run(scenarios.crowd_writes, is_plain, 300, 1 << 20)


def test_a_higher_limit_never_lowers_maxmemory(machine: Machine) -> None:
    machine.run(scenarios.limit_is_raised)


def test_stalled_subscribers_cannot_fill_an_empty_server(machine: Machine) -> None:
    machine.run(scenarios.subscribers_stall_with_room, 512)


def test_systemd_follows_a_live_upgrade(machine: Machine) -> None:
    machine.run(scenarios.upgrade_and_restart)


def test_acknowledged_writes_survive_a_power_cut(machine: Machine) -> None:
    last = random.randint(100, 300)
    print(f"cutting the power after transaction {last}")
    assert last in machine.follow(scenarios.write_until_the_power_fails)
    machine.cut_power()
    machine.run(scenarios.recover, last)
