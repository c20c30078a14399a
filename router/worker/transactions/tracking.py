"""Client-side caching: tells the shards which invalidations this worker's clients need."""

from __future__ import annotations

import asyncio
import contextlib

from router.worker.transactions.shard_client import ShardClient, ShardLost
from sessions.host.barriers import Barriers


class TrackingSync:
    """Tells every shard which CLIENT TRACKING invalidations this worker's clients need.

    It sends `Trackers.wanted`: whether any client uses tracking, and the BCAST prefixes. It sends
    them again to a shard that has restarted.
    """

    def __init__(self, host: Barriers, shard_client: ShardClient) -> None:
        self.host = host
        self.shard_client = shard_client
        self.dispatcher = shard_client.dispatcher
        self.told_inside = 0  # updates sent from within an EXEC

    async def tell_wanted(self) -> None:
        await asyncio.gather(
            *(self._tell_wanted(shard) for shard in range(len(self.shard_client.epochs)))
        )

    async def _tell_wanted(self, shard: int) -> None:
        if self.dispatcher.is_up(shard):
            listen, told_inside = self.listen_command, self.told_inside
            with contextlib.suppress(ShardLost):
                await self.shard_client.call(shard, listen)
            if self.told_inside != told_inside and self.listen_command != listen:
                # This update was delayed by an EXEC, and has overwritten the EXEC's newer one.
                await self._tell_anew(shard)

    async def hear_shards(self) -> None:
        """Wait for the CLIENT TRACKING invalidations in flight from all available shards.

        This pings each shard: its reply arrives after everything that it sent earlier.
        """
        shards = range(len(self.shard_client.epochs))
        available = [shard for shard in shards if not self.dispatcher.absence_of([shard])]
        calls = [self.shard_client.call(shard, [b"SHARDIS.NOOP"]) for shard in available]
        await asyncio.gather(*calls, return_exceptions=True)

    @property
    def listen_command(self) -> list[bytes]:
        return [b"SHARDIS.LISTEN", *self.dispatcher.trackers.wanted]

    def greet(self, shard: int) -> None:
        """Send this worker's CLIENT TRACKING subscriptions to a newly started shard.

        The tracking clients may have missed invalidations, so they are also told to flush their
        caches.
        """
        if self.dispatcher.trackers.by_id:
            self.host.spawn(self._tell_anew(shard))

    async def _tell_anew(self, shard: int) -> None:
        """Send this worker's CLIENT TRACKING subscriptions to `shard` again.

        Then tell the tracking clients to flush their caches, because they may have missed
        invalidations from that shard.
        """
        await self._tell_wanted(shard)
        self.dispatcher.trackers.forget_all()
        self.host.schedule_flush()

    def tracking_ended(self, gone: int, wanted: bool) -> None:
        # Deferred, because a session may be parsing its input with the shared scanner.
        self.host.loop.call_soon(self._tracking_ended, gone, wanted)

    def _tracking_ended(self, gone: int, wanted: bool) -> None:
        if wanted:
            self.host.spawn(self.tell_wanted())
        for shard in range(len(self.shard_client.epochs)) if gone else ():
            self.shard_client.call(shard, [b"SHARDIS.UNTRACK", b"%d" % gone])
