"""Data that fits a real memory limit only while it is compressed can be saved and synced."""

from __future__ import annotations

import pytest

from tests.kernel.compressed import MEGABYTES, run_compressed
from tests.kernel.machine import Machine

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


def test_a_full_server_saves_and_rewrites(machine: Machine) -> None:
    machine.run(run_compressed, "save_and_rewrite")


def test_a_full_server_syncs_a_replica(machine: Machine) -> None:
    machine.run(run_compressed, "sync_when_full", MEGABYTES)
