"""Why a save, an AOF rewrite or a reload failed."""

from router.control.supervisor.child import Child


class SaveError(Exception):
    """Nothing was saved, or loaded; the log says why."""


class NotNow(SaveError):
    """A command takes too long, or a shard is down. Nothing is wrong with the disk."""


class ShardDown(NotNow):
    """A shard has died or is still starting, so a retry can succeed once its state changes."""

    def __init__(self, shard: Child, epoch: int, was_ready: bool) -> None:
        super().__init__(f"{shard.name} {'died' if was_ready else 'is not ready'}")
        self.shard = shard
        self._state = epoch, was_ready

    @property
    def may_retry(self) -> bool:
        return (self.shard.epoch, self.shard.ready) != self._state
