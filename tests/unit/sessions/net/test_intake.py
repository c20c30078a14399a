"""Large requests are read in turn. The test is the driver, the clock and the shards."""

from __future__ import annotations

import contextlib
import random
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from protocol.errors import CONTAINER_FULL
from sessions.net.intake import Intake
from tests.support.patience import until
from tests.support.polling import is_readable
from tests.support.resp_client import encode
from tests.support.rig import Rig, reply_to

KIB = 1 << 10
READ_BYTES = 64 * KIB
BUDGET = 1000 * KIB
OOM = b"-%b\r\n" % CONTAINER_FULL


class Writer:
    """A client with one SET in its socket, of which the first read has arrived."""

    def __init__(self, driver: Driver, size: int, shard: int) -> None:
        self.driver, self.client = driver, driver.rig.client()
        self.session, self.socket = self.client.session, b""
        self.request = encode("SET", driver.rig.key(shard), bytes(size))
        self.send()

    def send(self) -> None:
        self.socket += self.request
        self.read()

    def read(self, size: int = READ_BYTES) -> bool:
        """Return whether it was allowed."""
        intake = self.driver.intake
        if intake.is_waiting(self.session):
            return False
        if size := min(size, intake.allowance(self.session, self.driver.now_ms)):
            data, self.socket = self.socket[:size], self.socket[size:]
            self.session.push(data[intake.skip(self.session, data, len(data)) :])
        return bool(size)

    def finish(self) -> None:
        while self.socket:
            assert self.read()


class Driver:
    def __init__(self) -> None:
        self.rig, self.intake, self.now_ms = Rig(2), Intake(), 1_000_000
        self.intake.limit(BUDGET, True)

    def writers(self, *sizes_kib: int, shard: int = 0) -> list[Writer]:
        return [Writer(self, size * KIB, shard) for size in sizes_kib]

    def advance(self, elapsed_ms: int = 0) -> list[object]:
        self.now_ms += elapsed_ms
        self.rig.tick()
        admitted: list[object] = [*self.intake.advance(self.now_ms)]
        self.intake.check()
        return admitted

    def answer(self) -> None:
        for shard in self.rig.shards:
            self.rig.tick()
            for run in shard.runs():
                shard.answer(reply_to(run, b"+OK\r\n" * len(run.commands)))


@pytest.fixture
def driver() -> Driver:
    return Driver()


def test_uploads_that_fit_are_read_together_and_the_next_when_one_is_answered(driver: Driver):
    first, _, third, fourth = writers = driver.writers(400, 400, 400, 400)
    assert [one.read() for one in writers] == [True, True, False, False]
    first.finish()
    assert driver.advance() == []
    driver.answer()
    assert driver.advance() == [third.session]
    assert not fourth.read()


def test_an_upload_above_the_budget_is_read_alone(driver: Driver):
    first, second = driver.writers(3000, 3000)
    assert [first.read(), second.read()] == [True, False]
    while first.socket:
        assert first.read()
        assert driver.advance(50) == []
    driver.answer()
    assert driver.advance() == [second.session]


@pytest.mark.parametrize(("size_kib", "overtakes"), [(740, True), (760, False)])
def test_a_much_smaller_upload_overtakes_large_ones(driver: Driver, size_kib: int, overtakes: bool):
    _, _, smaller, _ = writers = driver.writers(3000, 3000, size_kib, size_kib)
    assert [one.read() for one in writers] == [True, False, False, False]
    assert driver.advance() == [smaller.session] * overtakes


def test_small_requests_and_replication_links_never_wait(driver: Driver):
    assert [one.read() for one in driver.writers(3000, 3000)] == [True, False]
    small, link = driver.writers(30, 3000)
    link.session.become_link()
    small.finish()
    link.finish()


@pytest.mark.parametrize("trickle", [0, 100])
def test_a_silent_or_slow_upload_holds_nobody_up(driver: Driver, trickle: int):
    slow, other = driver.writers(3000, 800)
    assert [slow.read(), other.read()] == [True, False]
    driver.advance()
    for admitted in [], [other.session]:
        assert not trickle or slow.read(trickle)
        assert driver.advance(60) == admitted
    other.finish()
    slow.finish()


