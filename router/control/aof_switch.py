"""Applies CONFIG SET to the AOF and the data directory: `appendonly`, `dir` and `appendfsync`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from actors.system.disk_queue import DATA_DISK
from persistence.files.ownership import DirectoryInUse
from router.config import Config, set_failed
from router.config.change import Change
from router.config.kinds import Directory, ValueRefused
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.errors import SaveError
from router.control.maintenance.scheduler import Resource, Scheduler
from router.control.supervisor.fanout import Fanout
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.retry import MoveError

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues


@dataclass(eq=False, repr=False)
class AofSwitch:
    """The AOF's steps in a CONFIG SET, in the order in which they run."""

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _fanout: Fanout
    _rewriter: Rewriter
    _keep_slot_map: Callable[[], Awaitable[None]]
    _moves_files: bool = False
    _turns_on: bool = False

    async def wait(self, change: Change) -> None:
        """Wait until nothing else needs the AOF's files as they are. Raises SetError."""
        values, settlement = change.values, self._supervisor.settlement
        self._moves_files = "appendonly" in values or "dir" in values
        disables = not values.get("appendonly", True)
        if disables:
            await settlement.await_outcomes()
        if self._moves_files:
            await self._scheduler.wait_for(Resource.AOF_FILES)
        if disables and settlement.needs_logs():
            raise set_failed(
                "appendonly",
                "Crash recovery still needs the AOF. Retry once all processes are up.",
            )

    def require_directory(self, change: Change) -> None:
        """Raise SetError if the new `dir` has become unusable during the wait."""
        if "dir" in change.values:
            try:
                Directory().parse([change.values["dir"]], "")
            except ValueRefused as error:
                raise set_failed("dir", str(error)) from None

    def stage(self, change: Change) -> None:
        """Lock the directory that the new values will use. Raises SetError."""
        try:
            self._rewriter.place.claim_for(change.values)
        except DirectoryInUse as error:
            self.release_unused()
            name = next(one for one in ("dir", "appendonly", "save") if one in change.values)
            raise set_failed(name, str(error)) from None

    def commit(self, change: Change) -> None:
        """Turn the AOF on or off, or keep it where it is. The old values must still be stored."""
        values, was_on = change.values, self._config["appendonly"]
        is_on = values.get("appendonly", was_on)
        self._turns_on = is_on and not was_on
        if is_on != was_on:
            self._rewriter.switched(is_on)
        elif is_on and "dir" in values:
            self._rewriter.place.stay(Path(values["dir"]))

    def release_unused(self) -> None:
        """Keep only the directory locks that the stored values need, be they the old or the new."""
        if self._moves_files:
            self._rewriter.place.hold()

    async def sync(self, change: Change) -> None:
        """Fsync all AOFs, so that no later write depends on an unsynced write of another shard."""
        if change.values.get("appendfsync") == "always" and self._config["appendonly"]:
            supervisor = self._supervisor
            await supervisor.ask(supervisor.shards, {"op": "sync-all-logs"}, patient=False)

    async def drain(self, change: Change) -> None:
        """Wait for the file operations that the earlier steps have queued."""
        if self._moves_files:
            await DATA_DISK.drain()

    async def begin(self, change: Change) -> None:
        """Create an AOF that was turned on. On failure, turn it off again and raise SetError.

        Inside an EXEC, the initial AOF rewrite is only scheduled, and starts later.
        """
        if not self._turns_on:
            return
        try:
            await self._keep_slot_map()
            await self._rewriter.begin_log(change.in_exec)
        except MoveError, SaveError:
            off: ConfigValues = {"appendonly": False}
            self._rewriter.switched(False)
            self._config.commit(off)
            await self._fanout.broadcast({"op": "config", "changes": off})
            raise set_failed("appendonly", "Unable to turn on AOF. Check server logs.") from None
