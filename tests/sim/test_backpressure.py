"""Beyond its budget, a client's commands run only as fast as it reads their replies."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest

from actors.ipc.pressure import PRESSURE, Level
from router.worker.dispatch.pacing import Pacer
from tests.sim.sharers import calm_world
from tests.sim.test_batching import A, B, C, Connection, D, direct, rest
from tests.sim.world import Options, World, seeds
from tests.support.resp_client import bulk
from tests.support.soak import scaled

pytestmark = pytest.mark.long

CALM = Options(workers=1, clients=0, deaths=0, hang_ups=0)
PAGE = b"p" * 50_000
COUNT = 100
OUTPUT_BYTES_MAX = 1 << 20
BUDGET = 2  # its place in PRESSURE.state


@pytest.fixture(autouse=True)
def short_memory() -> Iterator[None]:
    PRESSURE.state[0] = Level.HOLD_BACK
    yield
    PRESSURE.state[0], PRESSURE.state[BUDGET] = Level.AMPLE, 0


class Reader(Connection):
    """A client that reads only when the test says so."""

    def __init__(self, world, number):
        super().__init__(world, number)
        self.replies, self.is_reading = bytearray(), False

    def flush_session(self, session):
        self.replies += session.take_output(100_000 if self.is_reading else 0)

    def close_session(self, session):
        session.closed_by_driver()

    def read_all(self, world):
        """Return the most output that was waiting at any time."""
        self.is_reading, peak = True, 0
        while self.session.output_bytes:
            peak = max(peak, self.session.output_bytes)
            self.flush_session(self.session)
            self.worker.wake()
            rest(world)
        return peak


def start(options=CALM):
    world = calm_world(1, options)
    dispatcher = world.workers[0].host.dispatcher
    dispatcher.pacer = Pacer()
    for key in A, B, C:
        direct(world, "SET", key, PAGE)
    return world


def stall(world, *calls):
    reader = Reader(world, 1).send(*calls)
    rest(world)
    return reader


def suspend(world):
    """Return a client whose pipeline a shard has begun, and then suspended. It ends with INCR D."""
    world.workers[0].host.dispatcher.pacer = None  # one run, as after small replies
    reader = stall(world, *[("GET", A)] * COUNT, ("INCR", D))
    assert reader.session.is_suspended
    assert direct(world, "GET", D) is None
    return reader


@pytest.mark.parametrize(
    ("calls", "replies"),
    [
        ([("GET", A)], bulk(PAGE)),
        ([("GET", A), ("GET", B), ("PING",)], bulk(PAGE) * 2 + b"+PONG\r\n"),
        ([("MGET", A, B, C)], b"*3\r\n" + bulk(PAGE) * 3),
        ([("MULTI",), ("GET", A), ("EXEC",)], b"+OK\r\n+QUEUED\r\n*1\r\n" + bulk(PAGE)),
        ([("EVAL", "return redis.call('get', KEYS[1])", 1, A)], bulk(PAGE)),
    ],
    ids=["one shard", "two shards", "mget", "exec", "script"],
)
def test_a_pipeline_runs_as_its_replies_are_read(calls, replies):
    world = start()
    reader = stall(world, *calls * COUNT)
    assert reader.session.has_backpressure
    assert reader.read_all(world) < OUTPUT_BYTES_MAX
    assert reader.replies == replies * COUNT
    assert not reader.session.has_backpressure


@pytest.mark.parametrize("level", [Level.AMPLE, Level.GIVE_BACK])
def test_nobody_waits_while_there_is_room(level):
    PRESSURE.state[0] = level
    world = start()
    reader = stall(world, *[("GET", A)] * COUNT, ("INCR", D))
    assert direct(world, "GET", D) == b"1"
    assert not reader.session.has_backpressure


@pytest.mark.parametrize(("count", "waits"), [(19, False), (20, True)])
def test_much_unread_output_holds_a_client_back_while_there_is_room(count, waits):
    PRESSURE.state[0], PRESSURE.state[BUDGET] = Level.AMPLE, 20 * len(PAGE)
    world = start()
    reader = stall(world, *[("GET", A)] * count).send(("INCR", D))
    rest(world)
    assert (direct(world, "GET", D) is None) == reader.session.has_backpressure == waits


@pytest.mark.parametrize(("budget", "is_suspended"), [(2 << 20, True), (1 << 30, False)])
def test_a_shard_asks_the_worker_only_after_each_window(budget, is_suspended):
    PRESSURE.state[0], PRESSURE.state[BUDGET] = Level.AMPLE, budget
    world = start()
    world.workers[0].host.dispatcher.pacer = None
    reader, seen = Reader(world, 1).send(*[("GET", A)] * COUNT), False
    while world.clock.step():
        seen |= reader.session.is_suspended
    assert seen == reader.session.is_suspended == is_suspended
    assert reader.read_all(world) < budget + OUTPUT_BYTES_MAX
    assert reader.replies == bulk(PAGE) * COUNT


@pytest.mark.parametrize(
    ("key", "peaks"), [(D, range(16, 129)), (A, range(1, 5))], ids=["small", "large"]
)
def test_blocks_under_maxmemory_clients_overlap_once_their_replies_were_small(key, peaks):
    PRESSURE.state[0] = Level.AMPLE
    world = start()
    direct(world, "SET", A, PAGE * 6)
    dispatcher = world.workers[0].host.dispatcher
    dispatcher.set_client_limit(world.page, False, 0, 16 << 20)
    block = ("MULTI",), ("GET", key), ("SET", B, 1), ("SET", C, 1), ("EXEC",)
    client, peak = Reader(world, 1), 0
    client.flush_session = lambda session: session.take_output()
    client.send(*block * (300 if key == D else 20))
    while world.clock.step():
        peak = max(peak, dispatcher.coordinator.open)
    assert not client.session.closed
    assert peak in peaks  # a block stays open until its locks are released


@pytest.mark.parametrize(("count", "waits"), [(5, False), (6, True)])
def test_a_little_unread_output_holds_nobody_back(count, waits):
    world = start()
    reader = stall(world, *[("GET", A)] * count).send(("INCR", D))
    rest(world)
    assert (direct(world, "GET", D) is None) == reader.session.has_backpressure == waits


@pytest.mark.sample
@pytest.mark.parametrize("unread_bytes_max", [None, 100_000], ids=["fresh", "queued on its keys"])
def test_a_suspended_client_has_no_locks(unread_bytes_max):
    PRESSURE.state[0] = Level.AMPLE
    world = start(replace(CALM, unread_bytes_max=unread_bytes_max))
    dispatcher = world.workers[0].host.dispatcher
    dispatcher.pacer, dispatcher.read_bytes_min = None, (unread_bytes_max or 8 << 20) // 4
    reader = Reader(world, 1).send(*[("GET", A)] * COUNT, ("INCR", D))
    locks = world.shards[dispatcher.shard_of(0)].executor.locks
    while unread_bytes_max and not locks.tickets:
        assert world.clock.step()
    PRESSURE.state[0] = Level.HOLD_BACK
    rest(world)
    assert reader.session.has_backpressure
    other = Connection(world, 2).send(("MSET", A, "new", B, 1, D, 7))
    rest(world)
    assert other.replies == b"+OK\r\n"
    reader.read_all(world)
    assert reader.replies.endswith(bulk(b"new") + b":8\r\n")


def test_a_pause_does_not_wait_for_a_suspended_client_to_read():
    world = start()
    reader, dispatcher = suspend(world), world.workers[0].host.dispatcher
    marks = dispatcher.unanswered_marks()
    world.workers[0].wake()
    rest(world)
    assert dispatcher.is_answered(marks)
    assert direct(world, "GET", D) == b"1"
    assert reader.session.has_backpressure


@pytest.mark.parametrize("gets", [6, COUNT], ids=["after its last reply", "in its pipeline"])
def test_the_next_client_does_not_inherit_a_suspension(gets):
    world = start()
    world.workers[0].host.dispatcher.pacer = None
    reader = stall(world, *[("MULTI",), ("GET", A), ("EXEC",)] * gets)
    slot = reader.session.slot
    reader.session.abort()
    world.workers[0].wake()
    rest(world)
    other = Connection(world, 2).send(*[("INCR", D)] * 9)
    rest(world)
    assert other.session.slot == slot
    assert other.replies.endswith(b":9\r\n")


def test_a_client_continues_when_its_requests_outweigh_its_replies():
    world = start()
    reader = suspend(world)
    reader.send(("SET", C, bytes(100_000)))
    rest(world)
    before = reader.session.output_bytes
    assert before < OUTPUT_BYTES_MAX
    reader.send(("SET", C, bytes(2 * OUTPUT_BYTES_MAX)))
    rest(world)
    assert 2 * OUTPUT_BYTES_MAX < reader.session.output_bytes < 3 * OUTPUT_BYTES_MAX


def test_a_subscriber_that_is_behind_can_still_unsubscribe():
    world = start()
    reader = stall(world, ("SUBSCRIBE", "c"))
    Connection(world, 2).send(*[("PUBLISH", "c", PAGE)] * 20)
    rest(world)
    reader.send(("UNSUBSCRIBE",))
    rest(world)
    assert not reader.session.subscribes


def test_a_monitor_that_stays_behind_keeps_only_what_it_has_not_read():
    session, lines = Reader(start(), 1).session, b"+line\r\n" * 1000
    session.show(lines * 20)
    for _ in range(300):
        session.show(lines)
        assert session.take_output(len(lines)) == lines
    figures = session.buffer_figures()
    assert figures["omem"] == 20 * len(lines)
    assert max(figures["rbs"], figures["tot-mem"] - figures["omem"]) < 100_000


def test_the_unfetched_lines_go_with_the_last_monitor():
    world = start()
    monitors = world.workers[0].host.monitors
    monitors.set_on(True)
    stall(world, ("SET", A, PAGE))
    monitors.set_on(False)
    assert monitors.feed.take()[0] == b""


@pytest.mark.parametrize("deaths", [0, 4])
def test_every_client_gets_what_the_model_says_as_the_pressure_comes_and_goes(deaths):
    options = Options(unread_bytes_max=400, clients=10, deaths=deaths, hang_ups=3)
    for seed in seeds(scaled(8, 200)):
        world = World(seed, options)
        for worker in world.workers:
            worker.host.dispatcher.read_bytes_min = 100  # a quarter of the limit, as in a server
        PRESSURE.state[0] = Level.HOLD_BACK
        for level in (Level.AMPLE, Level.HOLD_BACK) * (seed % 4):
            world.at_random(lambda level=level: PRESSURE.state.__setitem__(0, level))
        for most in (100, 0, 1 << 20) * (seed % 3):
            world.at_random(lambda most=most: PRESSURE.state.__setitem__(BUDGET, most))
        world.run()