@pytest.mark.parametrize(("room_kib", "together"), [(5000, 1), (6500, 2), (10_000, 3)])
def test_uploads_that_take_long_are_read_together_if_all_can_finish(
    driver: Driver, room_kib: int, together: int
):
    writers, room = driver.writers(3000, 3000, 3000), room_kib * KIB
    counts = []
    for _ in range(20):
        counts.append(sum(one.read() for one in writers))
        driver.intake.limit(BUDGET, room := room - counts[-1] * READ_BYTES)
        driver.advance(40)
    assert counts == sorted(counts)
    assert (counts[2], counts[-1]) == (1, together)


def waiting_with(driver: Driver, request: bytes, cut: int) -> Writer:
    """Return a client that waits for a turn after `cut` bytes, once memory has run out."""
    leader, writer = driver.writers(3000, 0)
    driver.answer()
    driver.advance()
    assert writer.client.take() == b"+OK\r\n"
    writer.session.push(request[:cut])
    writer.socket = request[cut:]
    assert [leader.read(), writer.read()] == [True, False]
    driver.intake.limit(BUDGET, 0, True)
    return writer


@pytest.mark.parametrize("step", [1, 7, READ_BYTES])
@pytest.mark.parametrize("beyond", [-100, -1, 0, 1, 3, 6, 7, 8])
def test_a_discarded_write_gets_one_error_and_the_next_command_runs(
    driver: Driver, beyond: int, step: int
):
    start = encode("RPUSH", "a", bytes(900_000))
    request = encode("RPUSH", "a", bytes(900_000), "b" * 100, encode("ECHO", "inside"))
    writer = waiting_with(driver, request + encode("ECHO", "next"), len(start) + beyond)
    assert driver.advance() == [writer.session]
    driver.intake.lift()
    while writer.socket:
        driver.advance()
        assert writer.read(step)
    driver.advance()
    assert writer.client.received == OOM + b"$4\r\nnext\r\n"
    assert not driver.intake.is_on


def test_a_discarded_write_aborts_its_transaction(driver: Driver):
    request = encode("MULTI") + encode("SET", "key", bytes(900_000)) + encode("EXEC")
    writer = waiting_with(driver, request, 50_000)
    assert driver.advance() == [writer.session]
    writer.finish()
    driver.advance()
    assert writer.client.received.startswith(b"+OK\r\n" + OOM + b"-EXECABORT")


def test_a_malformed_rest_of_a_discarded_write_ends_the_connection(driver: Driver):
    request = encode("SET", "key", bytes(900_000), "GET").replace(b"$3\r\nGET", b"PING")
    writer = waiting_with(driver, request, 50_000)
    driver.advance()
    writer.finish()
    driver.advance()
    assert writer.client.received == b"-ERR Protocol error: invalid bulk length\r\n"


@pytest.mark.parametrize("name", ["DEL", "EXISTS", "PUBLISH", "NOSUCH"])
def test_only_commands_that_need_memory_are_discarded(driver: Driver, name: str):
    writer = waiting_with(driver, encode(name, "key", bytes(900_000)), 50_000)
    assert driver.advance() == []
    assert driver.intake.is_waiting(writer.session)


def test_the_newest_writes_are_discarded_and_only_while_memory_is_out(driver: Driver):
    _, _, third, fourth = writers = driver.writers(900, 900, 900, 900)
    assert [one.read() for one in writers] == [True, False, False, False]
    driver.intake.limit(BUDGET, 0, True)
    assert [driver.advance(), driver.advance()] == [[fourth.session], [third.session]]
    driver.intake.limit(BUDGET, 0)
    assert driver.advance() == []


def test_a_client_that_keeps_writing_joins_the_end_of_the_line(driver: Driver):
    busy, other = driver.writers(1200, 1200)
    assert [busy.read(), other.read()] == [True, False]
    driver.advance()
    busy.finish()
    assert driver.advance() == []
    busy.send()
    assert not all(busy.read() for _ in range(3))
    driver.answer()
    assert driver.advance() == [other.session]


@pytest.mark.parametrize("has_room", [True, False])
def test_a_stuck_shard_is_overtaken_only_while_there_is_room(driver: Driver, has_room: bool):
    driver.intake.limit(BUDGET, has_room)
    (stuck,), (other,) = driver.writers(3000), driver.writers(800, shard=1)
    assert [stuck.read(), other.read()] == [True, False]
    driver.advance()
    stuck.finish()
    assert driver.advance(50) == []
    assert driver.advance(5000) == [other.session] * has_room


