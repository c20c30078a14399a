"""Compares a connection's output with a list of byte strings, and checks what it keeps."""

from __future__ import annotations

import gc
from random import Random

import pytest
from tests.probes.output import CHUNK, KEEP, Probe, fill, publish

from sessions.buffers.output import pool_bytes, shared_savings

SIZES = (1, 20, KEEP, KEEP + 1, 9000, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK + 5)
POOL_BYTES_MAX = 16 * CHUNK


class Model:
    """An output, and its unsent pieces. An empty piece stands for a block that is to come."""

    def __init__(self) -> None:
        self.probe = Probe()
        self.pieces: list[bytearray] = []

    def ready(self) -> bytes:
        end = next((i for i, piece in enumerate(self.pieces) if not piece), None)
        return b"".join(self.pieces[:end])

    def send(self, rng: Random) -> None:
        limit, ready = rng.choice(SIZES), self.ready()
        offered = self.probe.peek(limit)
        assert bool(offered) == bool(ready)
        assert offered == ready[: min(limit, len(offered))]
        count = rng.choice([len(offered), rng.randint(0, len(offered))])
        self.probe.consume(count)
        while count:
            taken = min(count, len(self.pieces[0]))
            del self.pieces[0][:taken]
            count -= taken
            if not self.pieces[0]:
                del self.pieces[0]


@pytest.mark.parametrize("seed", range(8))
def test_the_bytes_leave_in_order_and_are_counted(seed: int) -> None:
    rng = Random(seed)
    pattern = rng.randbytes(5 * CHUNK)
    *sockets, waiting = models = [Model() for _ in range(3)]  # nothing of `waiting` is ever sent
    awaited: list[tuple[int, bytearray]] = []
    for _ in range(1500):
        start = rng.randrange(CHUNK)
        data, one = pattern[start : start + rng.choice(SIZES)], rng.choice(models)
        match rng.choices(range(8), [12, 4, 2, 3, 2, 3, 1, 70])[0]:
            case 0:
                one.probe.append(data)
                one.pieces.append(bytearray(data))
            case 1:
                one.probe.write_to_tail(data)
                one.pieces.append(bytearray(data))
            case 2:
                one.pieces.append(bytearray())
                awaited.append((one.probe.await_block(), one.pieces[-1]))
            case 3 if awaited:
                address, piece = awaited.pop(rng.randrange(len(awaited)))
                fill(address, data)
                piece += data
            case 4:
                publish([model.probe for model in models], data)
                for model in models:
                    model.pieces.append(bytearray(data))
            case 5:
                one = rng.choice(sockets)
                one.probe.splice(waiting.probe)
                one.pieces += waiting.pieces
                waiting.pieces = []
            case 6:
                one.probe.clear()
                one.pieces = []
            case _:
                rng.choice(sockets).send(rng)
        for model in models:
            model.probe.check()
            if rng.random() < 0.3:  # asking changes how much it has counted
                assert model.probe.unsent == sum(map(len, model.pieces))
            assert model.pieces or model.probe.tail_capacity <= KEEP
        assert pool_bytes() <= POOL_BYTES_MAX
    for address, _ in awaited:
        fill(address, b"late")


def test_an_output_that_never_empties_frees_what_it_has_sent() -> None:
    probe = Probe()
    probe.append(bytes(3 * CHUNK))
    for _ in range(500):
        probe.append(bytes(5000))
        probe.consume(len(probe.peek(5000)))
        assert probe.share < 4 * CHUNK + 1000
        assert probe.sent_but_held < CHUNK


def test_a_shared_message_counts_once_among_those_who_still_need_it() -> None:
    probes = [Probe() for _ in range(10)]
    publish(probes, bytes(1_000_000))
    assert sum(probe.share for probe in probes) == pytest.approx(1_000_000, rel=0.01)
    for probe in probes[1:]:
        probe.consume(len(probe.peek(1_000_000)))
    assert probes[0].share == pytest.approx(1_000_000, rel=0.01)


@pytest.mark.parametrize("messages", [32, 33, 2000])
def test_a_long_backlog_of_shared_messages_counts_about_once(messages) -> None:
    probes = [Probe() for _ in range(10)]
    for _ in range(messages):
        publish(probes, bytes(20_000))
    assert sum(probe.share for probe in probes) == pytest.approx(messages * 20_000, rel=0.1)
    probes[0].append(bytes(100 * CHUNK))
    assert probes[0].share > 100 * CHUNK
    for probe in probes[:-1]:
        probe.clear()
    assert probes[-1].share == pytest.approx(messages * 20_000, rel=0.01)


def test_the_savings_are_what_the_other_users_would_have_copied() -> None:
    gc.collect()
    before, probes = shared_savings(), [Probe() for _ in range(4)]
    publish(probes, bytes(1_000_000))
    for copies, probe in zip((3, 2, 1, 0), probes, strict=True):
        assert shared_savings() - before == pytest.approx(copies * 1_000_000, abs=1000)
        probe.clear()
    assert shared_savings() == before
