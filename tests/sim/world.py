"""The simulated server: its workers, shards and clients, their crashes, and the final checks."""

from __future__ import annotations

import asyncio
import gc
import itertools
import os
import zlib
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, NoReturn

from actors.ipc.boot import Topology, coordinator
from actors.ipc.mailbox import MemoryLink
from actors.ipc.page import SharedPage
from actors.ipc.rounds import Rounds
from persistence.commit.journal import Journal
from protocol.reply import Reply
from router.control.supervisor.fence import Report, still_waiting, verdict
from router.worker.host import Host
from router.worker.transactions.shard_client import ShardLost
from shards.execution.scripts.scripts import ShardScripts
from shards.keyspace.keyspace import Keyspace
from shards.memory.allocation import live_blocks
from shards.views.field_expiry import expire_fields
from tests.sim.client import Client
from tests.sim.clock import START_MS, Clock, VirtualLoop
from tests.sim.draws import Draws
from tests.sim.model import Request
from tests.sim.network import Network
from tests.sim.requests import DATABASES
from tests.support.shard import TABLE, new_executor
from tests.support.slots import SLOTS, slot

SHARDS = 3
STOP_US_MAX = 8000
SCRIPT_BYTES_MAX = 16 << 20
JOURNAL_BYTES = 1 << 13  # so small that the intent log sometimes fills up
TRACE_LINES_MAX = 400
STEPS_MAX = 200_000


class Violation(AssertionError):
    """The simulated server violated one of its guarantees."""


@dataclass(slots=True)
class Options:
    """The size of a simulation, its limits and its faults. A limit of None keeps its default."""

    workers: int = 2
    clients: int = 6
    commands: int = 50  # per client
    deaths: int = 2
    hang_ups: int = 1
    tags: int = 12  # hash tags, and so slots, that the keys are spread over
    batch_bytes_kept_max: int | None = None  # 0: a worker never delays a message to a shard
    unread_bytes_max: int | None = None  # of replies that a worker has not acknowledged
    shard_bytes_max: int | None = None  # of requests in flight from a worker to a shard
    transactions_max: int | None = None  # open at once in a worker
    bulk_bytes_max: int | None = None  # of one command argument
    part_bytes_max: int | None = None  # of one shard's subtransaction on the fast path
    logged: bool | None = None  # commit as if the AOF were on; None: for odd seeds only
    may_order_events: bool = True  # every fifth seed acts as if keyspace events were on
    worker_deaths: int = 0  # worker crashes; `deaths` counts shard crashes
    stops: int = 0  # temporary suspensions of a process
    span_us: int = 60_000  # all faults happen within this time


def ranges_of(owners: list[int]) -> list[tuple[int, int, int]]:
    """Return (first slot, last slot, owner) for each range of slots that has a single owner."""
    ranges = []
    first = 0
    for owner, run in itertools.groupby(owners):
        end = first + len(list(run))
        ranges.append((first, end - 1, owner))
        first = end
    return ranges


