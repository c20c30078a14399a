"""Delivers pub/sub messages to clients that connect directly to a shard, in cluster mode.

A message can be published on any shard. So this shard opens a connection to every shard, sends it
the clients' subscriptions, and receives the matching messages. These connections use the same
protocol as an I/O worker's (protocol/envelope). The one to this shard itself is in memory.

As on a Redis Cluster node, the clients get only this shard's keyspace events.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from actors.ipc.boot import Topology
from sessions.host.barriers import Barriers
from sessions.push.subscriptions import Subscriptions, read_message, subscribe_message

READ_BYTES_MIN: Final = 2 << 20
"""Acknowledge a shard's messages after reading this many bytes, as a worker does."""


class Hearing:
    """Manages the connections over which a shard's port receives pub/sub messages from all shards.

    The creator must set the callbacks `connect` and `disconnect`, which open and close a
    connection.
    """

    def __init__(self, host: Barriers, index: int) -> None:
        self.host = host
        self.index = index
        self.links: dict[int, tuple[int, Any]] = {}  # shard -> (epoch, link)
        self.unread: dict[int, int] = {}  # shard -> bytes received but not acknowledged
        self.subscriptions = Subscriptions(self)
        self.subscriptions.sorts = True
        self.connect: Callable[[int, int], Any] = lambda shard, epoch: None
        self.disconnect: Callable[[Any], None] = lambda link: None

    # For Subscriptions

    def hearing_shards(self) -> list[int]:
        """Return the shards to notify when subscriptions on this shard's own port change.

        These are this shard and every shard to which it has a pub/sub connection.
        """
        return list(self.links)

    def send_subscriptions(
        self, shard: int, number: int, entries: bytes, since_ns: int = 0
    ) -> None:
        """Send `shard` the pub/sub subscription changes that are encoded in `entries`.

        Unless `number` is 0, the shard acknowledges them with that number. Unless `since_ns` is 0,
        it also delivers the messages published since that monotonic time, when the client
        subscribed.
        """
        epoch, link = self.links[shard]
        link.post(subscribe_message(epoch, number, entries, since_ns))

    # Links

    def up(self, shard: int, epoch: int, link: Any) -> None:
        """Register `link` as the pub/sub connection to a shard that has just started.

        `epoch` is the number of times that the shard has started, so above 1 it means a restart.
        """
        self.links[shard] = epoch, link
        self.unread[shard] = 0
        self.subscriptions.shard_up(shard, epoch > 1)

    def install(self, topology: Topology) -> None:
        """Update the pub/sub connections to the other shards to match `topology`.

        Disconnect from shards that have died or restarted, and connect to those that are up.
        """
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
        """Read the pub/sub messages that `shard` has sent, and deliver them to subscribers.

        To keep messages in publication order, any earlier ones from other shards are fetched and
        delivered first.
        """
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
