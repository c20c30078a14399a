"""What the clients of a shard's port hear: `Hearing` is to all shards what a worker is.

The port has a link to each shard, its own among them (in memory), by which it subscribes and is
sent what is published (protocol/envelope, subscribe and forward messages). Keyspace events come
from its own shard only, as from a node of a cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from actors.ipc.boot import Topology
from sessions.host.barriers import Barriers
from sessions.push.subscriptions import Subscriptions, read_message, subscribe_message

READ_BYTES_MIN: Final = 2 << 20
"""Read from a shard: then it is told, as by a worker."""


class Hearing:
    """`connect(shard, epoch)` gives a link to another shard, `disconnect` takes it back."""

    def __init__(self, host: Barriers, index: int) -> None:
        self.host = host
        self.index = index
        self.links: dict[int, tuple[int, Any]] = {}  # by shard: its epoch, the link
        self.unread: dict[int, int] = {}  # bytes that the shard has not been told of
        self.subscriptions = Subscriptions(self)
        self.subscriptions.sorts = True
        self.connect: Callable[[int, int], Any] = lambda shard, epoch: None
        self.disconnect: Callable[[Any], None] = lambda link: None

    # For Subscriptions

    def hearing_shards(self) -> list[int]:
        """The shards that have to know what clients subscribe to."""
        return list(self.links)

    def send_subscriptions(
        self, shard: int, number: int, entries: bytes, since_ns: int = 0
    ) -> None:
        """Tell a shard what clients here want to hear; it answers if `number` is not 0."""
        epoch, link = self.links[shard]
        link.post(subscribe_message(epoch, number, entries, since_ns))

    # Links

    def up(self, shard: int, epoch: int, link: Any) -> None:
        """This incarnation of a shard can be reached."""
        self.links[shard] = epoch, link
        self.unread[shard] = 0
        self.subscriptions.shard_up(shard, epoch > 1)

    def install(self, topology: Topology) -> None:
        """Leave the other shards that have died, and link to those that are up."""
        present = {shard for shard, _, _ in topology.shards}
        gone = [(shard, 0, False) for shard in self.links.keys() - present]
        for shard, epoch, up in (*topology.shards, *gone):
            if shard == self.index:
                continue
            known = self.links.get(shard)
            if known is not None and (known[0] != epoch or not up):
                del self.links[shard]
                self.disconnect(known[1])
                self.subscriptions.shard_down(shard)
            if up and shard not in self.links:
                self.up(shard, epoch, self.connect(shard, epoch))

    def look(self, shard: int) -> None:
        """A link is readable: deliver its messages, after any earlier ones of other shards."""
        self._take(shard)
        if self.subscriptions.order:
            for other in self.subscriptions.order.awaited():
                self._take(other)
            self.subscriptions.deliver_all()
            self.host.schedule_flush()

    def _take(self, shard: int) -> None:
        if shard not in self.links:
            return
        epoch, link = self.links[shard]
        while (message := link.fetch()) is not None:
            self.subscriptions.hear(shard, epoch, message)
            self.unread[shard] += len(message)
        if self.unread[shard] >= READ_BYTES_MIN:
            link.post(read_message(epoch, self.unread[shard]))
            self.unread[shard] = 0