FIRST_OWNERS = [number * SHARDS // SLOTS for number in range(SLOTS)]
FIRST_RANGES = ranges_of(FIRST_OWNERS)


def only(index: int) -> bytes:
    """Return a `bytes.translate` table that maps the byte `index` to 1, and all others to 0.

    Applied to the shard number of each slot, it marks the slots that shard `index` owns.
    """
    return bytes(index) + b"\1" + bytes(255 - index)


class SimShard:
    """A simulated shard process.

    A restart creates a new instance with the next `epoch`, which counts the shard's starts.
    """

    def __init__(self, world: World, index: int, epoch: int) -> None:
        self.world = world
        self.index = index
        self.epoch = epoch
        self.alive = True
        self.due = False
        self.stopped_until_us = 0
        self.links: list[MemoryLink] = []
        self.keyspace = Keyspace(16, b"0123456789abcdef", world.random.getrandbits(63))
        self.executor = new_executor(
            world.clock.now_ms,
            keyspace=self.keyspace,
            epoch=epoch,
        )
        self.join_order()
        self.executor.runner.set_slots(bytes(world.owners).translate(only(index)))
        ShardScripts(self.executor.runner, SCRIPT_BYTES_MAX).join(self.executor)
        self.executor.serving.on_deadline = self.await_deadline
        if world.seed % 3:  # let moderate values exercise the bulk link too
            self.executor.answers.inline_bytes_max = 65536
        if world.options.unread_bytes_max is not None:
            self.executor.answers.unread_bytes_max = world.options.unread_bytes_max
            self.executor.answers.out_bytes_max = world.options.unread_bytes_max // 8

    def join_order(self) -> None:
        self.executor.join(self.world.rounds, self.index)

    def stop(self, until_us: int) -> None:
        """Suspend the shard until `until_us`, as SIGSTOP would."""
        self.stopped_until_us = until_us

    def wake(self) -> None:
        """Schedule the shard to process its messages, after a short delay so that they pile up."""
        if not self.due and self.alive:
            self.due = True
            self.world.clock.after(self.world.random.randrange(1, 80), self.service)

    def service(self) -> None:
        if self.alive and self.stopped_until_us > self.world.clock.now_us:
            self.world.clock.at(self.stopped_until_us, self.service)
            return
        self.due = False
        if self.alive:
            # As in a real shard. A collection would count towards a batch's limit on CPU time.
            gc.disable()
            try:
                self.executor.service()
            finally:
                gc.enable()
            if self.executor.bundles.skipped_rules is None:
                self.executor.bundles.check()
            self.executor.serving.withheld.check(self.executor.transactions)
            if self.executor.has_more:
                self.wake()

    def await_deadline(self) -> None:
        """Set a timer for the earliest timeout of the blocked commands."""
        due_ms = self.executor.serving.blocking.deadline_ms + 1 - START_MS
        self.world.clock.at(due_ms * 1000, self.expire)

    def expire(self) -> None:
        if not self.alive:
            return
        if self.stopped_until_us > self.world.clock.now_us:
            self.world.clock.at(self.stopped_until_us, self.expire)
        elif self.executor.expire_waiters():
            self.await_deadline()

    def expire_keys(self) -> None:
        """Run one cycle of active expiry, as the shard's cron does."""
        self.executor.advance_clock()
        if not self.executor.locks.has_whole:
            self.executor.use_expiry_time()
            self.keyspace.active_expire(0, 1)
            expire_fields(self.keyspace, 0)
            self.executor.serve_waiters()
        self.wake()

    def run(self, args: list[Any]) -> bytes:
        """Run a command directly on this shard, ignoring all locks, and return its raw reply."""
        reply = Reply(2)
        self.executor.runner.freeze_time(self.world.clock.now_ms())
        words = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
        self.executor.runner.run_arguments(words, reply)
        return reply.take()

    def kill(self) -> None:
        self.alive = False
        for link in self.links:
            link.close()


class SimHost(Host):
    """A worker's real session and transaction logic, with simulated links to the shards."""

    def __init__(self, worker: SimWorker) -> None:
        self.worker = worker
        self.lost_batches: set[Any] = set()  # sessions in a batch whose commit lost a shard
        loop = VirtualLoop(worker.world.clock, worker.wake)  # type: ignore[abstract]
        super().__init__(TABLE, SHARDS, {"databases": 16}, loop)
        self.coordinator.incarnation = coordinator(worker.index, worker.epoch)
        self.dispatcher.journal = worker.journal
        self.coordinator.bundler.clock = lambda: START_MS + worker.world.clock.now_us // 1000
        self.coordinator.bundler.chained_members_min = 1 + worker.world.seed // 2 % 3
        options = worker.world.options
        is_odd = bool(worker.world.seed % 2)
        self.coordinator.logged = is_odd if options.logged is None else options.logged
        self.coordinator.orders_events = options.may_order_events and worker.world.seed % 5 == 4
        # Without the shared page, a worker assumes that keyspace events have subscribers.
        if worker.world.seed % 5 != 4 and worker.index < worker.world.page.workers:
            limit = 1 << 40 if worker.world.seed % 3 == 0 else 0  # never reached, but accounted
            self.dispatcher.set_client_limit(worker.world.page, False, worker.index, limit)
        if options.transactions_max is not None:
            self.transactions.semaphore = asyncio.Semaphore(options.transactions_max)
            self.blocked.attempts_max = options.transactions_max
            self.coordinator.open_max = options.transactions_max
        if options.shard_bytes_max is not None:
            self.dispatcher.shard_bytes_max = options.shard_bytes_max
        if options.part_bytes_max is not None:
            self.coordinator.part_bytes_max = options.part_bytes_max
        if options.bulk_bytes_max is not None:
            self.dispatcher.set_limits(options.bulk_bytes_max, 1 << 30)
        self.dispatcher.lent_bytes_max = 68_000  # so that moderate values take both links
        held = worker.world.options.batch_bytes_kept_max
        if held is not None:
            self.dispatcher.batch_bytes_kept_max = held
        unread = worker.world.options.unread_bytes_max
        if unread is not None:
            self.dispatcher.read_bytes_min = unread // 2

    def fail_barrier(self, session, command, args, error) -> None:
        if isinstance(error, ShardLost) and asyncio.current_task(self.loop) is None:
            self.lost_batches.add(session)
        super().fail_barrier(session, command, args, error)

    def connect(self, shard: int, epoch: int) -> tuple[Any, Any]:
        return self.worker.world.link(self.worker, shard, epoch)

    def disconnect(self, link: Any) -> None:
        link.close()

    def connection_closed(self, session: Any) -> None:
        self.worker.connections -= 1

    def link_broken(self, shard: int) -> None:
        super().link_broken(shard)
        self.worker.world.link_broken(self.worker, shard)


class SimWorker:
    """A simulated worker process. A restart creates a new instance, with `epoch` one higher."""

    def __init__(self, world: World, index: int, epoch: int = 1) -> None:
        self.world = world
        self.index = index
        self.epoch = epoch
        self.alive = True
        self.due = False
        self.stopped_until_us = 0
        self.connections = 0
        self.links: dict[tuple[int, int], tuple[MemoryLink, MemoryLink, int]] = {}
        self.heard = 0  # the version of the topology that it knows
        self.fenced_us = 0  # when all shards have closed their links to its predecessors
        self.control_us = 0  # when its last control message arrives
        # Transaction ID -> commit time, as the shards report it after this worker dies.
        self.commit_times: dict[int, int] = {}
        self.journal = Journal(JOURNAL_BYTES)
        self.host = SimHost(self)

    def wake(self) -> None:
        if not self.due and self.alive:
            self.due = True
            self.world.clock.after(self.world.random.randrange(1, 60), self.tick)

    def kill(self) -> None:
        """Kill the worker, as SIGKILL would. Messages that it has already sent may still arrive."""
        self.alive = False
        for main, bulk, _ in self.links.values():
            main.close()
            bulk.close()
        self.host.loop.abandoned = True  # type: ignore[attr-defined]
        self.host.loop.ready.clear()  # type: ignore[attr-defined]
        for task in tuple(self.host.tasks):
            task.get_coro().close()
        for session in self.host.dispatcher.sessions:
            if session is not None and session.id:
                session.driver.lost()

    def stop(self, until_us: int) -> None:
        """Stop the worker from handling requests and replies until the time `until_us`.

        Unlike a process stopped by SIGSTOP, it still receives topology updates.
        """
        self.stopped_until_us = until_us

    def tick(self) -> None:
        if self.alive and self.stopped_until_us > self.world.clock.now_us:
            self.world.clock.at(self.stopped_until_us, self.tick)
            return
        self.due = False
        if not self.alive:
            return
        self.host.dispatcher.collect()
        self.host.reactor.tick()
        self.host.loop.run_ready()  # type: ignore[attr-defined]

    def tell(self, topology: Topology) -> None:
        """Deliver `topology` to the worker after a random delay, and after all earlier ones."""
        delay = self.world.random.randrange(10, 5000)
        self.control_us = max(
            self.control_us + 1, self.fenced_us + 1, self.world.clock.now_us + delay
        )
        self.world.clock.at(self.control_us, lambda: self.hear(topology))

    def hear(self, topology: Topology) -> None:
        if not self.alive or topology.version < self.heard:
            return  # a restarted worker begins with the newest topology, so skip older ones
        if not self.heard:
            self.host.dispatcher.join(self.world.rounds, self.index, self.epoch)
        self.heard = topology.version
        before = list(self.host.shard_client.epochs)
        self.host.install(topology)
        self.world.note(f"worker{self.index} hears {topology.version}: {topology.shards}")
        for shard, (old, new) in enumerate(zip(before, self.host.shard_client.epochs, strict=True)):
            if new and old != new:
                self.world.outages[self.index, shard][-1][1] = self.world.clock.now_us
        self.host.loop.run_ready()  # type: ignore[attr-defined]
        self.wake()


class World:
    """One simulation of a server and its clients, fully determined by `seed` and `options`."""

    network_type: type[Network] = Network
    babbling = False  # the network corrupts replies on purpose

    def __init__(self, seed: int, options: Options | None = None) -> None:
        self.seed = seed
        self.options = options or Options()
        self.random = Draws(seed)
        self.clock = Clock()
        self.trace: deque[str] = deque(maxlen=TRACE_LINES_MAX)
        self.lines = 0
        self.digest = 0
        self.blocks_before = live_blocks()
        self.network = self.network_type(self.clock, self.random)
        self.rounds = Rounds()
        self.page = SharedPage(self.options.workers, SHARDS)
        self.version = 1
        self.workers_lost = 0
        self.settled = 0  # transactions that were resolved after a worker crash
        self.completed = 0  # how many of those were committed
        self.owners = list(FIRST_OWNERS)
        self.deaths: list[tuple[int, int, list[int]]] = []  # time, shard, slot owners
        self.outages: dict[tuple[int, int], list[list[int | None]]] = {}
        self.shards = [SimShard(self, index, 1) for index in range(SHARDS)]
        self.workers = [SimWorker(self, index) for index in range(self.options.workers)]
        for worker in self.workers:
            for shard in self.shards:
                self.outages[worker.index, shard.index] = [[0, None]]
            worker.hear(self.topology())
        self.clients: list[Client] = []
        for _ in range(self.options.clients):
            self.new_client(self.options.commands)
        self.span_us = self.options.span_us
        for _ in range(self.options.worker_deaths):
            self.at_random(self.kill_worker)
        for _ in range(self.options.stops):
            self.at_random(self.stop_one)
        for _ in range(self.options.deaths):
            self.at_random(self.kill_shard)
        for _ in range(self.options.hang_ups):
            self.at_random(lambda: self.random.choice(self.clients).hang_up())

    def at_random(self, event: Callable[[], object]) -> None:
        self.clock.at(self.random.randrange(self.span_us), event)

    # Trace

    def note(self, line: str) -> None:
        line = f"{self.clock.now_us:>9} {line}"
        self.trace.append(line)
        self.lines += 1
        self.digest = zlib.crc32(line.encode(), self.digest)

    def fail(self, message: str) -> NoReturn:
        trace = "\n".join(self.trace)
        raise Violation(f"{message}\nseed {self.seed}, {self.options}; the trace ends:\n{trace}")

    # Shards

    def topology(self) -> Topology:
        return Topology(
            self.version,
            [(shard.index, shard.epoch, shard.alive) for shard in self.shards],
            [(worker.index, worker.epoch) for worker in self.workers],
            list(FIRST_RANGES) if self.owners == FIRST_OWNERS else ranges_of(self.owners),
        )

    def announce(self) -> None:
        self.version += 1
        topology = self.topology()
        for worker in self.workers:
            worker.tell(topology)

    def link(self, worker: SimWorker, index: int, epoch: int) -> tuple[MemoryLink, MemoryLink]:
        shard = self.shards[index]
        name = f"s{index}.{epoch}-w{worker.index}.{worker.epoch}"
        main = self.network.pair(name, worker.wake, shard.wake)
        bulk = self.network.pair(name + ".bulk", worker.wake, shard.wake)
        if shard.alive and shard.epoch == epoch:
            number = shard.executor.add_links(main[1], bulk[1], worker.index, worker.epoch)
            worker.links[index, epoch] = main[0], bulk[0], number
            shard.links += [main[1], bulk[1]]
        else:
            main[1].close()
            bulk[1].close()
        return main[0], bulk[0]

    def kill_shard(self) -> None:
        shard = self.random.choice(self.shards)
        if not shard.alive:
            return
        self.note(f"shard{shard.index} dies")
        shard.kill()
        self.deaths.append((self.clock.now_us, shard.index, self.owners.copy()))
        for worker in self.workers:
            self.outages[worker.index, shard.index].append([self.clock.now_us, None])
        if self.random.random() < 0.7:
            self.announce()  # otherwise the workers only learn of the crash with the restart
        self.clock.after(self.random.randrange(1000, 15_000), lambda: self.revive(shard.index))

    def revive(self, index: int) -> None:
        self.shards[index] = SimShard(self, index, self.shards[index].epoch + 1)
        self.note(f"shard{index} lives again")
        self.announce()

    # Workers

    def kill_worker(self) -> None:
        """Kill a random worker, then resolve its open transactions and start a replacement."""
        worker = self.random.choice(self.workers)
        self.note(f"worker{worker.index} dies")
        worker.kill()
        self.workers_lost += 1
        shards = [shard for shard in self.shards if shard.alive]
        reports: list[Report] = []
        sent = worker.journal.take(self.rounds.last_of(worker.index))
        fenced_us = max(0, worker.fenced_us - self.clock.now_us)
        for shard in shards:
            delay = self.random.randrange(10, 3000)
            fenced_us = max(fenced_us, delay)
            self.clock.after(
                delay, lambda shard=shard: self.fence(worker, shard, reports, shards, sent)
            )
        successor = SimWorker(self, worker.index, worker.epoch + 1)
        successor.fenced_us = self.clock.now_us + fenced_us
        self.workers[worker.index] = successor
        for shard in self.shards:
            self.outages[worker.index, shard.index] = [[0, None]]
        # The replacement connects only after every shard has closed its links to the dead worker.
        later = fenced_us + self.random.randrange(1, 5000)
        self.clock.after(later, lambda: successor.hear(self.topology()))

    def link_broken(self, worker: SimWorker, index: int) -> None:
        """Called when `worker` disconnects from shard `index` after an invalid message.

        This fails the simulation, unless the network corrupts messages on purpose.
        """
        if not self.babbling:
            self.fail(f"shard{index} sends worker{worker.index} what can't be right")
        shard = self.shards[index]

        def leave() -> None:
            known = worker.links.pop((index, shard.epoch), None)
            if shard.alive and known is not None:
                shard.wake()
                for link in shard.executor.remove_links(known[2]):
                    link.close()
                number = coordinator(worker.index, worker.epoch)
                shard.executor.end_transactions(list(shard.executor.open_transactions(number)))

        self.clock.after(self.random.randrange(10, 3000), leave)

    def fence(
        self,
        worker: SimWorker,
        shard: SimShard,
        reports: list[Report],
        shards: list[SimShard],
        sent: list[tuple[int, int, bytes]],
    ) -> None:
        """Disconnect `shard` from the dead `worker`, and add its open transactions to `reports`.

        Once all `shards` have reported, each transaction is committed or aborted. `sent` has the
        requests that the worker logged before it died, which `shard` may not have received.
        """
        # This mirrors router/control/supervisor/fence.py.
        report: Report = {}
        if shard.alive:
            known = worker.links.pop((shard.index, shard.epoch), None)
            if known is not None:
                shard.executor.catch_up()
                self.adopt(shard, sent)
                shard.wake()
                for link in shard.executor.remove_links(known[2]):
                    link.close()
            report = shard.executor.open_transactions(coordinator(worker.index, worker.epoch))
            for id in (id for id, number in report.items() if number > 0):
                worker.commit_times[id] = shard.executor.transactions[id].time_ms
        reports.append(report)
        if len(reports) < len(shards):
            return
        commit, drop = verdict(reports)
        self.settled += len(commit) + len(drop)
        self.completed += len(commit)
        ids = [*(id for id, _ in commit), *drop]
        completing = set(shards)
        next_reports: list[Report] = []

        def complete(one: SimShard) -> None:
            if one.alive:
                one.executor.complete(commit, worker.commit_times.items())
            completing.discard(one)
            if not completing:
                for each in shards:
                    self.clock.after(self.random.randrange(10, 3000), partial(release, each))

        def release(one: SimShard) -> None:
            if one.alive:
                one.executor.end_transactions(ids)
            if still_waiting(reports):
                self.fence(worker, one, next_reports, shards, [])

        for one in shards:
            self.clock.after(self.random.randrange(10, 3000), partial(complete, one))

    def adopt(self, shard: SimShard, sent: list[tuple[int, int, bytes]]) -> None:
        """Give `shard` its share of a dead worker's logged requests, so that it can complete them.

        Each item of `sent` is (shard index, position in the global order, encoded commands).
        """
        shard.executor.adopt([entry[1:] for entry in sent if entry[0] == shard.index])

    def stop_one(self) -> None:
        """Suspend a random worker or shard for a random time."""
        process = self.random.choice([*self.workers, *self.shards])
        process.stop(self.clock.now_us + self.random.randrange(STOP_US_MAX))

    def deaths_of(self, name: bytes) -> list[int]:
        """Return the times at which a shard crashed while it owned the slot of the key `name`."""
        number = slot(name)
        return [time_us for time_us, index, owners in self.deaths if owners[number] == index]

    def shard_was_down(self, client: Client, request: Request) -> bool:
        """Return whether a shard that `request` needs was down while the request was in flight.

        A shard counts as down until the client's worker learns of its restart.
        """
        assert request.sent_us is not None
        needed = {self.owners[slot(name)] for _, name in request.keys}
        return any(
            end is None or end >= request.sent_us
            for index in needed
            for _, end in self.outages[client.worker.index, index]
        )

    # Clients

    def new_client(self, quota: int) -> None:
        worker = self.random.choice(self.workers)
        worker.connections += 1
        client = Client(self, worker, len(self.clients), quota)
        self.clients.append(client)
        self.clock.after(self.random.randrange(2000), client.start)

    def replace(self, client: Client) -> None:
        if client.quota > 0:
            self.new_client(client.quota)

    # The run

    def run(self) -> World:
        """Run until no event is left, then check the final state. Raise Violation on a failure."""
        try:
            self.live()
        except BaseException:
            self.abandon()
            raise
        return self

    def abandon(self) -> None:
        """Abort the run: discard the workers' pending tasks, and ignore their exceptions."""
        for worker in self.workers:
            worker.host.loop.abandoned = True  # type: ignore[attr-defined]
            worker.host.loop.ready.clear()  # type: ignore[attr-defined]
            for task in tuple(worker.host.tasks):
                task.get_coro().close()

    def live(self) -> None:
        for _ in range(STEPS_MAX):
            if not self.clock.step():
                break
        else:
            self.fail("the world does not come to rest")
        for client in self.clients:
            if client.waiting or (client.quota and not client.closed):
                self.fail(f"{client.name} waits for ever: {[r.text for r in client.waiting]}")
        self.check_contents()
        for client in self.clients:
            if not client.closed:
                client.session.closed_by_driver()
        while self.clock.step():
            pass
        self.check_idle()

    def check_contents(self) -> None:
        """Check that the shards hold exactly the keys and values that the clients' models allow."""
        actual: dict[tuple[int, bytes], bytes | None] = {}
        for shard in self.shards:
            shard.keyspace.check()
            for database in range(DATABASES):
                for name in list(shard.keyspace.keys(database)):
                    if self.owners[slot(name)] != shard.index:
                        self.fail(f"shard{shard.index} holds {name!r}, which is not its own")
                    actual[database, name] = shard.keyspace.read_string(database, name)
        for client in self.clients:
            for request in client.abandoned:  # it may wait for a batch while a shard restarts
                client.model.may_have_run(request)
            for key in client.model.values:
                possible = [value for value, _ in client.model.now(key, 0)]
                found = actual.pop(key, None)
                if found not in possible:
                    self.fail(
                        f"{client.name}: {key} is {found and found[:60]!r}, not one of "
                        f"{[value and value[:60] for value in possible]}"
                    )
        if actual:
            self.fail(f"keys that nobody has written: {sorted(actual)[:5]}")

    def check_idle(self) -> None:
        """Check that no session, task, transaction or request is left over."""
        self.rounds.check()
        for worker in self.workers:
            left = [one for one in worker.host.dispatcher.sessions if one is not None]
            if left:
                self.fail(f"{len(left)} sessions of worker{worker.index} are left")
            worker.host.coordinator.check()
            if worker.host.tasks or worker.connections or worker.host.coordinator.open:
                self.fail(f"worker{worker.index} is not idle")
            for index, figures in enumerate(worker.host.dispatcher.statistics()):
                if figures["bytes_in_flight"]:
                    self.fail(f"worker{worker.index} has bytes in flight to shard{index}")
        for shard in self.shards:
            if shard.executor.unfinished:
                self.fail(f"shard{shard.index} has parked runs, or messages that it holds")


def seeds(count: int) -> range:
    """Return the first `count` seeds, or only the one in $SIM_SEED, to reproduce a failure."""
    chosen = os.environ.get("SIM_SEED")
    if chosen is not None:
        return range(int(chosen), int(chosen) + 1)
    return range(count)
