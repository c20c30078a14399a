"""Manages a shard's connections to the server's other processes.

Every I/O worker connects to every shard, to send it the commands of the worker's clients. In
cluster mode, a shard also has clients of its own. It then connects to every other shard, to receive
pub/sub messages for those clients.
"""

from __future__ import annotations

import asyncio
import errno
import os
from typing import TYPE_CHECKING, Any

import zmq

from actors.ipc.boot import Boot, Topology, coordinator, link_path
from actors.ipc.links import SocketLink, open_links
from actors.ipc.mailbox import MemoryLink
from actors.ipc.messages import Links
from actors.ipc.rounds import port_receiver
from actors.ipc.zmtp import ZmtpLink
from persistence.commit.debts import WAITING
from shards.durability.appendonly import AppendOnly
from shards.execution.batch.executor import Executor
from shards.process.scheduler import Scheduler

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues
    from shards.port.hearing import Hearing
    from shards.port.port import ShardPort

PORTS = 1 << 12
"""Peer numbers from this one up are other shards' ports; lower ones are workers."""
MEMBERS_SECONDS = 1.0
"""How long a restarted shard waits for all workers to resend their subscriptions."""


class ShardLinks:
    """Opens and closes a shard's connections to workers and other shards as they start and exit."""

    def __init__(
        self,
        boot: Boot,
        loop: asyncio.AbstractEventLoop,
        executor: Executor,
        values: ConfigValues,
        appendonly: AppendOnly,
        scheduler: Scheduler,
        port: ShardPort | None,
    ) -> None:
        self.boot = boot
        self.loop = loop
        self.executor = executor
        self.values = values
        self.appendonly = appendonly
        self.scheduler = scheduler
        self.port = port
        self.runner = executor.runner
        self.zmq = zmq.Context(1)
        self._owner = os.lstat(boot.directory).st_uid
        self.links: dict[int, tuple[int, int]] = {}  # worker -> (its epoch, link number)
        self._bound: dict[int, tuple[SocketLink, SocketLink]] = {}  # by link number
        # Workers to listen for once the socket directory is back: worker -> (epoch, reconnections).
        self._deferred: dict[int, tuple[int, int]] = {}

    def answer(self, message: Links) -> Any:
        match message["op"]:
            case "links":
                worker, epoch = message["worker"], message["epoch"]
                if self._epoch_of(worker) <= epoch:  # otherwise the worker has been replaced
                    self._link(worker, epoch, message["turn"])
            case "rebind":
                self._rebind()
            case "fence":
                return self._fence(message["worker"], message["epoch"], message["parts"])
        return None

    def await_members(self) -> None:
        """If this shard has restarted, delay commands until workers resend their subscriptions.

        A message published before then would not reach the workers' pub/sub clients. The delay is
        at most MEMBERS_SECONDS.
        """
        if self.boot.epoch > 1 and len(self.links) > 1:
            self.executor.await_members([number for _, number in self.links.values()])
            self.loop.call_later(MEMBERS_SECONDS, self.scheduler.serve_all)

    def link_all(self, topology: Topology) -> None:
        """Listen for each I/O worker in `topology`, and disconnect processes no longer in it.

        In cluster mode, also listen for the other shards, which connect to receive pub/sub
        messages.
        """
        present = {worker for worker, _ in topology.workers}
        present.update(PORTS + shard for shard, _, _ in topology.shards)
        for gone in {*self.links, *self._deferred} - present:
            self._unlink(gone)
        for worker, epoch in topology.workers:
            self._link(worker, epoch)
        if self.port is not None:
            for shard, epoch, _ in topology.shards:
                if shard != self.boot.index:
                    self._link(PORTS + shard, epoch)

    def link_port(self, hearing: Hearing) -> None:
        """Let the clients on this shard's own TCP port receive pub/sub messages from all shards.

        `hearing` manages the connections that carry those messages.
        """
        index = self.boot.index

        def carry(sender: MemoryLink, data: bytes) -> None:
            sender.peer.deliver(data)
            if sender is own:
                self.scheduler.wake(number)
            else:
                self.loop.call_soon(hearing.look, index)

        link, own = MemoryLink.pair("port", carry)
        number = self.executor.add_links(link, MemoryLink("port-bulk"), port=index)
        hearing.subscriptions.order.join(self.boot.rounds, port_receiver(index))
        hearing.connect = self._connect_port
        hearing.disconnect = self._disconnect_port
        hearing.up(index, self.boot.epoch, own)
        hearing.install(self.boot.topology)

    def _connect_port(self, shard: int, epoch: int) -> SocketLink:
        """Connect to another shard, to receive pub/sub messages for this shard's own clients.

        `epoch` is the number of times that `shard` has started.
        """
        index, own_epoch = PORTS + self.boot.index, self.boot.epoch
        # Unlike a worker's link, this has no second connection for large values.
        link = ZmtpLink(link_path(self.boot.directory, shard, epoch, index, own_epoch), False)
        assert self.port is not None
        self.loop.add_reader(link.fileno(), self.port.hearing.look, shard)
        return link

    def _disconnect_port(self, link: SocketLink) -> None:
        self.loop.remove_reader(link.fileno())
        link.close()

    def _link(self, worker: int, epoch: int, turn: int = 0) -> None:
        """Open the sockets that an I/O worker connects to, replacing any that it already has.

        Messages in flight on the replaced sockets are lost. `epoch` is the number of times that the
        worker has started, and `turn` the number of times that it has reconnected since.
        """
        if known := self._epoch_of(worker):
            if known == epoch and not turn:  # a repeated call for the first connection
                return
            self._unlink(worker)
        directory, index, own_epoch = self.boot.directory, self.boot.index, self.boot.epoch
        path = link_path(directory, index, own_epoch, worker, epoch, turn)
        bound = self._bind(path)
        if bound is None:
            self._deferred[worker] = epoch, turn
            return
        main, bulk = bound
        link = self.appendonly.wrap(main)
        if worker < PORTS:
            number = self.executor.add_links(link, bulk, worker, epoch)
        else:
            number = self.executor.add_links(link, bulk, port=worker - PORTS)
            self.runner.context.channels.set_neighbour(number)
        self.appendonly.links[number] = link
        self.links[worker] = epoch, number
        self._bound[number] = bound
        self.scheduler.add_links(main, bulk, number)

    def _epoch_of(self, worker: int) -> int:
        """Return the epoch (start count) of `worker`, or 0 if this shard has no link to it.

        A link that is postponed until the socket directory is recreated also counts.
        """
        return (self.links.get(worker) or self._deferred.get(worker, (0, 0)))[0]

    def _bind(self, path: str) -> tuple[SocketLink, SocketLink] | None:
        """Listen for a worker at the socket `path`. Return (the main link, the link for bulk data).

        Return None if the socket directory is gone or belongs to another user.
        """
        io_threads = bool(self.values["zeromq-io-threads"])
        try:
            if os.lstat(self.boot.directory).st_uid == self._owner:
                return open_links(self.zmq, path, bind=True, io_threads=io_threads)
        except (OSError, zmq.ZMQError) as error:
            if error.errno not in (errno.ENOENT, errno.ENOTDIR):
                raise
        return None

    def _rebind(self) -> None:
        """Recreate this shard's listening sockets after their directory is deleted and recreated.

        Established connections are not affected. Links that could not be set up while the directory
        was missing are set up now.
        """
        for number, (main, bulk) in list(self._bound.items()):
            main.rebind()
            bulk.rebind()
            self.scheduler.wake(number)
        for worker in list(self._deferred):
            self._link(worker, *self._deferred.pop(worker))

    def _unlink(self, worker: int) -> None:
        """Close the links to a dead worker, discarding any queued messages."""
        if self._deferred.pop(worker, None):
            return
        _, number = self.links.pop(worker)
        del self.appendonly.links[number]
        self.scheduler.remove_links(*self._bound.pop(number))
        for link in self.executor.remove_links(number):
            link.close()
        self.scheduler.serve_ready()  # requests may have waited for its batches or locks

    def _fence(self, worker: int, epoch: int, parts: list[Any]) -> list[tuple[int, int, int]]:
        """Disconnect a dead I/O worker, and return the transactions that it left open.

        `epoch` is its start count, which tells it apart from its replacement. `parts` are the
        commits and writes found in its log. They are applied here unless they have already arrived.

        Each transaction is returned as (ID, commit number, time in ms). The number is 0 if it is
        uncommitted, and WAITING for a bundle that has yet to execute.
        """
        self.executor.catch_up()
        self.executor.adopt(parts)  # it may have died between logging and sending them
        if self._epoch_of(worker) == epoch:
            self._unlink(worker)
        left = self.executor.open_transactions(coordinator(worker, epoch))
        transactions = self.executor.transactions
        return [
            (id, number, 0 if number == WAITING else transactions[id].time_ms)
            for id, number in left.items()
        ]
