"""Starts the workers and shards of a server, watches them, and restarts what dies.

    start():  fork all shards -> each says ready -> fork all workers -> each says ready
    a death:  sentinel -> figures cleared, epoch + 1, topology sent -> fork -> ready -> topology
    a worker more:  topology sent -> what has begun ends -> fork -> ready
    one less:       it accepts nobody any more, ends with its last client -> topology
    a shard more:   fork -> ready -> topology
    one less:       topology -> shutdown
    stop():   workers finish and exit -> shards finish and exit -> whatever is left is killed

Contract
1. The process that runs this has no ZeroMQ context and no thread but the disk queues', so it can
   fork at any time. It runs asyncio's own loop, which a forked child abandons without touching it.
2. A child keeps the descriptors it needs and closes all others, so that the end-of-file of a
   control link means exactly one thing. Besides, the kernel kills it when this process dies.
3. An epoch is never used twice. The topology with a new epoch is sent before the process of that
   epoch exists, and its version grows with every change.
4. What a process is started with (topology, configuration) and what it is sent later has no gap:
   its link is connected before the fork, and nothing is awaited between.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import gc
import logging
import socket
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from actors.ipc.boot import REPLICATOR, Boot, Topology
from actors.ipc.control import ControlLink, Message
from actors.ipc.listening import Listener, send_listeners
from actors.system.disk_queue import DATA_DISK
from router.control.supervisor import requests
from router.control.supervisor.child import Child, Role
from router.control.supervisor.forking import fork_child
from router.control.supervisor.plan import Plan
from router.control.supervisor.relinking import Relinker
from router.control.supervisor.settlement import Settlement

STABLE_SECONDS: Final = 5.0
"""A process that lived this long restarts at once; one that died sooner waits ever longer."""
BACKOFF_FIRST_SECONDS: Final = 0.05
BACKOFF_SECONDS_MAX: Final = 5.0
EXITS_MAX: Final = 2
"""After more exits without getting ready, a process no longer counts as making progress."""
READY_SECONDS_MAX: Final = 60.0
"""How long the first start of a process may take before the server gives up."""
SHORT_LOAD_SECONDS: Final = 0.5
"""Before there are workers, so that nobody hears of it."""
END_SECONDS_MAX: Final = 10.0
"""For a shard that nobody uses any more to end."""
KILLED_SECONDS_MAX: Final = 10.0
"""How long an exiting router waits for killed children, which may hang in the kernel."""
LINK_GRACE_SECONDS: Final = 1.0
"""How long a process may live on after its control link broke, before it is killed."""

_log = logging.getLogger("shardis")


class StartError(Exception):
    """A process died, or did not get ready, while the server was starting."""


class LoadFailed(StartError):
    """A shard has ended because it can't load its data."""


