"""A full server stays within a real memory limit through operations that take minutes here."""

from __future__ import annotations

import pytest

from tests.kernel import scenarios
from tests.kernel.machine import Machine

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


def test_a_full_server_syncs_a_replica(machine: Machine, is_plain: bool) -> None:
    machine.run(scenarios.sync_when_full, is_plain, 256)


@pytest.mark.parametrize(("megabytes", "keeps"), [(290, 0.6), (512, 0.75)])
def test_a_full_plain_cache_upgrades_live(machine: Machine, megabytes: int, keeps: float) -> None:
    machine.run(scenarios.upgrade_when_full, True, megabytes, keeps)


def test_a_full_server_splits_beside_writes(machine: Machine, is_plain: bool) -> None:
    machine.run(scenarios.split_when_full, is_plain, 512)
    machine.run(scenarios.merge)
