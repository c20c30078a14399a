"""Manages the node IDs and listening sockets that let each shard act as a cluster node.

Each node listens on every `bind` address, at `port` plus an offset. For example, with `port 6379`,
shard 0 starts on 6380 and shard 1 on 6381. A node keeps its port when other nodes are removed.

The router binds the sockets and passes them to the shards. It also keeps them open, so if a shard
dies, new connections wait in the accept queue until the shard has restarted.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from actors.ipc.listening import Listener
from actors.system.disk_queue import DATA_DISK
from cluster.locked_file import NodesFileError
from cluster.nodes import Identity, NodesFile, read_port_offsets, require_closed, resized
from cluster.slot_map import Slots
from protocol.settings.cluster_mode import is_cluster_node
from router.common.listeners import ListenError, Listeners, Staged, of_node
from router.common.log import logger
from router.config import Config
from sessions.cluster.cluster import BUS_PORT_DISTANCE, PORT_MAX

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues
    from router.control.supervisor.plan import Plan


@dataclass(slots=True)
class ShardNodes:
    """Holds each shard's cluster node ID and listeners, and the nodes file.

    These are empty unless the shards have their own ports.
    """

    nodes: list[list[Any]] = field(default_factory=list)  # fields of sessions.cluster.cluster.Node
    listeners: list[Listeners] = field(default_factory=list)  # by shard
    port_offsets: list[int] = field(default_factory=list)  # by shard
    file: NodesFile | None = None
    inherited: Sequence[Listener] = ()  # sockets passed on by the old server of an upgrade

    def open(self, config: Config, slots: Slots) -> None:
        """Bind the shard ports and open the nodes file, if configured. Logs and raises ListenError.

        The caller must call `close` even if this fails.
        """
        if is_cluster_node(config.values):
            return
        if not config["cluster-enabled"]:
            if config["appendonly"]:
                with _using(config["cluster-config-file"]):
                    require_closed(config["cluster-config-file"])
            return
        offsets = read_port_offsets(config["cluster-config-file"], config["shards"])
        ports = ports_of(config.values, offsets)
        for offset in offsets:
            listening = Listeners(self.inherited)
            listening.open(of_node(config.values, offset))
            self.listeners.append(listening)
        file = NodesFile(config["cluster-config-file"])
        with _using(file.path):
            identities = file.open(ports, slots, logged=bool(config["appendonly"]))
        self.file, self.port_offsets = file, offsets
        self._name(identities)

    async def add(self, config: Config, plan: Plan) -> None:
        """Create the cluster node ID and listening sockets of a shard that is about to start.

        The shard gets the sockets through `plan`. Do nothing unless the shards have their own
        ports. Raises ListenError (already logged), OSError.
        """
        if self.file is None:
            return
        index = len(self.listeners)
        offset = resized(self.file.identities, index + 1)[-1].port_offset
        ports = ports_of(config.values, [*self.port_offsets, offset])
        listening = Listeners()
        listening.open(of_node(config.values, offset))
        self.port_offsets.append(offset)
        self.listeners.append(listening)
        plan.shard_listeners[index] = listening.sockets
        try:
            await self._keep(ports, plan)
        except OSError:
            await self.remove(plan)
            raise

    async def let_go(self, plan: Plan, place: int | None) -> None:
        """Mark the cluster node of shard number `place` for removal, or clear the mark if None.

        The mark is saved in the nodes file, so that a restart with one shard fewer removes the same
        node. Raises OSError.
        """
        if self.file is not None:
            await DATA_DISK.run(self.file.let_go, place, plan.slots)

    async def remove(self, plan: Plan) -> None:
        """Remove a cluster node and close its ports, after the last shard stops or fails to start.

        By default, this removes the last shard's node. If `let_go` has marked another shard's node,
        that one is removed, and its shard takes over the last shard's node ID and sockets. The
        caller must then send those to the shard.
        """
        if self.file is None:
            return
        index = len(self.listeners) - 1
        ports, going = list(self.file.ports), self.file.going
        if going is not None and going < index:
            listeners = self.listeners
            listeners[going], listeners[index] = listeners[index], listeners[going]
            ports[going], self.port_offsets[going] = ports[index], self.port_offsets[index]
            plan.shard_listeners[going] = listeners[going].sockets
        self.port_offsets.pop()
        self.listeners.pop().close({"unixsocket": ""})
        del plan.shard_listeners[index]
        try:
            await self._keep(ports[:index], plan)
        except OSError as error:  # the next start finishes the removal
            logger.warning(
                "Can't write the cluster config file %s: %s",
                self.file.path,
                error.strerror,
            )

    async def _keep(self, ports: Sequence[tuple[int, int]], plan: Plan) -> None:
        assert self.file is not None
        try:
            await DATA_DISK.run(self.file.resize, ports, plan.slots)
        finally:  # the change applies even if the write failed
            self._name(self.file.identities)

    def _name(self, identities: Sequence[Identity]) -> None:
        self.nodes[:] = [
            [one.id, one.shard_id, index + 1, one.port_offset]
            for index, one in enumerate(identities)
        ]

    def go_on(self, config: Config, slots: Slots) -> None:
        """Reopen the nodes file after an aborted upgrade. Raises NodesFileError."""
        if self.file is not None:
            ports = ports_of(config.values, self.port_offsets)
            self.file.open(ports, slots, logged=bool(config["appendonly"]))

    def has_open_slots(self) -> bool:
        """Whether any slot is migrating between nodes key by key."""
        return self.file is not None and bool(self.file.open_slots)

    def stage(self, settings: ConfigValues) -> list[Staged]:
        """Bind the shard ports for the new `settings`, and return one staged change per shard.

        Nothing takes effect until `commit`. Raises ListenError.
        """
        staged: list[Staged] = []
        if not self.listeners:
            return staged
        ports_of(settings, self.port_offsets)
        try:
            for index, listening in enumerate(self.listeners):
                staged.append(listening.stage(of_node(settings, self.port_offsets[index])))
        except BaseException:
            for one in staged:
                one.abandon()
            raise
        return staged

    def commit(self, staged: Sequence[Staged], settings: ConfigValues) -> list[Listener]:
        """Switch to the listeners from `stage`, and return the old sockets that they replace.

        The caller must close those once no process uses them.
        """
        given_up: list[Listener] = []
        for index, (listening, one) in enumerate(zip(self.listeners, staged, strict=True)):
            given_up += listening.commit(one, of_node(settings, self.port_offsets[index]))
        return given_up

    def close(self) -> None:
        """Close the listeners, and release the nodes file."""
        for listening in self.listeners:
            listening.close({"unixsocket": ""})
        if self.file is not None:
            self.file.close()


@contextlib.contextmanager
def _using(path: object) -> Iterator[None]:
    try:
        yield
    except NodesFileError as error:
        logger.warning("Can't use the cluster config file %s: %s", path, error)
        raise ListenError("nodes") from None


def ports_of(settings: ConfigValues, offsets: Sequence[int]) -> list[tuple[int, int]]:
    """Return (client port, cluster bus port) for the shard at each offset from the base ports.

    Logs and raises ListenError if there is no base port, or a port is out of range.
    """
    port = settings["port"] or settings["tls-port"]
    if not port:
        logger.warning(
            "cluster-enabled needs a port or tls-port: the shards listen on the ports after it"
        )
        raise ListenError("tcp")
    base = settings["cluster-port"] or port + BUS_PORT_DISTANCE
    if max(port, base, settings["tls-port"]) + max(offsets) > PORT_MAX:
        logger.warning(
            "Port out of range: %d shards need consecutive ports after port (%d), tls-port and "
            "cluster-port (default: port + %d), and none may exceed %d. Choose a lower port",
            len(offsets),
            port,
            BUS_PORT_DISTANCE,
            PORT_MAX,
        )
        raise ListenError("tcp")
    return [(port + offset, base + offset) for offset in offsets]