class Supervisor:
    """The processes of one server."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.shards = [Child(Role.SHARD, index) for index in range(plan.shards)]
        self.workers = [Child(Role.WORKER, index) for index in range(plan.workers)]
        self.replicator: Child | None = None
        self.coordinators = list(self.workers)  # all that have links to the shards
        self.topology_version = 1
        self.stopping = False
        self._epochs: dict[tuple[Role, int], int] = {}  # the next one of those that have gone
        self.health_changed = asyncio.Event()  # of any child, since it was last cleared
        self._broadcast_due = False
        self._tasks: set[asyncio.Task[Any]] = set()
        self._orders: set[asyncio.Task[Any]] = set()  # those of them that children have asked for
        self.relinker = Relinker(self.coordinators, self.shards, plan.directory)
        self.settlement = Settlement(
            self.coordinators,
            self.shards,
            kill=self.kill_child,
            end=self.end_child,
            has_logs=lambda: bool(plan.configuration()["appendonly"]),
            on_doubt=plan.on_doubt,
        )
        # Whose end is that of the start: workers until they are ready, shards until all are.
        self._beginning = set(self.everyone)
        self._at_once = False
        self.had_long_load = self._is_long_load = False

    # Life

    async def start(self, before_clients: Callable[[], Awaitable[None]] | None = None) -> None:
        """Fork everything and wait until it serves. Raises StartError (after killing all).

        `before_clients` runs after the load, and before any client can use the data.
        """
        gc.collect()
        gc.freeze()  # what was imported is shared with the children and never looked at again
        self.plan.accept_board.expect(len(self.workers))
        try:
            # Shards first: a worker that accepts a client can serve it, or say what is being done.
            await self._begin_all(self.shards)
            await self._short_load()
            self.had_long_load = self._is_long_load = self.is_loading
            if before_clients is not None and not self._is_long_load:
                await before_clients()
            await self._begin_all(self.coordinators)
            await self._load()
            if self._is_long_load:
                if before_clients is not None:
                    await before_clients()
                await self.informed(self.workers)
                self._is_long_load = False
        except BaseException:
            self.kill()
            raise

    async def _begin_all(self, group: Iterable[Child]) -> None:
        group = tuple(group)  # clients that are served already may want more of them, or fewer
        for child in group:
            if child in self._beginning:
                await self._fork(child)
        for child in group:
            if child in self._beginning:
                await self._first_ready(child)

    async def _short_load(self) -> None:
        """Let clients wait for what is loaded within a moment, as redis-server does.

        Only what takes longer is answered with LOADING.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SHORT_LOAD_SECONDS):
                await self._load()

    @property
    def is_loading(self) -> bool:
        """Whether the server has not had all its data yet."""
        return not self._beginning.isdisjoint(self.shards)

    @property
    def answers_loading(self) -> bool:
        """Whether clients get LOADING.

        If the load ends between two forks, the later worker must not report PONG while the earlier
        one still refuses commands.
        """
        return self.is_loading or self._is_long_load

    async def _load(self) -> None:
        """Return when all shards have their data. Raises StartError as soon as one has ended.

        The others may wait for it: their logs have to agree.
        """
        while self.is_loading:
            for child in self.shards:
                if child.unloadable:
                    raise LoadFailed(f"{child.name} failed to load its data")
                if child.process is None:
                    raise StartError(f"{child.name} exited while the dataset was loading")
                child.changed.clear()
            changes = [asyncio.ensure_future(child.changed.wait()) for child in self.shards]
            try:
                await asyncio.wait(changes, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for change in changes:
                    change.cancel()

    async def stop(self, timeout_seconds: float, *, at_once: bool = False) -> bool:
        """End all processes in order; False when some had to be killed.

        Workers have half of the time to finish what they admitted, shards the rest.
        at_once: workers finish nothing.
        """
        self.stopping = True
        self._at_once = at_once
        begun = time.monotonic()
        clean = await self._stop_group(self.coordinators, begun + timeout_seconds / 2)
        clean = await self._stop_group(self.shards, begun + timeout_seconds) and clean
        orders = list(self._orders)
        for order in orders:
            order.cancel()
        if orders:
            await asyncio.wait(orders)
        return clean

    def revive(self) -> None:
        """After `stop`: be as before the first start, which may follow. Epochs go on."""
        self.stopping = self._at_once = False
        self._beginning.update(self.everyone)
        for child in self.everyone:
            child.loading = child.unloadable = False
            child.changed.clear()
        self.settlement.forget()
        self.plan.on_doubt()
        self.topology_version += 1

    def end_scripts(self) -> bool:
        """Kill the processes whose scripts run for too long, as all end; whether there were any."""
        self.stopping = True
        page = self.plan.page
        busy = [
            *(child for child in self.shards if page.shard(child.index, "script")),
            *(child for child in self.workers if page.worker(child.index, "script")),
        ]
        self._kill(busy)
        return bool(busy)

    def kill(self) -> None:
        """Kill whatever still runs, without waiting: for the way out after an error."""
        self.stopping = True
        self._kill(self.everyone)

    async def close(self) -> None:
        """Kill whatever still runs, and wait until it has released its ports and files."""
        self.kill()
        alive = [child.process for child in self.everyone if child.process is not None]
        await asyncio.gather(*(process.wait(KILLED_SECONDS_MAX) for process in alive))

    def kill_child(self, child: Child) -> None:
        """Kill one process, stopped or not; it is started again."""
        self._kill([child])

    async def end_child(self, child: Child) -> None:
        """The same, and return when it has ended."""
        epoch = child.epoch
        self._kill([child])
        while child.process is not None and child.epoch == epoch:
            child.changed.clear()
            await child.changed.wait()

    async def replace(self, child: Child, timeout_seconds: float) -> None:
        """Have one process finish what was admitted, and return when its successor is ready.

        It is killed when it takes longer than that.
        """
        epoch, link = child.epoch, child.link
        if link is not None and not self.stopping:
            child.retires = True
            link.start_request({"op": "shutdown", "at_once": False})
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_seconds):
                while child.epoch == epoch:
                    child.changed.clear()
                    await child.changed.wait()
        if child.epoch == epoch:
            _log.warning("%s (pid %d) did not exit in time; killing it", child.name, child.pid)
            await self.end_child(child)
        while not child.ready and not self.stopping:
            child.changed.clear()
            await child.changed.wait()

    def to_its_end(self, work: Coroutine[Any, Any, Any]) -> Awaitable[Any]:
        """Do what a child has asked for; should that one die meanwhile, it is done all the same.

        A link that closes cancels what was asked over it. What changes the server would stay half
        done, with locks held and commands of others waiting.
        """
        task = self._spawn_task(work)
        self._orders.add(task)
        task.add_done_callback(self._orders.discard)
        return asyncio.shield(task)

    def pids(self) -> list[int]:
        """The processes that live now."""
        return [child.pid for child in self.everyone if child.pid]

    # Workers that come and go

    def announce_worker(self) -> Child:
        """Tell all of one more worker, which does not run yet: see `begin`."""
        index = len(self.workers)
        child = Child(Role.WORKER, index, self._epochs.get((Role.WORKER, index), 1))
        self.workers.append(child)
        self._count_children()
        self.broadcast_topology()
        return child

    async def begin(self, child: Child) -> None:
        """Start a process that was announced, and return when it serves. Raises StartError."""
        self._spawn_task(self._restart(child))
        try:
            async with asyncio.timeout(READY_SECONDS_MAX):
                while not child.ready:
                    child.changed.clear()
                    await child.changed.wait()
        except TimeoutError:
            raise StartError(f"timed out waiting for {child.name} to start") from None

    async def dismiss(self, worker: Child, seconds: float) -> None:
        """Let a worker end with its last client, or after so long; return when it accepts nobody.

        Workers go from the highest number down: those that have ended are forgotten in this order.
        """
        worker.leaving = True
        await self.ask([worker], {"op": "leave", "seconds": seconds})
        self._forget_gone()

    async def keep(self, worker: Child) -> None:
        """Let a worker stay that was leaving."""
        worker.leaving = False
        if worker.link is not None:
            worker.link.notify({"op": "stay"})
            await self.hand_listeners([worker])
        if worker.process is None:
            await self.begin(worker)

    async def _settle_leave(self) -> None:
        """The last one that is left may do without locks: only once nothing of others is open."""
        await self.settlement.over()
        self._forget_gone()

    def _forget_gone(self) -> None:
        while self.workers[-1].leaving and self.workers[-1].process is None:
            _log.info("Removed %s", self.workers[-1].name)
            self._forget_last(self.workers)
            self.broadcast_topology()

    # The replicator

    def add_replicator(self) -> None:
        """Before `start`: have it start with the workers."""
        self._beginning.add(self.replicator or self._new_replicator())

    async def begin_replicator(self) -> None:
        """Start it beside running workers. They first finish their lock-free writes."""
        child = self._new_replicator()
        self.broadcast_topology()
        await self.all_informed()
        await self.ask(self.workers, {"op": "settle"})
        self._spawn_task(self._restart(child))

    async def end_replicator(self) -> None:
        child = self.replicator
        assert child is not None
        child.leaving = True
        await self._stop_group([child], time.monotonic() + END_SECONDS_MAX)
        await self.settlement.over()
        self._epochs[child.role, child.index] = child.epoch
        self.replicator = None
        self._count_children()
        self.broadcast_topology()

    def _new_replicator(self) -> Child:
        epoch = self._epochs.get((Role.REPLICATOR, REPLICATOR), 1)
        child = self.replicator = Child(Role.REPLICATOR, REPLICATOR, epoch)
        self._count_children()
        return child

    # Shards that come and go

    async def begin_shard(self) -> Child:
        """Start one more shard, which nobody else knows of until `join`. Raises StartError."""
        index = len(self.shards)
        # In its first epoch it would not ask what there is besides keys.
        epoch = self._epochs.get((Role.SHARD, index), 2)
        child = Child(Role.SHARD, index, epoch, joined=False)
        self.shards.append(child)
        self._count_children()
        try:
            await self._fork(child)
            await self._first_ready(child)
        except BaseException as error:
            await self.end_shard()
            if isinstance(error, OSError):
                raise StartError(f"cannot start {child.name}: {error.strerror}") from None
            raise
        return child

    async def join(self, child: Child, joined: bool = True) -> None:
        """Return when all know that there is this shard, or that there isn't."""
        child.joined = joined
        if joined and child.process is None:  # it has died a moment before
            self._spawn_task(self._restart(child))
        self.broadcast_topology()
        await self.all_informed()

    async def end_shard(self) -> None:
        """End the last shard, which has not joined, or does no more."""
        child = self.shards[-1]
        assert not child.joined, "clients use it"
        await self._stop_group([child], time.monotonic() + END_SECONDS_MAX)
        self._forget_last(self.shards)

    def _forget_last(self, group: list[Child]) -> None:
        child = group.pop()
        self._beginning.discard(child)
        self._epochs[child.role, child.index] = child.epoch
        self._count_children()

    def _count_children(self) -> None:
        self.coordinators[:] = filter(None, (*self.workers, self.replicator))
        self.plan.page.resize(len(self.workers), len(self.shards))

    # Messages

    @property
    def topology(self) -> Topology:
        joined = [child for child in self.shards if child.joined]
        return Topology(
            version=self.topology_version,
            shards=[(child.index, child.epoch, child.ready) for child in joined],
            workers=[(child.index, child.epoch) for child in self.coordinators],
            slots=list(self.plan.slots),
            nodes=self.plan.nodes[: len(joined)],
        )

    def _topology_for(self, child: Child) -> Topology:
        """One that has not joined, or does no more, still knows itself."""
        topology = self.topology
        return topology if child.joined else replace(topology, nodes=self.plan.nodes)

    async def ask(
        self,
        children: Sequence[Child],
        message: Message,
        timeout_seconds: float | None = None,
        *,
        patient: bool = True,
        late: Callable[[Child, Any], None] | None = None,
    ) -> list[Any]:
        """The answers of some processes, in their order; None for one that has none.

        A process that is down, dies meanwhile, fails or exceeds the timeout has no answer, nor has
        one that is stuck; it gets the request all the same. All requests are sent before this first
        waits.

        patient: the end of a script that runs for too long is waited for.
        late: is given answers that come when nobody waits for them any more; they are lost else.
        """

        def is_awaited(child: Child) -> bool:
            return not (child.is_stuck if patient else self.is_deaf(child))

        return await requests.ask(
            children, message, timeout_seconds, is_awaited, self.health_changed, late
        )

    def notify(self, children: Iterable[Child], message: Message) -> None:
        """Send a message that needs no answer to those that are running."""
        for child in children:
            if child.link is not None:
                child.link.notify(message)

    def is_deaf(self, child: Child) -> bool:
        """Whether it can't answer for long: it is stuck, or a shard whose script runs too long."""
        has_script = child.role is Role.SHARD and self.plan.page.shard(child.index, "script")
        return child.is_stuck or bool(has_script)

    @property
    def client_holders(self) -> list[Child]:
        """Who may have clients: the workers, the replicator, and shards with their own ports."""
        return [*self.coordinators, *(self.shards if self.plan.nodes else ())]

    def listeners_of(self, child: Child) -> list[Listener]:
        """What this process accepts from when it starts now."""
        if child.role is Role.WORKER:
            return self.plan.listeners
        return self.plan.shard_listeners.get(child.index, []) if child.role is Role.SHARD else []

    async def hand_listeners(self, children: Sequence[Child]) -> None:
        """Have running processes accept from their present listeners, and from no others.

        Returns when all do. One that cannot is killed, as it would go on with sockets that the
        server has given up; its successor inherits the present ones.
        """
        asked: list[tuple[Child, int, asyncio.Future[Any]]] = []
        for child in children:
            if child.link is None or child.descriptors is None or not child.has_successor:
                continue
            listeners = self.listeners_of(child)
            try:
                send_listeners(child.descriptors, listeners)
            except OSError as error:
                _log.error("Cannot pass listening sockets to %s: %s", child.name, error)
                self._kill([child])
                continue
            message = {"op": "listeners", "kinds": [listener.kind for listener in listeners]}
            asked.append((child, child.epoch, child.link.start_request(message)))
        await requests.answered(
            [child for child, _, _ in asked],
            [answer for _, _, answer in asked],
            None,
            lambda child: not self.is_deaf(child),
            self.health_changed,
        )
        for child, epoch, answer in asked:
            if not answer.done():
                continue  # it is deaf, and takes them over when it goes on
            if answer.exception() is not None and child.epoch == epoch:
                _log.error("%s cannot listen: %s", child.name, answer.exception())
                self._kill([child])

    def broadcast_topology(self) -> None:
        """Count a change of the topology; one message for all changes of this turn of the loop."""
        self.topology_version += 1
        if not self._broadcast_due:
            self._broadcast_due = True
            asyncio.get_running_loop().call_soon(self._send_topology)

    async def all_informed(self) -> None:
        """Return when all processes know the present topology."""
        await self.informed(self.everyone)

    async def informed(self, children: Sequence[Child]) -> None:
        """Return when these know it; it has been sent to all others as well by then."""
        await asyncio.sleep(0)  # it is sent at the end of this turn of the loop
        await self.ask(children, {"op": "heartbeat"})

    def _send_topology(self) -> None:
        self._broadcast_due = False
        if self.stopping:
            return
        self.relinker.repair_directory()
        message = self.topology.message()
        for child in (*self.shards, *self.coordinators):  # who has new slots needs the most time
            if child.link is not None:
                child.link.notify(message if child.joined else self._topology_for(child).message())

    @property
    def everyone(self) -> list[Child]:
        return [*self.coordinators, *self.shards]

    # Birth

    async def _fork(self, child: Child) -> None:
        if not self.relinker.repair_directory():
            raise OSError(errno.ENOENT, "the socket directory is unavailable")
        parent_end, child_end = socket.socketpair()
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        epoch = child.epoch
        link = await ControlLink.connect(
            parent_end,
            lambda message: self._requested(child, epoch, message),
            lambda: self._link_closed(child, epoch),
        )
        if self.stopping:
            link.close()
            for end in (child_end, ours, theirs):
                end.close()
            return
        plan = self.plan
        link.before_send = plan.before_send
        plan.locate_files()
        plan.before_send()
        is_worker = child.role is not Role.SHARD
        boot = Boot(
            index=child.index,
            epoch=epoch,
            directory=plan.directory.path,
            control=child_end,
            page=plan.page,
            notes=plan.notes,
            passage=plan.passage,
            rounds=plan.rounds,
            eviction_board=plan.eviction_board,
            health=plan.health,
            status_board=plan.status_board,
            aof_record=None if is_worker else plan.aof_records[child.index],
            config=plan.configuration(),
            hash_seed=plan.hash_seed,
            run_id=plan.run_id,
            topology=self._topology_for(child),
            listeners=self.listeners_of(child),
            accept_board=plan.accept_board,
            descriptors=theirs,
            journal=self.settlement.journals[child.index] if is_worker else None,
            debts=self.settlement.debts[child.index] if is_worker else None,
            tls=plan.tls,
            snapshot=plan.snapshots.get(child.index, "") if child.role is Role.SHARD else "",
            shards_at_start=plan.shards,
            joins=not child.joined,
        )
        with child_end, theirs:
            try:
                process = fork_child(plan, child.role, boot, (child_end, theirs))
            except OSError:
                link.close()
                ours.close()
                raise
        child.process, child.link, child.descriptors = process, link, ours
        child.pid = process.pid
        child.started = time.monotonic()
        plan.health.vitals.started(child.number, child.pid)
        process.on_exit = lambda: self._died(child)

    async def _first_ready(self, child: Child) -> None:
        try:
            async with asyncio.timeout(READY_SECONDS_MAX):
                await child.changed.wait()
        except TimeoutError:
            raise StartError(f"timed out waiting for {child.name} to start") from None
        if not child.ready and not child.loading and not child.unloadable:
            raise StartError(f"{child.name} exited during startup")

    def _requested(self, child: Child, epoch: int, message: Message) -> Any:
        if not isinstance(message, dict):
            raise TypeError("a control request must be a map")
        self.plan.locate_files()
        if message.get("op") == "broken":
            self._spawn_task(self.relinker.relink(child.index, epoch, int(message["shard"])))
            return None
        if message.get("op") == "loading":
            child.loading = child.epoch == epoch
            child.changed.set()
            return None
        if message.get("op") != "ready":
            return self.plan.on_request(child, message)
        if child.epoch == epoch and not child.ready:
            child.ready, child.loading, child.exits_since_ready = True, False, 0
            self.plan.health.set_failing(child.number, False)
            self.plan.on_ready(child)
            if child.role is not Role.SHARD:
                self._beginning.discard(child)
            else:
                if all(shard.ready for shard in self.shards):
                    self._beginning.difference_update(self.shards)
                self.settlement.shard_ready(child.index)
            child.changed.set()
            self.broadcast_topology()
            if child.epoch > 1:
                _log.info("%s is ready again (pid %d)", child.name, child.pid)
        return None

    # Death

    def _died(self, child: Child) -> None:
        process = child.process
        assert process is not None
        code, pid, lived = process.exitcode, child.pid, time.monotonic() - child.started
        link, child.link, child.process = child.link, None, None
        child.pid, child.ready, child.health = 0, False, "up"
        child.unloadable = child.loading and code is not None and code >= 0
        child.loading = False
        child.epoch += 1
        child.exits_since_ready += 1
        self.plan.health.vitals.exited(child.number)
        if child.unloadable or child.exits_since_ready > EXITS_MAX:
            self.plan.health.set_failing(child.number, True)
        if link is not None:
            link.close()
        if child.descriptors is not None:
            child.descriptors.close()
            child.descriptors = None
        keys = 0
        if child.role is not Role.SHARD:
            self.plan.page.clear_worker(child.index)
        else:
            page = self.plan.page
            keys, used = (page.shard(child.index, name) for name in ("keys", "limited_memory"))
            page.clear_shard(child.index)
            self.plan.status_board.counts.clear(child.index)
            if child.joined:  # its successor needs as much
                page.set_shard(child.index, "limited_memory", used)
        child.changed.set()
        self.plan.locate_files()
        self.plan.on_exit(child, code == 0 and (child.retires or self.stopping))
        if self.stopping:
            return
        retired, child.retires = child.retires, False
        how = f"killed by signal {-code}" if code is not None and code < 0 else f"exit code {code}"
        if retired:
            _log.info("%s exited for a planned restart (pid %d)", child.name, pid)
        elif code == 0 and not (child.has_successor and child.joined):
            _log.info("%s exited (pid %d): no longer needed", child.name, pid)
        elif not child.unloadable or child not in self._beginning:  # else it has said why itself
            _log.warning(
                "%s exited unexpectedly (pid %d, epoch %d, %s)",
                child.name,
                pid,
                child.epoch - 1,
                how,
            )
        if child in self._beginning:
            return
        if not child.joined:
            return
        if child.role is Role.SHARD and not retired:
            _log.warning("%s had %d keys; restarting it from the data on disk", child.name, keys)
        child.changed.clear()
        if retired:
            child.failures = 0
        else:
            child.restarts += 1
            child.failures = 0 if lived >= STABLE_SECONDS else child.failures + 1
        if child.role is not Role.SHARD:
            last_round = self.plan.rounds.last_of(child.index)
            self.settlement.worker_died(child, child.epoch - 1, last_round)
        self.broadcast_topology()
        if child.role is Role.SHARD:
            self.settlement.shard_died(child)
        self._spawn_task(self._restart(child) if child.has_successor else self._settle_leave())

    async def _restart(self, child: Child) -> None:
        if child.restarting:  # it was leaving, and stays
            return
        child.restarting = True
        # The first death is answered at once; only what keeps dying waits.
        if child.failures > 1:
            delay = min(BACKOFF_FIRST_SECONDS * 2 ** (child.failures - 2), BACKOFF_SECONDS_MAX)
            await asyncio.sleep(delay)
        if child.role is Role.SHARD:
            await DATA_DISK.drain()  # it must not load the files of a half-finished commit
        while not self.stopping and child.has_successor and child.process is None:
            try:
                await self._fork(child)
            except OSError as error:  # no memory or no descriptors at the moment
                _log.error("Cannot start %s: %s", child.name, error)
                await asyncio.sleep(BACKOFF_SECONDS_MAX)
        child.restarting = False
        if not child.has_successor and child.process is None:
            self._forget_gone()

    def _link_closed(self, child: Child, epoch: int) -> None:
        """A link ends with its process; a process without its link is deaf, and has to go."""

        def kill_if_alive() -> None:
            if child.epoch == epoch and child.process is not None:
                _log.error("%s (pid %d) disconnected from the router", child.name, child.pid)
                self._kill([child])

        if not self.stopping and child.epoch == epoch:
            asyncio.get_running_loop().call_later(LINK_GRACE_SECONDS, kill_if_alive)

    async def _stop_group(self, group: Sequence[Child], deadline: float) -> bool:
        for child in group:
            child.changed.clear()
        alive = [child for child in group if child.process is not None]
        for child in alive:
            if child.link is not None:
                child.link.start_request({"op": "shutdown", "at_once": self._at_once})
        if not alive:
            return True
        ends = [asyncio.ensure_future(self._ended(child)) for child in alive]
        _, late = await asyncio.wait(ends, timeout=max(0.0, deadline - time.monotonic()))
        if not late:
            return True
        stuck = [child for child in alive if child.process is not None]
        for child in stuck:
            _log.warning("%s (pid %d) did not exit in time; killing it", child.name, child.pid)
        self._kill(stuck)
        await asyncio.wait(ends)
        return False

    async def _ended(self, child: Child) -> None:
        while child.process is not None:
            child.changed.clear()
            await child.changed.wait()

    def _kill(self, children: Iterable[Child]) -> None:
        for child in children:
            if child.process is not None:
                child.process.kill()

    def _spawn_task(self, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = asyncio.get_running_loop().create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task
