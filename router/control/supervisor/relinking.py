"""Repairs the IPC connections between workers and shards, and the directory of their sockets."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Final

from actors.ipc.control import ControlClosed
from actors.ipc.messages import Relink
from router.common.directory import PrivateDirectory
from router.common.log import logger
from router.control.supervisor.child import Child
from router.control.supervisor.fence import leave_participant

LINKS_ANEW_MAX: Final = 16
"""The limit on reconnections between a worker and a shard, until either of them restarts.

More failures than this mean that one of the processes is broken.
"""
LINKS_ANEW_SECONDS: Final = 0.1
"""Delay before reconnecting, so that a recurring failure does not cause a busy loop."""


class Relinker:
    """Reconnects a running worker and shard after the connection between them has failed."""

    def __init__(
        self, workers: Sequence[Child], shards: Sequence[Child], directory: PrivateDirectory
    ) -> None:
        self._workers = workers
        self._shards = shards
        self._directory = directory
        self._is_unusable = False
        # The number of reconnections, by (worker, worker's epoch, shard, shard's epoch).
        self._turns: dict[tuple[int, int, int, int], int] = {}

    def repair_directory(self) -> bool:
        """Recreate the directory of the IPC sockets if it was deleted. Return False on failure.

        Established connections do not need the directory. Call this before anything that makes a
        shard bind a socket.
        """
        path = self._directory.path
        try:
            recreated = self._directory.ensure()
        except OSError as error:
            if not self._is_unusable:
                logger.error("Cannot recreate the socket directory %s: %s", path, error.strerror)
            self._is_unusable = True
            return False
        self._is_unusable = False
        if recreated:
            logger.warning("The socket directory %s was deleted; recreated it", path)
            for shard in self._shards:
                if shard.link is not None:
                    shard.link.notify({"op": "rebind"})
        return True

    async def relink(self, worker: int, epoch: int, shard: int) -> None:
        """Reconnect a worker to a shard, after their connection failed while both were running.

        The worker loses its locks on that shard. `epoch` is the worker's restart counter when it
        reported the failure. If the worker has restarted since, nothing happens.
        """
        child = next(one for one in self._workers if one.index == worker)
        peer = self._shards[shard]
        link, peer_epoch = peer.link, peer.epoch
        if link is None or child.epoch != epoch:  # a restarted process connects by itself
            return
        pair = worker, epoch, shard, peer_epoch
        turn = self._turns[pair] = self._turns.get(pair, 0) + 1
        with contextlib.suppress(ControlClosed):
            await leave_participant(link, worker, epoch)
            if turn > LINKS_ANEW_MAX:
                logger.error(
                    "Too many link failures between %s and %s; not reconnecting until one of "
                    "them restarts",
                    child.name,
                    peer.name,
                )
                return
            await asyncio.sleep(LINKS_ANEW_SECONDS)
            self.repair_directory()
            anew: Relink = {"op": "links", "epoch": epoch, "turn": turn}
            await link.start_request({**anew, "worker": worker})
            if child.link is not None and child.epoch == epoch:
                child.link.notify({**anew, "shard": shard, "epoch": peer_epoch})
