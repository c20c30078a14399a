"""Replies equal Redis's whatever the thresholds are. SHARDIS_DIFF_SEED draws other values."""

from contextlib import closing

import pytest

from tests.differential.conftest import is_72
from tests.differential.machine import Machine
from tests.differential.test_concurrent import THEMES, run_programs
from tests.differential.test_differential import CASE_COMMANDS, SEED, run_case
from tests.support import knobs
from tests.support.servers import Configuration, ServerPool
from tests.support.soak import scaled


@pytest.mark.parametrize("number", range(scaled(3, 40)))
def test_shrunk_thresholds_change_no_reply(number, oracle, monkeypatch):
    seed, resp = f"{SEED}:knobs:{number}", 2 + number % 2
    setting = knobs.shrunk(seed)
    print(f"{knobs.VARIABLE}={setting}")
    monkeypatch.setenv(knobs.VARIABLE, setting)
    configuration = Configuration(shards=2 + number % 3, workers=2 - number // 2 % 2)
    with closing(ServerPool()) as pool:
        ours = pool.get(configuration)
        with closing(Machine(ours, oracle, resp=resp, oracle_is_72=is_72(oracle))) as machine:
            for case in range(scaled(2500, 10_000) // CASE_COMMANDS):
                run_case(machine, f"{seed}:{case}", resp)
        for theme in THEMES:
            run_programs(oracle, pool, configuration, resp, theme, scaled(1, 3))
