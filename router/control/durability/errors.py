"""Why a save, an AOF rewrite or a reload failed."""


class SaveError(Exception):
    """Nothing was saved, or loaded; the log says why."""


class NotNow(SaveError):
    """A command takes too long, or a shard is down. Nothing is wrong with the disk."""
