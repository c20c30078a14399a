"""Tests that concurrent clients of a real server observe strict serializability.

A normal test run tries each workload briefly. The soak test runs them for longer, while it suspends
processes, kills workers and migrates slots at random:

    make soak TESTS=tests/serializability ARGS=-s

The soak test lasts SHARDIS_SOAK_SECONDS, which defaults to 600.
"""

from __future__ import annotations

import contextlib
import os
import random
import signal
import threading
import time
from collections.abc import Callable

import pytest

from tests.serializability.checker import check
from tests.serializability.driver import Driver
from tests.serializability.workloads import (
    AllOrNothing,
    Appends,
    CompareAndSet,
    Pipelines,
    Queues,
    Registers,
    Rings,
    Scripts,
    SeriesTogether,
    Transfers,
    Workload,
)
from tests.support import processes
from tests.support.servers import Configuration, ServerPool, Shardis
from tests.support.soak import scaled

SECONDS = scaled(0.5, 1.0)
SOAK_SECONDS = float(os.environ.get("SHARDIS_SOAK_SECONDS", "600"))
SEED = int(os.environ.get("SHARDIS_SOAK_SEED", "1"))
MOVE_CHANCE = 0.1
CLIENTS = 24
DONE_MIN = 50  # a run must complete more transactions than this to be meaningful
Kind = Callable[..., Workload]
# Each case is a workload, and whether it uses MULTI.
CASES: list[tuple[Kind, bool]] = [
    *((kind, False) for kind in (Registers, AllOrNothing, Rings, Queues)),
    *((kind, True) for kind in (Appends, Scripts, CompareAndSet, Registers, AllOrNothing)),
    *((kind, True) for kind in (Transfers, Rings, Queues, Pipelines)),
]
SHAPES = [(2, 2), (3, 1)]
SOAK_SHARDS = 3
SOAK_PART_SECONDS = 15.0  # the longest that one workload runs before the next takes over
STOPPED_SECONDS_MAX = 0.7
SPARED_SECONDS = 0.1  # between two stops, or a shard would count as stuck and cause -LOADING
QUIET_SECONDS_MAX = 0.5
KILL_CHANCE = 0.15


class ManyOrNothing(AllOrNothing):
    keys_count = 60


def name_of(case: tuple[Kind, bool]) -> str:
    kind, multi = case
    return f"{getattr(kind, '__name__', kind)}-{'multi' if multi else 'single'}"


@pytest.mark.long
@pytest.mark.parametrize("shards", [1, 3])
def test_keys_in_slices_sees_one_instant_also_during_a_resize(
    shards: int, own_server: Callable[..., Shardis], monkeypatch: pytest.MonkeyPatch
) -> None:
    knobs = "listing-step-keys=1,large-dataset-keys=0,foreground-flush-bytes=0"
    monkeypatch.setenv("SHARDIS_KNOBS", knobs)
    run_beside_a_resize(ManyOrNothing(shards=3, seed=SEED), own_server(shards=shards))


@pytest.mark.extended
@pytest.mark.parametrize("shards", [1, 3])
def test_a_series_query_in_slices_sees_one_instant_also_during_a_resize(
    shards: int, own_server: Callable[..., Shardis], monkeypatch: pytest.MonkeyPatch
) -> None:
    knobs = "long-query-series=0,query-step-rows=8,foreground-flush-bytes=0"
    monkeypatch.setenv("SHARDIS_KNOBS", knobs)
    run_beside_a_resize(SeriesTogether(shards=3, seed=SEED), own_server(shards=shards))


def run_beside_a_resize(workload: Workload, server: Shardis) -> None:
    with server.client() as client:
        resize = threading.Timer(SECONDS, client.call, ("CONFIG", "SET", "shards", 2))
        resize.start()
        problems = workload.run(Driver(server.port), CLIENTS, SECONDS * 6)
        resize.join()
    assert not problems, "\n".join(problems)
    assert workload.done > DONE_MIN


@pytest.mark.parametrize("shape", SHAPES, ids=lambda shape: f"s{shape[0]}w{shape[1]}")
@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_nothing_is_torn_lost_or_out_of_order(
    case: tuple[Kind, bool], shape: tuple[int, int], server_pool: ServerPool
) -> None:
    shards, workers = shape
    run_case(case, shards, server_pool.get(Configuration(shards=shards, workers=workers)))


@pytest.mark.long
@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_nor_when_the_aof_makes_writes_commit_in_bundles(
    case: tuple[Kind, bool], server_pool: ServerPool
) -> None:
    logged = Configuration(shards=3, workers=2, extra=("--appendonly", "yes"))
    run_case(case, 3, server_pool.get(logged))