def test_without_a_budget_only_small_requests_and_one_upload_a_second_are_read(driver: Driver):
    first, second, third = writers = driver.writers(900, 900, 900)
    assert [one.read() for one in writers] == [True, False, False]
    driver.advance()
    driver.intake.limit(0, 0)
    first.finish()
    driver.writers(30)[0].finish()
    driver.answer()
    assert [driver.advance(ms) for ms in (0, 1000, 1)] == [[], [], [second.session]]
    second.finish()
    driver.answer()
    assert driver.advance() == []
    driver.intake.limit(BUDGET, 0)
    assert driver.advance() == [third.session]


def test_without_a_budget_large_reads_go_on_one_at_a_time(driver: Driver):
    leader, writer, *readers = driver.writers(900, 900, 0, 0)
    assert leader.read()
    driver.advance()
    driver.intake.limit(0, 0)
    leader.finish()
    for reader in readers:
        reader.request = encode("EXISTS", *[driver.rig.key(0)] * 20_000)
        reader.send()
    assert [one.read() for one in (writer, *readers)] == [False] * 3
    for reader in readers:
        assert driver.advance() == [reader.session]
        reader.finish()
    assert driver.advance() == []


def test_a_closed_client_gives_up_its_turn_and_its_place(driver: Driver):
    first, second, third = writers = driver.writers(900, 900, 900)
    assert [one.read() for one in writers] == [True, False, False]
    first.session.abort()
    second.session.abort()
    assert driver.advance() == [third.session]
    assert driver.intake.waiting == 0


def test_all_continue_when_the_limit_is_lifted(driver: Driver):
    writers = driver.writers(900, 900, 900)
    assert [one.read() for one in writers] == [True, False, False]
    driver.intake.lift()
    assert driver.advance() == [one.session for one in writers[1:]]
    assert not driver.intake.is_on


@pytest.mark.parametrize("seed", range(10))
def test_every_upload_ends_and_brisk_ones_stay_within_the_budget(driver: Driver, seed: int):
    rng, has_pauses = random.Random(seed), seed % 2
    writers = [Writer(driver, rng.randint(1, 600 * KIB), rng.randrange(2)) for _ in range(30)]
    for _ in range(5000):
        for one in rng.sample(writers, len(writers)):
            if one.socket and (not has_pauses or rng.random() < 0.3):
                one.read()
        begun = [one for one in writers if len(one.socket) < len(one.request) - READ_BYTES]
        held = sum(len(one.request) for one in begun if not one.client.received)
        assert has_pauses or held <= BUDGET + 600 * KIB
        if rng.random() < 0.5:
            driver.answer()
        driver.advance(rng.choice([1, 200]) if has_pauses else 1)
        if all(one.client.received for one in writers):
            break
    assert [one.client.received for one in writers] == [b"+OK\r\n"] * len(writers)


def test_a_waiting_socket_is_drained_when_memory_runs_out(driver: Driver):
    rig, request = driver.rig, encode("SET", "key", bytes(900 * KIB)) + encode("PING")
    driver.intake, driver.now_ms = rig.reactor.intake, 1 << 50  # so that it is never slow
    driver.intake.limit(200 * KIB, 0)
    (leader,) = driver.writers(3000)
    assert leader.read()
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        client = stack.enter_context(socket.create_connection(listener.getsockname()))
        ours = stack.enter_context(listener.accept()[0])
        ours.setblocking(False)
        stack.callback(rig.reactor.adopt(ours.dup(), (99, "peer:1", "local:1")).abort)
        sending = stack.enter_context(ThreadPoolExecutor()).submit(client.sendall, request)
        stack.callback(client.shutdown, socket.SHUT_RDWR)
        until(lambda: rig.tick() or driver.intake.waiting)
        driver.intake.limit(200 * KIB, 0, True)
        until(lambda: rig.tick() or is_readable(client.fileno()))
        until(lambda: rig.tick() or client.recv(KIB, socket.MSG_PEEK) == OOM + b"+PONG\r\n")
        sending.result()
