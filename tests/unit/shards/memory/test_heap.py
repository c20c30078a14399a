"""Tests of a sweep during which large chunks become free. Each needs a heap of its own."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(
    "asan" in os.environ.get("LD_PRELOAD", ""), reason="its allocator has no heap to sweep"
)

LARGE_BYTES = 100 << 20
TOLERANCE_BYTES = 4 << 20

# Leaves 1,000 gaps that only a sweep's smallest blocks fit, beside one large run of live values.
HEAP = f"""
import os
from actors.system.process_stats import resident_bytes
from shards.memory.heap import HeapSweep, tune_allocator

def resident():
    return resident_bytes(os.getpid())

def sweep_until_small_gaps():
    sweep = HeapSweep()
    assert all(sweep.step() for _ in range(500))
    return sweep

tune_allocator()
small = [b"x" * size for size in [10_000] * 2000]
large = [b"x" * size for size in [100_000] * ({LARGE_BYTES} // 100_000)]
del small[::2]
"""

AFTER_AN_ABANDONED_SWEEP = """
large.clear()
first = sweep_until_small_gaps()
second = sweep_until_small_gaps()
before = peak = resident()
del first
while second.step():
    peak = max(peak, resident())
print(peak - before)
"""

AFTER_A_DELETION = """
sweep = sweep_until_small_gaps()
before = resident()
large.clear()
all(iter(sweep.step, False))
print(before - resident())
"""


def measure(script):
    return int(subprocess.check_output([sys.executable, "-c", HEAP + script]))


def test_pages_that_another_sweep_has_released_stay_released():
    """A slot move's compaction begins its sweep before the reclaimer abandons its own."""
    assert measure(AFTER_AN_ABANDONED_SWEEP) < TOLERANCE_BYTES


def test_values_that_are_deleted_during_a_sweep_are_released_whole():
    assert measure(AFTER_A_DELETION) > LARGE_BYTES - TOLERANCE_BYTES
