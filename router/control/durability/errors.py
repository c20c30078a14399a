"""Errors from saves, AOF rewrites and reloads."""

from router.control.supervisor.child import Child


class SaveError(Exception):
    """A save, AOF rewrite or reload failed. The message says why."""


class NotNow(SaveError):
    """A save failed for a reason other than the disk, such as a slow command or a dead shard."""


class StillRunning(NotNow):
    """A slow command or script has kept the shards from pausing."""


class ShardDown(NotNow):
    """A shard has died or is still starting. Retry once it has restarted or become ready."""

    def __init__(self, shard: Child, epoch: int, was_ready: bool) -> None:
        super().__init__(f"{shard.name} {'died' if was_ready else 'is not ready'}")
        self.shard = shard
        self._state = epoch, was_ready

    @property
    def may_retry(self) -> bool:
        return (self.shard.epoch, self.shard.ready) != self._state
