"""Tests which slots `shardctl rebalance` plans to move, and how it prints slot ranges."""

from __future__ import annotations

import contextlib
import json
import signal
from random import Random
from types import SimpleNamespace
from typing import Any

import click
import pytest
from click.testing import CliRunner

from cluster.balance import make_plan
from shardctl.sharding import move, rebalance
from shardctl.sharding.move import read_rate
from shardctl.sharding.rebalance import named, parse_weights

SLOTS = 16384


def after(owners: list[int], plan_moves: list[tuple[list[int], int, int]]) -> list[int]:
    """Return the slot owners after all the planned moves."""
    found = list(owners)
    for slots, source, target in plan_moves:
        for slot in slots:
            assert found[slot] == source
            found[slot] = target
    return found


@pytest.mark.parametrize("seed", range(5))
def test_everybody_has_about_its_share_afterwards(seed: int) -> None:
    chance = Random(seed)
    owners = [min(2, int(3 * (slot / SLOTS) ** 2)) for slot in range(SLOTS)]
    loads = [chance.expovariate(1 / 50) for _ in range(SLOTS)]
    plan = make_plan(owners, loads, [1.0, 2.0, 1.0])
    shares = [0.0] * 3
    for owner, load in zip(after(owners, plan.moves), loads, strict=True):
        shares[owner] += load
    assert shares == pytest.approx(plan.after)
    assert plan.skew(plan.after) < 1.01 < plan.skew(plan.before)


