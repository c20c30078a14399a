"""A full server with one huge, changing value saves, syncs and restarts within its memory limit.

Each step prints its time, peak memory and longest wait, which `-s` shows.

    SHARDIS_VALUE_MB    the value's size (400). The limit is 1 GB, or as much less as the value is.
"""

import os

import pytest

from actors.system.footprint import PROCESS_BYTES, advised_maxmemory
from tests.production.huge_values import FILLER, KINDS, build, sweep, used_memory
from tests.production.meters import MIB
from tests.production.servers import production
from tests.support import timings

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
VALUE_BYTES = int(os.environ.get("SHARDIS_VALUE_MB", "400")) * MIB
LIMIT = 224 * MIB + 2 * VALUE_BYTES
SETTINGS = {"shards": 1, "io-workers": 1, "save": "", "repl-diskless-sync-delay": 0}
# See docs/reference/known-issues.md.
HANDLED_WHOLE = ("json", "tdigest")
SMALL_THRESHOLDS = (
    "snapshot-cow-bytes=256,snapshot-piece-bytes=256,snapshot-chunk-bytes=4096,"
    "sync-chunk-bytes=4096,rdb-long-value-bytes=1000,rdb-value-chunk-bytes=333"
)


@pytest.mark.slow
@pytest.mark.timed
@pytest.mark.timeout(0)
@pytest.mark.parametrize("name", KINDS)
def test_a_huge_value_stays_within_the_limit(name):
    advised, excess = advised_maxmemory(LIMIT, 1, 1, PROCESS_BYTES), set()
    settings = {**SETTINGS, "memory-limit": LIMIT, "maxmemory": advised}
    with production("primary", **settings) as primary, production("replica", **settings) as replica:
        primary.boot()
        replica.boot()
        build(primary, KINDS[name], VALUE_BYTES)
        build(primary, FILLER, int(advised * 0.9) - used_memory(primary))
        for step, seconds, peaks, wait in sweep(primary, replica, [name]):
            memory = f"peak {peaks[0] // MIB:5} MB, replica {peaks[1] // MIB:5} MB"
            print(
                f"\n{name:12}{step:8}{seconds:6.1f} s, {memory}, wait {wait * 1e3:5.0f} ms", end=""
            )
            if name in HANDLED_WHOLE:
                continue
            if step != "restart":
                timings.record("GET beside a huge value, max s", wait)
            if max(peaks) > LIMIT:
                excess.add((name, step))
    assert not excess


def test_every_type_survives_every_step_with_small_thresholds():
    two_shards = SETTINGS | {"shards": 2}
    with (
        production("primary", **SETTINGS) as primary,
        production("replica", **two_shards) as replica,
    ):
        for node in primary, replica:
            node.knobs = SMALL_THRESHOLDS
            node.boot()
        for kind in KINDS.values():
            build(primary, kind, 100_000)
        assert [figures.step for figures in sweep(primary, replica, list(KINDS))][-1] == "import"
