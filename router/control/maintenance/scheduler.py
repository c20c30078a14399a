"""Keeps conflicting maintenance operations, such as a save and a slot move, from overlapping.

Each `Operation` lists the resources that it needs, and waits until it has locked them all. The
locks are FIFO, so an operation that repeats cannot starve the others. A caller that must refuse
instead of waiting, such as BGSAVE, checks `in_use` first.

An operation may run others as its steps: for example, RESTART runs RELOAD_SHARD. To rule out
deadlocks, locks must always be taken in the order in which `Resource` lists them, even by a step.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from enum import Enum, auto


class Resource(Enum):
    """Something that only one operation may use at a time. Members are listed in locking order."""

    PROCESSES = auto()  # which processes run and accept clients
    CONFIG = auto()
    NEW_SHARDS = auto()  # the right to add a shard
    DATASET = auto()  # all keys at once: the barrier, the shards' snapshots, and the data files
    SLOT_MAP = auto()  # which shard owns each slot, and the right to pause a slot's commands
    AOF_FILES = auto()  # which files are the AOF; `appendonly` and `dir` must not change meanwhile


class Operation(Enum):
    """A maintenance operation, such as a save or an AOF rewrite.

    Each value is a tuple: a description, followed by the resources that the operation locks.
    """

    RESTART = "restart some processes", Resource.PROCESSES
    UPGRADE = "upgrade, until the data is on disk", Resource.PROCESSES
    SET_PRIMARY_PORT = "open or close primary-port", Resource.PROCESSES
    CONFIGURE = "CONFIG SET, reload certificates, or start a resize", Resource.CONFIG
    REGROUP = "change the key groups", Resource.NEW_SHARDS
    ADD_SHARD = "add an empty shard", Resource.NEW_SHARDS, Resource.DATASET
    REMOVE_SHARD = "remove an empty shard", Resource.DATASET
    MOVE_SLOTS = "move one batch of slots", Resource.DATASET
    COMPACT = "release the memory of moved keys, which a snapshot would pin", Resource.DATASET
    SAVE = "save a snapshot", Resource.DATASET
    SAVE_FLUSHED = "save the empty dataset after FLUSHALL", Resource.DATASET
    REWRITE = "rewrite the AOF", Resource.DATASET
    BACK_UP = "back up the AOF", Resource.DATASET
    RELOAD = "DEBUG RELOAD or LOADAOF", Resource.DATASET
    SEND_SYNC = "send a snapshot to replicas", Resource.DATASET
    LOAD_SYNC = "load the primary's snapshot", Resource.DATASET
    CHANGE_SLOTS = "change or store the slot map, or move an open slot's keys", Resource.SLOT_MAP
    # These are only steps of the operations above.
    CHECK_AOF = "wait for a complete AOF before an upgrade", Resource.DATASET
    SWITCH_GROUPS = "store new key groups, and switch the shard to them", Resource.DATASET
    RELOAD_SHARD = "replace a shard's process, which reloads its keys", Resource.DATASET
    PAUSE_SHARD = "pause the commands of a restarting shard", Resource.SLOT_MAP
    LINK_AOF = "link the AOF and its slot map into a backup", Resource.SLOT_MAP
    MOVE_AOF = "move the AOF to another directory", Resource.SLOT_MAP, Resource.AOF_FILES
    COMMIT_AOF = "mark new AOF files as pending or valid", Resource.AOF_FILES

    @property
    def needs(self) -> tuple[Resource, ...]:
        return tuple(part for part in self.value if isinstance(part, Resource))


class Scheduler:
    """The locks that keep conflicting maintenance operations, such as two saves, apart."""

    def __init__(self) -> None:
        self._locks = {resource: asyncio.Lock() for resource in Resource}
        self.running: set[Operation] = set()
        self.is_ending = False  # the final save has begun, so callers should start nothing else

    def in_use(self, resource: Resource) -> bool:
        return self._locks[resource].locked()

    async def wait_for(self, resource: Resource) -> None:
        """Wait until the operations that hold `resource`, or are queued for it, have finished.

        This does not reserve the resource. Another operation can take it as soon as the caller next
        yields to the event loop.
        """
        async with self._locks[resource]:
            pass

    async def begin(self, operation: Operation) -> None:
        """Wait for the resources that `operation` needs, and lock them until `end` is called.

        Any task may call `end`. If this wait is cancelled, no resource stays locked.
        """
        with contextlib.ExitStack() as acquired:
            for resource in operation.needs:
                await self._locks[resource].acquire()
                acquired.callback(self._locks[resource].release)
            acquired.pop_all()
        self.running.add(operation)

    def end(self, operation: Operation) -> None:
        """End an operation and release its resources. Raises KeyError if it is not running."""
        self.running.remove(operation)
        for resource in reversed(operation.needs):
            self._locks[resource].release()

    @contextlib.asynccontextmanager
    async def run(self, operation: Operation) -> AsyncIterator[None]:
        await self.begin(operation)
        try:
            yield
        finally:
            self.end(operation)
