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


@pytest.mark.parametrize("megabytes", [256, 192, 128])
@pytest.mark.parametrize(
    ("count", "size", "has_written"),
    [(300, 1 << 20, True), (900, 200_000, False)],
    ids=["1 MB after writing alone", "200 kB"],
)
def test_a_crowd_of_writers_is_answered(
    machine: Machine, is_plain: bool, megabytes: int, count: int, size: int, has_written: bool
) -> None:
    """The counts are for 256 MB. The cache database has the AOF."""
    crowd = count * megabytes // 256, size, has_written
    machine.run(scenarios.crowd_writes, is_plain, megabytes, *crowd)


def test_an_idle_pool_connects_to_the_smallest_cache(machine: Machine) -> None:
    machine.run(scenarios.idle_pool_connects, 128, 2000)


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
