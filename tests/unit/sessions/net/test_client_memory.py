"""What a process reports about its clients' buffers, and whom it disconnects."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from actors.ipc import memory_account
from actors.ipc.pressure import DROPPABLE, SLOW, STALLED, Drop, Holder, Level
from sessions.net import client_memory

MIB = 1 << 20
WAITS_FOR_THE_SERVER = None


class Process:
    """Checks once a second. Clients are given as (MiB, progress) and known by their index."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.board = Mock(stall_seconds=3, free_bytes=0, limit_bytes=0, level=Level.HOLD_BACK)
        self.board.poll.return_value = self.board.read.return_value = Level.HOLD_BACK
        self.board.claim_drop.return_value, self.board.is_cache_shrinking = None, False
        self.board.threshold.return_value = 24 * MIB
        self.board.room_until.return_value = 0
        self.sessions = [Mock(id=number, unread=0, monitoring=None) for number in range(4)]
        self.holders = Mock()
        self.now = 0
        monkeypatch.setattr(client_memory, "PRESSURE", self.board)
        monkeypatch.setattr(memory_account, "PRESSURE", self.board)
        monkeypatch.setattr(client_memory, "list_holders", self.holders)
        monkeypatch.setattr(client_memory, "review_backpressure", Mock())
        monkeypatch.setattr(client_memory, "drop_client", lambda session: session.evict())
        monkeypatch.setattr(client_memory, "in_flight_bytes", lambda _: 0)
        monkeypatch.setattr(client_memory, "unread_bytes", lambda session: session.unread)
        self.memory = client_memory.ClientMemory(Mock(), Mock(), Mock(), Mock())

    def check(self, *clients: tuple[int, int | None]) -> tuple[int, int]:
        """Return the MiB that are reported as held, and as stalled."""
        self.holders.return_value = [
            (self.sessions[i], size * MIB, progress) for i, (size, progress) in enumerate(clients)
        ]
        self.now += 1
        self.board.report.reset_mock()
        self.memory.check(self.now)
        holder, held, stalled, *_ = self.board.report.call_args_list[0].args
        assert holder is Holder.CLIENTS
        return held // MIB, stalled // MIB


@pytest.fixture
def process(monkeypatch: pytest.MonkeyPatch) -> Process:
    return Process(monkeypatch)


def test_a_client_is_stalled_after_seconds_without_progress(process: Process) -> None:
    reports = [process.check((10, 7), (20, n), (40, WAITS_FOR_THE_SERVER)) for n in range(4)]
    assert reports == [(70, 0), (70, 0), (70, 0), (70, 10)]
    assert process.check((10, 8)) == (10, 0)


def test_a_new_backlog_gets_its_own_time(process: Process) -> None:
    for _ in range(3):
        process.check((10, 7))
    assert process.check() == (0, 0)
    assert not process.memory.is_watching
    assert process.check((10, 7)) == (10, 0)


@pytest.mark.parametrize(
    ("drop", "victims"),
    [
        (None, []),
        (Drop(15 * MIB, STALLED), [2]),
        (Drop(16 * MIB, STALLED), [1, 2]),
        (Drop(500 * MIB, STALLED), [0, 1, 2]),
        (Drop(16 * MIB, DROPPABLE), [3]),
    ],
)
def test_the_largest_go_first_and_only_as_many_as_needed(
    process: Process, drop: Drop | None, victims: list[int]
) -> None:
    for second in range(4):
        process.board.claim_drop.return_value = drop if second == 3 else None
        process.check((9, 0), (12, 0), (15, 0), (100, second))
    assert [one.id for one in process.sessions if one.evict.called] == victims


@pytest.mark.parametrize(
    ("size", "unread_kib", "kind", "is_dropped"),
    [
        (3, 0, "normal", False),
        (4, 0, "normal", True),
        (1, 255, "normal", False),
        (1, 256, "normal", True),
        (1, 0, "pubsub", True),
    ],
)
def test_a_client_that_makes_progress_goes_only_if_that_helps(
    process: Process, size: int, unread_kib: int, kind: str, is_dropped: bool
) -> None:
    process.sessions[0].configure_mock(unread=unread_kib << 10, kind=kind)
    process.board.claim_drop.return_value = Drop(500 * MIB, DROPPABLE)
    process.check((size, 0))
    assert process.sessions[0].evict.called == is_dropped
    assert process.board.report.call_args_list[0].args[-1] == size * MIB * is_dropped


@pytest.mark.parametrize("consumer", [{"kind": "pubsub"}, {"monitoring": object()}])
def test_a_slow_consumer_goes_before_a_larger_client(process: Process, consumer: dict) -> None:
    process.sessions[1].configure_mock(**consumer)
    process.board.claim_drop.return_value = Drop(500 * MIB, SLOW)
    process.check((50, 0), (30, 0))
    assert process.board.report.call_args_list[0].args[3] == 30 * MIB
    assert [one.id for one in process.sessions if one.evict.called] == [1]


def test_a_small_client_gets_its_seconds_even_at_the_last_step(process: Process) -> None:
    process.board.stall_seconds = 0.5
    assert [process.check((1, 7), (10, 7))[1] for _ in range(4)] == [0, 10, 10, 11]


@pytest.mark.parametrize(
    ("level", "is_refusing", "discards"),
    [(Level.REFUSE, True, False), (Level.DROP, True, True), (Level.DROP, False, False)],
)
def test_waiting_writes_are_discarded_only_as_a_last_resort(
    process, level, is_refusing, discards
) -> None:
    process.board.configure_mock(level=level, is_refusing=is_refusing, unit_bytes=8 * MIB)
    process.board.room_until.return_value = -1
    intake = Mock(waiting=900)
    process.memory = client_memory.ClientMemory(Mock(), intake, Mock(), Mock())
    process.check((1, 0))
    assert intake.limit.call_args.args[1:] == (0, discards)


@pytest.mark.parametrize(
    ("room_mib", "is_shrinking", "waits"), [(7, True, True), (8, True, False), (0, False, False)]
)
def test_uploads_wait_for_a_cache_only_while_it_shrinks(process, room_mib, is_shrinking, waits):
    process.board.configure_mock(unit_bytes=8 * MIB, is_cache_shrinking=is_shrinking)
    process.board.room_until.side_effect = lambda level: room_mib * MIB * (level == Level.REFUSE)
    process.memory = client_memory.ClientMemory(Mock(), intake := Mock(), Mock(), Mock())
    process.check((1, 0))
    assert (intake.limit.call_args.args[0] == 0) == waits