def run_case(case: tuple[Kind, bool], shards: int, server: Shardis) -> None:
    kind, multi = case
    for factor in (1, 4, 16):  # a loaded machine needs longer to do enough
        workload = kind(shards=shards, seed=SEED, transactions=multi)
        problems = workload.run(Driver(server.port), CLIENTS, SECONDS * factor)
        assert not problems, "\n".join(problems)
        if workload.done > DONE_MIN:
            break
        server.flush()
    assert workload.done > DONE_MIN


@pytest.mark.usefixtures("ours_only")
def test_without_multi_the_checker_finds_what_is_wrong(server_pool: ServerPool) -> None:
    """Negative control: the checker finds anomalies if the commands are sent without MULTI.

    Other clients can then run between two pipelined commands that go to different shards.
    """
    server = server_pool.get(Configuration(shards=4, extra=("--pipeline-order", "strict")))
    for seed in range(120):  # anomalies are rare when the processes seldom run in parallel
        server.flush()
        workload = Appends(shards=4, seed=seed, transactions=False)
        workload.run(Driver(server.port), CLIENTS, SECONDS)
        if {one.kind for one in check(workload.history)} & {"G0", "G1c", "G-single", "G2"}:
            return
    pytest.fail("no cycle was found")


# --- The soak -----------------------------------------------------------------------------------


class Troublemaker:
    """Stops and continues processes of a server, kills its workers and moves slots, at random."""

    def __init__(self, server: Shardis, seed: int) -> None:
        self.server = server
        self.draw = random.Random(seed)
        self.stopped: dict[int, float] = {}  # pid -> when to resume it
        self.spared: dict[int, float] = {}  # pid -> when it may be stopped again
        self.next = time.monotonic()
        self.stops = 0
        self.kills = 0
        self.moves = 0

    def __call__(self) -> None:
        now = time.monotonic()
        for pid, until in list(self.stopped.items()):
            if until <= now:
                del self.stopped[pid]
                self._signal(pid, signal.SIGCONT)
                self.spared[pid] = now + SPARED_SECONDS
        if now < self.next:
            return
        self.next = now + self.draw.random() * QUIET_SECONDS_MAX
        if not self.stopped and self.draw.random() < MOVE_CHANCE:
            self._move_slots()
        workers, shards = self._processes("worker"), self._processes("shard")
        if workers and self.draw.random() < KILL_CHANCE:
            self._signal(self.draw.choice(workers), signal.SIGKILL)
            self.kills += 1
            return
        for pid in self.draw.sample(workers + shards, self.draw.randint(1, 2)):
            if pid in self.stopped or now < self.spared.get(pid, 0):
                continue
            self._signal(pid, signal.SIGSTOP)
            self.stopped[pid] = now + self.draw.random() * STOPPED_SECONDS_MAX
            self.stops += 1

    def rest(self) -> None:
        """Resume all stopped processes."""
        for pid in self.stopped:
            self._signal(pid, signal.SIGCONT)
        self.stopped.clear()

    def _move_slots(self) -> None:
        first, shard = self.draw.randrange(14_000), self.draw.randrange(SOAK_SHARDS)
        with contextlib.suppress(OSError), self.server.client(1) as client:
            reply = client.call("SHARDIS", "MOVE", shard, f"{first}-{first + 2000}")
            self.moves += reply.startswith(b":")

    def _processes(self, role: str) -> list[int]:
        """Return the PIDs of the server's processes that have `role`, such as "shard".

        They are found by process name, because INFO would hang while a process is stopped.
        """
        found = map(processes.process, self.server.pids())
        return [one.pid for one in found if one and one.name.startswith(f"shardis-{role[0]}")]

    @staticmethod
    def _signal(pid: int, which: signal.Signals) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, which)


@pytest.mark.slow
@pytest.mark.usefixtures("ours_only")
@pytest.mark.parametrize("appendonly", ["no", "yes"])  # only the AOF makes writes take locks
def test_soak_with_processes_stopped_and_killed(
    appendonly: str, own_server: Callable[..., Shardis]
) -> None:
    server = own_server(shards=SOAK_SHARDS, workers=2, extra=("--appendonly", appendonly))
    trouble = Troublemaker(server, SEED)
    ends = time.monotonic() + SOAK_SECONDS
    turn = 0
    while time.monotonic() < ends:
        kind, multi = CASES[turn % len(CASES)]
        workload = kind(shards=SOAK_SHARDS, seed=SEED + turn, transactions=multi)
        seconds = min(SOAK_PART_SECONDS, SOAK_SECONDS / len(CASES))
        problems = workload.run(
            Driver(server.port), CLIENTS, seconds, each=trouble, rest=trouble.rest
        )
        print(
            f"{name_of((kind, multi))} seed {SEED + turn}: {workload.done} done,"
            f" {workload.lost} lost, {trouble.stops} stops, {trouble.kills} kills,"
            f" {trouble.moves} moves"
        )
        assert not problems, "\n".join([*problems, server.log()])
        assert workload.done > DONE_MIN
        server.flush()
        turn += 1
    assert trouble.stops
    assert trouble.kills
    assert trouble.moves
