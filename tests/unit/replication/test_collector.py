"""Tests how often the collector polls the shards' ring buffers for writes to replicate.

It polls less often under steady load, unless that would delay WAIT or let a buffer fill up.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from actors.ipc.pressure import PRESSURE, Level
from actors.ipc.rounds import Rounds
from replication.stream import collector
from replication.stream.collector import Collector
from replication.stream.producer import Producer
from replication.stream.ring import HEADER_BYTES, Ring
from tests.support.resp_client import encode
from tests.support.shard import TABLE

QUICK, SLOW = collector.POLL_SECONDS, collector.POLL_SECONDS * collector.BUSY_POLL_PERIODS


class Rig:
    """A Collector that polls one shard's ring buffer for writes to replicate.

    The event loop is a mock, so the test fires the poll timer itself.
    """

    def __init__(self, directory: str) -> None:
        self.emitted = bytearray()
        self.loop = Mock()
        self.loop.time.return_value = 0.0
        path = Path(directory, "stream")
        self.rounds = Mock(wraps=Rounds())
        self.collector = Collector(
            TABLE, path, self.rounds, 1, self.loop, self.emitted.extend, pytest.fail
        )
        ring = Ring(bytearray(HEADER_BYTES + (2 << 20)))
        self.collector.merger.add(ring)
        self.producer = Producer(ring)
        self.write(1)
        self.collector.after_drain(int)

    def write(self, size: int, stamp: int = 0) -> bytes:
        command = encode("SET", "key", b"x" * size)
        self.producer.add(stamp, 0, 0, 0, command)
        return command

    def poll_after(self, size: int, times: int = 1) -> float:
        """Write a value of `size` bytes and fire the poll timer. Do both `times` times.

        Return the seconds until the collector next polls the shards for writes to replicate.
        """
        for _ in range(times):
            command = self.write(size)
            self.fire()
            assert self.emitted.endswith(command)
            self.emitted.clear()
        return self.delay

    def fire(self) -> None:
        callback: Callable[[], None] = self.loop.call_later.call_args.args[1]
        self.loop.time.return_value += self.delay
        callback()

    @property
    def delay(self) -> float:
        return float(self.loop.call_later.call_args.args[0])


@pytest.fixture
def rig() -> Iterator[Rig]:
    with tempfile.TemporaryDirectory() as directory:  # tmp_path is too long for a socket
        rig = Rig(directory)
        yield rig
        rig.collector.close()


def test_only_a_steady_stream_is_polled_less_often(rig: Rig) -> None:
    assert rig.poll_after(10, times=50) == QUICK
    assert rig.poll_after(100_000) == QUICK
    assert rig.poll_after(2000, times=8) == SLOW
    assert rig.poll_after(10, times=20) == QUICK


def test_gaps_between_bursts_do_not_end_a_busy_stream(rig: Rig) -> None:
    for _ in range(10):
        rig.fire()
        delay = rig.poll_after(2000)
    assert delay == SLOW


def test_a_stream_that_could_fill_a_ring_is_polled_often(rig: Rig) -> None:
    assert rig.poll_after(2000, times=20) == SLOW
    assert rig.poll_after(1 << 20) == QUICK


def test_a_busy_stream_falls_asleep_when_it_ends(rig: Rig) -> None:
    assert rig.poll_after(2000, times=20) == SLOW
    rig.fire()
    assert rig.delay == QUICK
    rig.fire()
    assert rig.delay == collector.IDLE_POLL_SECONDS
    assert rig.poll_after(2000) == QUICK


def test_a_drain_does_not_wait_for_the_timer(rig: Rig) -> None:
    assert rig.poll_after(2000, times=20) == SLOW
    command, drained = rig.write(10), Mock()
    rig.collector.after_drain(drained)
    assert rig.emitted == command
    drained.assert_called_once()


@pytest.mark.parametrize("latest", [1, 2])
def test_a_held_reply_waits_for_admission_unless_its_position_is_the_only_open_one(
    rig: Rig, latest: int
) -> None:
    rig.collector.on_poll = Mock()
    rig.rounds.latest.return_value, rig.rounds.admitted.return_value = latest, 0
    command = rig.write(10, stamp=latest)
    rig.collector.poll()
    assert rig.emitted.endswith(command) == (latest == 1)


def test_a_drain_that_waits_for_a_shard_is_polled_often(rig: Rig) -> None:
    assert rig.poll_after(2000, times=20) == SLOW
    slow_timer, drained = rig.loop.call_later.return_value, Mock()
    slow_timer.reset_mock()
    rig.rounds.latest.return_value, rig.rounds.admitted.return_value = 2, 0
    command = rig.write(10, stamp=2)
    rig.collector.after_drain(drained)
    assert rig.delay == QUICK
    slow_timer.cancel.assert_called_once()
    rig.fire()
    assert rig.delay == QUICK
    drained.assert_not_called()
    rig.rounds.admitted.return_value = 2
    rig.fire()
    assert rig.emitted == command
    drained.assert_called_once()
    assert rig.poll_after(2000) == SLOW


@pytest.mark.parametrize(
    ("level", "megabytes", "waits"),
    [(Level.AMPLE, 12, True), (Level.GIVE_BACK, 3, True), (Level.GIVE_BACK, 12, False)],
)
def test_a_shortage_of_memory_ends_the_wait_for_a_slow_shard(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, level: Level, megabytes: int, waits: bool
) -> None:
    monkeypatch.setattr(PRESSURE, "poll", lambda: level)
    rig.rounds.latest.return_value, rig.rounds.admitted.return_value = 9, 0
    rig.rounds.ordered.return_value = 9
    rig.emitted.clear()
    written = b""
    for _ in range(megabytes):
        written += b"".join(rig.write(100_000, stamp=9) for _ in range(10))
        rig.fire()
    assert not rig.emitted
    for _ in range(2 * collector.SHORT_POLLS_MAX):
        before = len(rig.emitted)
        rig.fire()
        rig.collector.merger.check()
        assert len(rig.emitted) - before < 3 << 20  # or the queue would be in memory twice
    assert rig.emitted == (b"" if waits else written)
