"""A replica shows only prefixes of each connection's writes, whatever waits for what."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.checking.prefixes import KINDS, History, StreamModel
from tests.sim.primary import Primary, Script
from tests.sim.sharers import each_seed, trouble
from tests.sim.world import Options

CLIENTS, PIPELINES, DEPTH = 5, 12, 8


def run(seed: int, directory: Path, kinds: list[tuple[str, ...]]) -> Primary:
    world = Primary(seed, directory, ring_bytes=256)
    histories = {
        f"client{at}": History(f"client{at}", world.random, kinds[at % len(kinds)])
        for at in range(CLIENTS)
    }
    for history in histories.values():
        Script(world, [history.pipeline(DEPTH) for _ in range(PIPELINES)])
    trouble(world, Options(deaths=0, stops=6, hang_ups=0, span_us=20_000), world.scripts)
    world.finish()
    model = StreamModel(histories)
    for args in world.stream:
        model.apply(args)
    assert all(model.length_of(one) == one.sent for one in histories.values())
    return world


@pytest.mark.parametrize("first", ["mset", "block", "watched", "script"])
def test_a_write_stays_behind_its_clients_cross_shard_write(tmp_path: Path, first: str) -> None:
    each_seed(8, lambda seed: run(seed, tmp_path, [(first, "plain", "hot")]))


def test_a_write_stays_behind_one_that_waits_for_another_clients_lock(tmp_path: Path) -> None:
    bridges = []
    kinds = [("hot", "plain"), ("block", "watched", "script")]
    each_seed(32, lambda seed: bridges.append(run(seed, tmp_path, kinds).merger.bridges))
    assert any(bridges)


def test_all_kinds_of_writes_together(tmp_path: Path) -> None:
    each_seed(32, lambda seed: run(seed, tmp_path, [KINDS]))


def test_plain_pipelines_wait_only_once_and_are_not_wrapped(tmp_path: Path) -> None:
    world = Primary(1, tmp_path)
    history = History("client", world.random, ("plain",))
    world.call(*(call for _ in range(10) for call in history.pipeline(DEPTH)))
    client = Script(world, [history.pipeline(DEPTH) for _ in range(PIPELINES)])
    world.run_until(lambda: not client.pipelines)
    world.finish()
    assert {args[0] for args in world.stream} == {b"SET"}