@pytest.mark.parametrize("heavy", [{3: 1, 70: 1}, {0: 1, 1: 1, 2: 0.8}, {5: 0.7, 6: 0.7, 9000: 1}])
def test_heavy_slots_of_one_shard_are_separated(heavy) -> None:
    owners, light = [slot * 4 // SLOTS for slot in range(SLOTS)], (4 - sum(heavy.values())) / SLOTS
    loads = [heavy.get(slot, light) for slot in range(SLOTS)]
    plan, shares = make_plan(owners, loads, [1.0] * 4), [0.0] * 4
    for owner, load in zip(after(owners, plan.moves), loads, strict=True):
        shares[owner] += load
    assert shares == pytest.approx(plan.after)
    assert max(shares) < 1.01
    kept = after(owners, make_plan(owners, loads, [1.0] * 4, pinned=heavy).moves)
    assert all(kept[slot] == owners[slot] for slot in heavy)


def test_ctrl_c_while_the_server_assesses_a_plan_cancels_it(monkeypatch) -> None:
    job = {"id": 7, "state": "done"}

    def call(_, name, *words):
        if name == "MOVE":
            signal.raise_signal(signal.SIGINT)
        if (name, *words) == ("CANCEL-MOVE", "7"):
            job["state"] = "cancelled"
        return {"MOVE": 7, "MOVES": json.dumps([job])}.get(name, "{}")

    client = SimpleNamespace(call=call, call_patiently=call)
    monkeypatch.setattr(move, "show_progress", lambda updates, quiet: [*updates][-1])
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        assert move.run(client, [("0-9", 1)], [], quiet=True)[0]["state"] == "cancelled"
    finally:
        signal.signal(signal.SIGINT, previous)


def test_a_shard_without_weight_loses_all_its_slots() -> None:
    owners = [slot * 3 // SLOTS for slot in range(SLOTS)]
    plan = make_plan(owners, [1.0] * SLOTS, [1.0, 0.0, 1.0])
    assert set(after(owners, plan.moves)) == {0, 2}


def test_nothing_moves_when_all_have_their_share() -> None:
    owners = [slot * 2 // SLOTS for slot in range(SLOTS)]
    assert not make_plan(owners, [1.0] * SLOTS, [1.0, 1.0]).moves


def test_a_slot_that_is_heavier_than_the_difference_stays() -> None:
    assert not make_plan([0, 0, 1], [100.0, 1.0, 90.0], [1.0, 1.0]).moves[1:]
    assert not make_plan([0, 1], [100.0, 10.0], [1.0, 1.0]).moves


def test_slots_are_named_as_ranges() -> None:
    assert named([0, 1, 2, 7, 9, 10]) == "0-2,7,9-10"


@pytest.mark.parametrize("text", ["3=1", "x=1", "1", "1=x"])
def test_a_wrong_weight_is_refused(text: str) -> None:
    with pytest.raises(click.BadParameter):
        parse_weights([text], 3)
    assert parse_weights(["1=2"], 3) == [1.0, 2.0, 1.0]


@pytest.mark.parametrize(
    ("text", "size"), [("500000", 500_000), ("10mb", 10 << 20), ("2K", 2000), ("7b", 7)]
)
def test_a_rate_has_the_units_of_redis_conf(text: str, size: int) -> None:
    context, parameter = click.Context(click.Command("move")), click.Option(["--max-rate"])
    assert read_rate(context, parameter, text) == size
    for wrong in ("0", "x", "1.5mb", "-1", "1tb"):
        with pytest.raises(click.BadParameter):
            read_rate(context, parameter, wrong)


def test_ops_are_operations(monkeypatch: pytest.MonkeyPatch) -> None:
    status = SimpleNamespace(
        shape={}, slots=[{"first": 0, "last": SLOTS - 1, "shard": 0}], shards=[{}]
    )
    monkeypatch.setattr(rebalance, "Client", lambda target: contextlib.nullcontext())
    monkeypatch.setattr(rebalance, "await_queued", lambda client: None)
    monkeypatch.setattr(rebalance, "take_status", lambda client: status)
    monkeypatch.setattr(rebalance, "is_node", lambda client: False)
    monkeypatch.setattr(rebalance, "take_loads", lambda client, by: [1.0] * SLOTS)
    done = CliRunner().invoke(rebalance.rebalance, ["--by", "ops"])
    assert done.output.startswith("Already balanced by operations"), done.output


def test_empty_slots_stay_once_the_keys_are_balanced() -> None:
    owners = [slot * 3 // 16384 for slot in range(16384)]
    keys = [float(slot % 27 == 0) for slot in range(16384)]
    plan = make_plan(owners, keys, [1, 0.8, 1])
    assert plan.skew(plan.after) < 1.01
    assert sum(len(slots) for slots, _, _ in plan.moves) < 1000


@pytest.mark.parametrize("shards", [2, 3])
@pytest.mark.parametrize("striped", [False, True])
def test_a_single_key_moves_nothing(shards: int, striped: bool) -> None:
    owners = [slot * shards // SLOTS for slot in range(SLOTS)]
    keys = [float(slot == 12714) for slot in range(SLOTS)]
    assert not make_plan(owners, keys, [1.0] * shards, striped=striped).moves


@pytest.mark.parametrize("seed", range(5))
def test_a_small_correction_moves_few_slots(seed: int) -> None:
    owners = [0 if slot < 5461 + 383 else slot * 3 // SLOTS for slot in range(SLOTS)]
    keys = [0.0] * SLOTS
    for slot in Random(seed).choices(range(SLOTS), k=3001):
        keys[slot] += 1
    plan = make_plan(owners, keys, [1.0] * 3)
    assert plan.skew(plan.after) < 1.002
    assert sum(len(slots) for slots, _, _ in plan.moves) < 500


def test_a_long_run_of_empty_slots_stays() -> None:
    keys = [float(slot < 2) for slot in range(SLOTS)]
    assert make_plan([0] * SLOTS, keys, [1.0, 1.0]).moves == [([1], 0, 1)]


def test_sparse_keys_move_as_one_range_to_a_shard_without_slots() -> None:
    keys = [float(slot % 8 == 0) for slot in range(SLOTS)]
    ((slots, _, _),) = make_plan([0] * SLOTS, keys, [1.0, 1.0]).moves
    assert named(slots) == "8192-16383"


@pytest.mark.parametrize(("spacing", "is_whole"), [(2, True), (17, True), (18, False)])
def test_short_gaps_do_not_fragment_the_slot_map(spacing: int, is_whole: bool) -> None:
    owners = [slot * 2 // SLOTS for slot in range(SLOTS)]
    loads = [float(slot % spacing == 0 and owners[slot] == 0) for slot in range(SLOTS)]
    ((slots, _, _),) = make_plan(owners, loads, [1.0, 1.0]).moves
    assert ("," not in named(slots)) == is_whole


def test_an_idle_cluster_is_balanced_by_operations(monkeypatch: pytest.MonkeyPatch) -> None:
    primaries: Any = SimpleNamespace(
        nodes=[None] * 2,
        clients=[SimpleNamespace(call=lambda *_: "shardis_version")] * 2,
        owners=[int(slot > 100) for slot in range(SLOTS)],
    )
    monkeypatch.setattr(rebalance, "take_loads", lambda client, by: [0.0] * SLOTS)
    assert not rebalance.take_cluster_plan(primaries, "operations", (), 5).moves


@pytest.mark.parametrize(
    ("keys", "options", "shown"),
    [
        (0, ["--weight", "0=0"], "8192 slots"),
        (1, [], "No move would improve the balance by keys"),
        (2, [], "1 slot "),
    ],
)
def test_the_plan_is_reported(
    monkeypatch: pytest.MonkeyPatch, keys: int, options: list[str], shown: str
) -> None:
    halves = [{"first": at * 8192, "last": at * 8192 + 8191, "shard": at} for at in (0, 1)]
    status = SimpleNamespace(shape={}, slots=halves, shards=[{}, {}])
    loads = [float(slot < keys) for slot in range(SLOTS)]
    monkeypatch.setattr(rebalance, "Client", lambda target: contextlib.nullcontext())
    monkeypatch.setattr(rebalance, "take_status", lambda client: status)
    monkeypatch.setattr(rebalance, "is_node", lambda client: False)
    monkeypatch.setattr(rebalance, "take_loads", lambda client, by: loads)
    monkeypatch.setattr(rebalance, "take_verdict", lambda client, plan: {})
    assert shown in CliRunner().invoke(rebalance.rebalance, ["--dry-run", *options]).output


@pytest.mark.parametrize("text", ["0=nan", "0=inf", "-1=0"])
def test_a_meaningless_weight_is_refused(text: str) -> None:
    with pytest.raises(click.BadParameter):
        parse_weights([text], 2)


def test_planning_waits_for_earlier_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    states = ["done", "moving", "waiting"]
    job = dict.fromkeys(("id", "target", "slots", "slots_moved", "keys", "bytes", "seconds"), 1)
    job["pause_ms_max"] = 0

    def take_plan(*_: object) -> Any:
        assert not states
        return make_plan([0], [1.0], [1.0]), {}

    monkeypatch.setattr("shardctl.sharding.move.jobs", lambda _: [job | {"state": states.pop()}])
    monkeypatch.setattr(rebalance, "Client", lambda target: contextlib.nullcontext())
    monkeypatch.setattr(rebalance, "take_plan", take_plan)
    assert CliRunner().invoke(rebalance.rebalance, ["--yes"]).exit_code == 0


def test_a_hot_key_is_explained_instead_of_moving_everything_else() -> None:
    plan = make_plan([0] * 8192 + [1] * 8192, [500_000.0] + [1.0] * (SLOTS - 1), [1.0, 1.0])
    assert plan.moves
    rebalance._apply_threshold(plan, [1.0, 1.0], 0.05)
    assert "Slot 0 alone has 97%" in rebalance.summary(plan, {}, "operations")


def test_operations_are_counted_only_while_sampling(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = "slot_0:ops_per_sec=99.0,ops={}\r\nslot_1:ops_per_sec=1.0,ops={}\r\n"
    replies = [lines.format(5030.0, 30.0), lines.format(5000.0, 0.0)]
    monkeypatch.setattr(rebalance, "SAMPLED_SECONDS", 0.001)
    client: Any = SimpleNamespace(call=lambda *_: replies.pop())
    old, new, *_ = rebalance.take_loads(client, "operations")
    assert old == new > 0
