"""Applies CONFIG SET shards, which either sets a count or turns `shards auto` on."""

from __future__ import annotations

from dataclasses import dataclass

from router.config import Config, set_failed
from router.config.change import Change
from router.config.sizing import asks_for_auto, record_shard_count
from router.control.shape.reshaper import Reshaper
from router.control.supervisor.fanout import Fanout
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.resizing.resizer import ResizeError, Resizer


@dataclass(eq=False, repr=False)
class ShardCount:
    """The steps of `shards` in a CONFIG SET, in the order in which they run."""

    _config: Config
    _supervisor: Supervisor
    _fanout: Fanout
    _resizer: Resizer
    _reshaper: Reshaper
    _before: int = 0
    _turns_auto: bool = False

    def check(self, change: Change) -> None:
        self._resizer.check(change.values, change.in_exec)

    def stage(self, change: Change) -> None:
        """Replace "auto" by the present count."""
        self._before, self._turns_auto = self._config["shards"], asks_for_auto(change.values)
        if self._turns_auto:
            change.values["shards"] = self._before

    async def set_mode(self, change: Change) -> None:
        if "shards" in change.values:
            await self._reshaper.configured(auto=self._turns_auto)

    async def resize(self, change: Change) -> None:
        """Start the resize. On failure, store the actual count again and raise SetError."""
        if (count := change.values.get("shards", self._before)) == self._before:
            return
        try:
            await self._resizer.resize(count)
        except ResizeError as error:
            present = len(self._supervisor.shards)
            record_shard_count(self._config, present)
            await self._fanout.broadcast({"op": "config", "changes": {"shards": present}})
            raise set_failed("shards", str(error)) from None
