"""Starts the workers and shards of a server, monitors them, and restarts any that die.

This code runs in the router, the parent of all these processes. A restarted child keeps its index
but gets a higher *epoch*, so that others can tell it from the process that died. Epochs are never
reused.

The children find each other through the *topology*, which lists them all with their epochs. On
every change, the router increases the topology's version and broadcasts it. The steps are:

    start():        fork all shards -> each reports ready -> fork all workers -> each reports ready
    a child dies:   clear its stats, epoch + 1 -> broadcast -> fork -> ready -> broadcast
    add worker:     broadcast -> commands in flight finish -> fork -> ready
    remove worker:  it stops accepting, and exits when it has no clients left -> broadcast
    add shard:      fork -> ready -> broadcast
    remove shard:   broadcast -> shutdown
    stop():         workers finish and exit -> shards finish and exit; a timeout kills the rest

The router must be able to fork at any time. So it has no ZeroMQ context and uses threads only for
disk I/O, and a child never touches the asyncio loop that it inherits.

Each child talks to the router over a socket pair, its *control link*. A child closes every
descriptor that it does not need, so EOF on that link always means that the peer is gone. If the
router dies, the kernel kills the children.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import gc
import socket
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from actors.ipc.boot import REPLICATOR, Boot, Topology
from actors.ipc.control import ControlLink
from actors.ipc.listening import Listener, send_listeners
from actors.ipc.messages import SetListeners, ToChild, ToRouter
from actors.system.disk_queue import DATA_DISK
from router.common.log import logger
from router.control.supervisor import requests
from router.control.supervisor.child import Child, Role
from router.control.supervisor.forking import fork_child
from router.control.supervisor.in_doubt import InDoubtResolver
from router.control.supervisor.plan import Plan
from router.control.supervisor.relinking import Relinker
from router.control.supervisor.tasks import Tasks

STABLE_SECONDS: Final = 5.0
"""A process that keeps crashing within this time of starting is restarted with backoff."""
BACKOFF_FIRST_SECONDS: Final = 0.05
BACKOFF_SECONDS_MAX: Final = 5.0
EXITS_MAX: Final = 2
"""A process that exits more often than this without becoming ready is reported as failing."""
READY_SECONDS_MAX: Final = 60.0
"""How long the first start of a process may take before the server gives up."""
SHORT_LOAD_SECONDS: Final = 0.5
"""How long to wait for the shards to load before starting workers, to avoid LOADING errors."""
END_SECONDS_MAX: Final = 10.0
"""How long a shard or the replicator may take to exit when it is removed."""
KILLED_SECONDS_MAX: Final = 10.0
"""How long an exiting router waits for killed children, which may hang in the kernel."""
LINK_GRACE_SECONDS: Final = 1.0
"""How long a process may live on after its control link broke, before it is killed."""


class StartError(Exception):
    """A process died, or did not become ready, while the server was starting."""


class LoadFailed(StartError):
    """A shard exited because it cannot load its data."""


class Supervisor:
    """Starts, stops and restarts the workers, shards and replicator, and sends them messages."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.shards = [Child(Role.SHARD, index) for index in range(plan.shards)]
        self.workers = [Child(Role.WORKER, index) for index in range(plan.workers)]
        self.replicator: Child | None = None
        self.coordinators = list(self.workers)  # the workers and the replicator
        self.topology_version = 1
        self.stopping = False
        self._epochs: dict[tuple[Role, int], int] = {}  # the next epoch of removed processes
        self.health_changed = asyncio.Event()  # set when any child's health changes
        self._broadcast_due = False
        self.spawn = Tasks().spawn
        self._orders = Tasks()  # the tasks requested by children
        self.relinker = Relinker(self.coordinators, self.shards, plan.directory)
        self.settlement = InDoubtResolver(
            self.coordinators,
            self.shards,
            kill=self.kill_child,
            end=self.end_child,
            has_logs=lambda: bool(plan.configuration()["appendonly"]),
            on_doubt=plan.on_doubt,
        )
        # The processes whose death would fail the startup. A worker leaves this set when it is
        # ready, and the shards leave it when all of them are ready.
        self._beginning = set(self.everyone)
        self._at_once = False
        self.had_long_load = self._is_loading = False
        self.is_reloading = False  # see router/control/lifecycle/crash_restart.py
        self.may_start = {role: asyncio.Event() for role in Role}  # cleared to delay restarts
        for gate in self.may_start.values():
            gate.set()

    # Startup and shutdown

    async def start(
        self,
        before_clients: Callable[[], Awaitable[None]] | None = None,
        end_load: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Fork all processes and wait until they serve. On failure, kill them and raise StartError.

        `end_load` is the last part of the load, so workers may start meanwhile. `before_clients`
        runs after the load, and before any client can use the data.
        """
        gc.collect()
        gc.freeze()  # keep the imported objects' pages shared with the children
        self.plan.accept_board.expect(len(self.workers))
        loading, self._is_loading = None, True
        try:
            # Shards first, so that a worker can serve any client it accepts, or reply LOADING.
            await self._begin_all(self.shards)
            loading = asyncio.ensure_future(self._load(end_load))
            # Clients see no LOADING errors if the load is quick. If not, the workers start anyway.
            await asyncio.wait([loading], timeout=SHORT_LOAD_SECONDS)
            self.had_long_load = self._is_loading = not loading.done()
            if not self.had_long_load:
                await loading
                if before_clients is not None:
                    await before_clients()
            await self._begin_all(self.coordinators)
            await loading
            if self.had_long_load:
                if before_clients is not None:
                    await before_clients()
                await self.informed(self.workers)
                self._is_loading = False
        except BaseException:
            if loading is not None and not loading.cancel() and not loading.cancelled():
                loading.exception()  # or asyncio would log it too
            self.kill()
            raise

    async def _begin_all(self, group: Iterable[Child]) -> None:
        group = tuple(group)  # copy, as clients may already be changing the process count
        for child in group:
            if child in self._beginning:
                await self._fork(child)
        for child in group:
            if child in self._beginning:
                await self._first_ready(child)

    @property
    def _has_loading_shards(self) -> bool:
        return not self._beginning.isdisjoint(self.shards)

    @property
    def is_loading(self) -> bool:
        """Whether the whole dataset is being loaded, so that workers reply with LOADING errors.

        After a slow load, this stays true until `start` returns. Otherwise a worker forked later
        could answer PONG while an earlier one still refuses commands.
        """
        return self._has_loading_shards or self._is_loading or self.is_reloading

    async def _load(self, end_load: Callable[[], Awaitable[None]] | None) -> None:
        """Wait until all shards have loaded their data. Raises StartError as soon as one exits.

        Waiting longer could hang: the shards recover their AOFs together, so the others may be
        waiting for the one that exited.
        """
        while self._has_loading_shards:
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
        if end_load is not None:
            await end_load()

    async def stop(self, timeout_seconds: float, *, at_once: bool = False) -> bool:
        """Shut down all child processes gracefully. Return False if any had to be killed.

        The workers and the replicator stop first, within half of `timeout_seconds`. The shards get
        the remaining time. With `at_once`, workers do not finish their commands in flight.
        """
        self.stopping = True
        self._at_once = at_once
        begun = time.monotonic()
        clean = await self._stop_group(self.coordinators, begun + timeout_seconds / 2)
        clean = await self._stop_group(self.shards, begun + timeout_seconds) and clean
        for order in self._orders:
            order.cancel()
        if self._orders:
            await asyncio.wait(self._orders)
        return clean

    def revive(self) -> None:
        """Reset the supervisor after `stop`, so that `start` can be called again.

        The children's epochs (restart counters) are not reset.
        """
        self.stopping = self._at_once = False
        self._beginning.update(self.everyone)
        for child in self.everyone:
            child.loading = child.unloadable = False
            child.changed.clear()
        self.forget_transactions()
        self.topology_version += 1

    def forget_transactions(self) -> None:
        """Let the shards' files decide all outcomes, as at startup. No child may be running."""
        self.settlement.forget()
        self.plan.on_doubt()

    def end_scripts(self) -> bool:
        """At shutdown, kill the processes that run a busy script. Return whether there were any."""
        self.stopping = True
        page = self.plan.page
        busy = [
            *(child for child in self.shards if page.shard(child.index, "script")),
            *(child for child in self.workers if page.worker(child.index, "script")),
        ]
        self.kill_child(*busy)
        return bool(busy)

    def kill(self) -> None:
        """Kill all remaining processes without waiting, when exiting after an error."""
        self.stopping = True
        self.kill_child(*self.everyone)

    async def close(self) -> None:
        """Kill whatever still runs, and wait until it has released its ports and files."""
        self.kill()
        alive = [child.process for child in self.everyone if child.process is not None]
        await asyncio.gather(*(process.wait(KILLED_SECONDS_MAX) for process in alive))

    def kill_child(self, *children: Child) -> None:
        """Send SIGKILL to these children. Their exits are then handled like any other crash."""
        for child in children:
            if child.process is not None:
                child.process.kill()

    async def end_child(self, child: Child) -> None:
        """Like `kill_child`, but wait until the process has exited."""
        epoch = child.epoch
        self.kill_child(child)
        await child.until(lambda: child.process is None or child.epoch != epoch)

    async def replace(self, child: Child, timeout_seconds: float) -> None:
        """Restart a process gracefully, and wait until its replacement is ready.

        The process first finishes its commands in flight. It is killed if it has not exited within
        `timeout_seconds`.
        """
        epoch, link = child.epoch, child.link
        if link is not None and not self.stopping:
            child.retires = True
            link.start_request({"op": "shutdown", "at_once": False})
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_seconds):
                await child.until(lambda: child.epoch != epoch)
        if child.epoch == epoch:
            logger.warning("%s (pid %d) did not exit in time; killing it", child.name, child.pid)
            await self.end_child(child)
        await child.until(lambda: child.ready or self.stopping)

    def to_its_end(self, work: Coroutine[Any, Any, Any]) -> Awaitable[Any]:
        """Run `work` in a task shielded from cancellation. Return an awaitable of its result.

        Use this when a child process requests a server-wide change. If that child dies, its request
        is cancelled, but the change must not stop halfway with locks held and clients waiting.
        """
        return asyncio.shield(self._orders.spawn(work))

    def pids(self) -> list[int]:
        """Return the PIDs of the running children."""
        return [child.pid for child in self.everyone if child.pid]

    # Adding and removing workers

    def announce_worker(self) -> Child:
        """Add a worker to the topology, and return it. Call `begin` to start its process."""
        index = len(self.workers)
        child = Child(Role.WORKER, index, self._epochs.get((Role.WORKER, index), 1))
        self.workers.append(child)
        self._count_children()
        self.broadcast_topology()
        return child

    async def begin(self, child: Child) -> None:
        """Start the process of a newly added worker, and wait until it is ready for clients.

        The worker must already be in the topology. Raises StartError on a timeout.
        """
        self.spawn(self._restart(child))
        try:
            async with asyncio.timeout(READY_SECONDS_MAX):
                await child.until(lambda: child.ready)
        except TimeoutError:
            raise StartError(f"timed out waiting for {child.name} to start") from None

    async def dismiss(self, worker: Child, seconds: float) -> None:
        """Start removing a worker, and return once it has stopped accepting connections.

        The worker exits when its last client leaves. After `seconds`, it disconnects any that
        remain.
        """
        worker.leaving = True
        await self.ask([worker], {"op": "leave", "seconds": seconds})
        self._forget_gone()

    async def keep(self, worker: Child) -> None:
        """Cancel a worker's removal, and start it again if it has already exited."""
        worker.leaving = False
        if worker.link is not None:
            worker.link.notify({"op": "stay"})
            await self.hand_listeners([worker])
        if worker.process is None:
            await self.begin(worker)

    async def _settle_leave(self) -> None:
        """Finish removing workers that have exited, once their open transactions are resolved."""
        # A sole worker skips locking. So it must not learn that it is alone while the others'
        # transactions still have keys locked.
        await self.settlement.over()
        self._forget_gone()

    def _forget_gone(self) -> None:
        # Indexes have no gaps, so an exited worker stays listed until it is the last one.
        while self.workers[-1].leaving and self.workers[-1].process is None:
            logger.info("Removed %s", self.workers[-1].name)
            self._forget_last(self.workers)
            self.broadcast_topology()

    # The replicator

    def add_replicator(self) -> None:
        """Make the replicator start with the workers. Call before `start`."""
        self._beginning.add(self.replicator or self._new_replicator())

    async def begin_replicator(self) -> None:
        """Add the replication process to a running server, and start it in the background."""
        child = self._new_replicator()
        self.broadcast_topology()
        await self.all_informed()
        # Wait for the commands in flight, which may have skipped locks that replication needs.
        await self.ask(self.workers, {"op": "settle"})
        self.spawn(self._restart(child))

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

    # Adding and removing shards

    async def begin_shard(self) -> Child:
        """Start a new shard, which stays out of the topology until `join`. Raises StartError."""
        index = len(self.shards)
        # Skip epoch 1, in which a shard assumes that the whole server is starting with it.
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
        """Add a shard to the topology, or remove it if `joined` is false.

        Return once all processes have the new topology.
        """
        child.joined = joined
        if joined and child.process is None:  # it has just died
            self.spawn(self._restart(child))
        self.broadcast_topology()
        await self.all_informed()

    async def end_shard(self) -> None:
        """Stop the highest-numbered shard's process, and remove it from `self.shards`.

        Clients must not be using the shard: it must have left the topology, or never have joined
        it.
        """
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
    def joined_shards(self) -> list[Child]:
        """The shards that clients may see, omitting any that a resize is starting or stopping."""
        return [child for child in self.shards if child.joined]

    @property
    def topology(self) -> Topology:
        joined = self.joined_shards
        return Topology(
            version=self.topology_version,
            shards=[(child.index, child.epoch, child.ready) for child in joined],
            workers=[(child.index, child.epoch) for child in self.coordinators],
            slots=list(self.plan.slots),
            nodes=self.plan.nodes[: len(joined)],
        )

    def _topology_for(self, child: Child) -> Topology:
        """Return the description of the server's processes and slot owners to send to `child`."""
        topology = self.topology
        # A shard that is being added or removed is hidden from the others, but must find itself
        # among the cluster nodes.
        return topology if child.joined else replace(topology, nodes=self.plan.nodes)

    async def ask(
        self,
        children: Sequence[Child],
        message: ToChild,
        timeout_seconds: float | None = None,
        *,
        patient: bool = True,
        late: Callable[[Child, Any], None] | None = None,
    ) -> list[Any]:
        """Send `message` to all `children` at once, and return their replies in order.

        A reply is None if the child is down, fails or times out. A stuck child gets the message but
        is not waited for. If `patient` is false, neither is a shard that is running a slow script.
        A reply that arrives after this returns goes to `late(child, reply)`, if given.
        """

        def is_awaited(child: Child) -> bool:
            return not (child.is_stuck if patient else self.is_deaf(child))

        return await requests.ask(
            children, message, timeout_seconds, is_awaited, self.health_changed, late
        )

    def notify(self, children: Iterable[Child], message: ToChild) -> None:
        """Send a one-way message to the children that are running."""
        for child in children:
            if child.link is not None:
                child.link.notify(message)

    def is_deaf(self, child: Child) -> bool:
        """Return whether a child is unresponsive: stuck, or a shard that is busy with a script."""
        has_script = child.role is Role.SHARD and self.plan.page.shard(child.index, "script")
        return child.is_stuck or bool(has_script)

    @property
    def client_holders(self) -> list[Child]:
        """The processes that may have client connections.

        These are the workers, the replication process, and any shards that have their own port.
        """
        return [*self.coordinators, *(self.shards if self.plan.nodes else ())]

    def listeners_of(self, child: Child) -> list[Listener]:
        """Return the listeners that this process should currently accept from."""
        if child.role is Role.WORKER:
            return self.plan.listeners
        return self.plan.shard_listeners.get(child.index, []) if child.role is Role.SHARD else []

    async def hand_listeners(self, children: Sequence[Child]) -> None:
        """Pass the current listening sockets to `children`, and wait until they use them.

        An unresponsive child is not waited for. A child that fails to switch is killed and
        restarted.
        """
        asked: dict[Child, asyncio.Future[Any]] = {}
        epochs = {child: child.epoch for child in children}
        for child in children:
            if child.link is None or child.descriptors is None or not child.has_successor:
                continue
            listeners = self.listeners_of(child)
            try:
                send_listeners(child.descriptors, listeners)
            except OSError as error:
                logger.error("Cannot pass listening sockets to %s: %s", child.name, error)
                self.kill_child(child)  # its replacement inherits the new sockets
                continue
            message = SetListeners(op="listeners", kinds=[listener.kind for listener in listeners])
            asked[child] = child.link.start_request(message)
        await requests.answered(
            asked.items(), None, lambda child: not self.is_deaf(child), self.health_changed
        )
        for child, answer in asked.items():
            if not answer.done():
                continue  # unresponsive; it switches when it resumes
            if answer.exception() is not None and child.epoch == epochs[child]:
                logger.error("%s cannot listen: %s", child.name, answer.exception())
                self.kill_child(child)

    def broadcast_topology(self) -> None:
        """Bump the topology's version, and schedule sending it to all children.

        Several calls in one event loop iteration result in a single broadcast.
        """
        self.topology_version += 1
        if not self._broadcast_due:
            self._broadcast_due = True
            asyncio.get_running_loop().call_soon(self._send_topology)

    async def all_informed(self) -> None:
        """Wait until all processes have the current topology."""
        await self.informed(self.everyone)

    async def informed(self, children: Sequence[Child]) -> None:
        """Wait until the current topology has been sent out, and `children` have applied it."""
        await asyncio.sleep(0)  # let the scheduled broadcast run
        await self.ask(children, {"op": "heartbeat"})

    def _send_topology(self) -> None:
        self._broadcast_due = False
        if self.stopping:
            return
        self.relinker.repair_directory()
        message = self.topology.message()
        # Shards first, because a shard that gains slots takes longest to apply the topology.
        for child in (*self.shards, *self.coordinators):
            if child.link is not None:
                child.link.notify(message if child.joined else self._topology_for(child).message())

    @property
    def everyone(self) -> list[Child]:
        return [*self.coordinators, *self.shards]

    # Starting a child

    async def _fork(self, child: Child) -> None:
        if not self.relinker.repair_directory():
            raise OSError(errno.ENOENT, "the socket directory is unavailable")
        parent_end, child_end = socket.socketpair()
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        epoch = child.epoch
        link: ControlLink[ToChild] = await ControlLink.connect(
            parent_end,
            lambda message: self._requested(child, epoch, message),
            lambda: self._link_closed(child, epoch),
        )
        if self.stopping or (child.joined and not self.may_start[child.role].is_set()):
            link.close()
            for end in (child_end, ours, theirs):
                end.close()
            return
        # Do not await between here and the fork. Every update to the topology or configuration is
        # then either in `boot`, or sent over the link that is already connected.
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
            aof_record=None if is_worker else plan.status_board.aof_records[child.index],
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

    def _requested(self, child: Child, epoch: int, message: ToRouter) -> Any:
        if not isinstance(message, dict):
            raise TypeError("a control request must be a map")
        self.plan.locate_files()
        if message["op"] == "broken":
            self.spawn(self.relinker.relink(child.index, epoch, message["shard"]))
            return None
        if message["op"] == "loading":
            child.loading = child.epoch == epoch
            child.changed.set()
            return None
        if message["op"] != "ready":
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
            if child.epoch > 1 and child.joined:
                logger.info("%s is ready again (pid %d)", child.name, child.pid)
        return None

    # Exits and restarts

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
            self.plan.eviction_board.withdraw(child.index)
            self.plan.status_board.counts.clear(child.index)
            if child.joined:  # keep its memory counted towards maxmemory, for its replacement
                page.set_shard(child.index, "limited_memory", used)
        child.changed.set()
        self.plan.locate_files()
        self.plan.on_exit(child, code == 0 and (child.retires or self.stopping))
        if self.stopping:
            return
        retired, child.retires = child.retires, False
        how = f"killed by signal {-code}" if code is not None and code < 0 else f"exit code {code}"
        if retired:
            cause = "to reload the data" if self.is_reloading else "for a planned restart"
            logger.info("%s exited %s (pid %d)", child.name, cause, pid)
        elif code == 0 and not (child.has_successor and child.joined):
            logger.info("%s exited (pid %d): no longer needed", child.name, pid)
        # A shard that fails the initial load has already logged the reason.
        elif not child.unloadable or child not in self._beginning:
            logger.warning(
                "%s exited unexpectedly (pid %d, epoch %d, %s)",
                child.name,
                pid,
                child.epoch - 1,
                how,
            )
        if child in self._beginning or not child.joined:
            return
        if child.role is Role.SHARD and not retired:
            logger.warning("%s had %d keys; restarting it from the data on disk", child.name, keys)
        child.changed.clear()
        if retired:
            child.failures = 0
        else:
            child.restarts += 1
            child.failures = 0 if lived >= STABLE_SECONDS else child.failures + 1
        if child.role is not Role.SHARD:
            self.settlement.worker_died(child, child.epoch - 1, self.plan.rounds)
        self.broadcast_topology()
        if child.role is Role.SHARD:
            self.settlement.shard_died(child)
        self.spawn(self._restart(child) if child.has_successor else self._settle_leave())

    async def _restart(self, child: Child) -> None:
        if child.restarting:  # already pending, as when a worker's removal is cancelled
            return
        child.restarting = True
        # Restart immediately after the first crash, and back off after repeated ones.
        if child.failures > 1:
            delay = min(BACKOFF_FIRST_SECONDS * 2 ** (child.failures - 2), BACKOFF_SECONDS_MAX)
            await asyncio.sleep(delay)
        if child.role is Role.SHARD:
            await DATA_DISK.drain()  # the shard must not load files that are being replaced
        while not self.stopping and child.has_successor and child.process is None:
            if not self.may_start[child.role].is_set():
                await self.may_start[child.role].wait()
                continue
            try:
                await self._fork(child)
            except OSError as error:  # temporarily out of memory or descriptors
                logger.error("Cannot start %s: %s", child.name, error)
                await asyncio.sleep(BACKOFF_SECONDS_MAX)
        child.restarting = False
        if not child.has_successor and child.process is None:
            self._forget_gone()

    def _link_closed(self, child: Child, epoch: int) -> None:
        """Kill a child whose connection to the router has closed, unless it exits soon."""

        def kill_if_alive() -> None:
            if child.epoch == epoch and child.process is not None:  # not its replacement
                logger.error("%s (pid %d) disconnected from the router", child.name, child.pid)
                self.kill_child(child)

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
            logger.warning("%s (pid %d) did not exit in time; killing it", child.name, child.pid)
        self.kill_child(*stuck)
        await asyncio.wait(ends)
        return False

    async def _ended(self, child: Child) -> None:
        await child.until(lambda: child.process is None)
