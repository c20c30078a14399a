"""Changes the number of shards when the `shards auto` policy asks for it.

A resize may be interrupted, for example by a crash, a failover or a full disk. Every slot still has
exactly one owner then. The target count is stored on disk before the resize starts, so
`Reshaper.run` can finish it later.

An operator who sets the count or moves slots by hand turns `shards auto` off.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from actors.ipc.messages import SetConfig
from actors.system.container import processors
from actors.system.descriptors import allow_clients
from actors.system.ticks import next_tick
from persistence.files.mode_file import Mode, ModeRecord
from router.common.log import logger
from router.config import Config
from router.config.sizing import AUTO, default_shards, has_explicit_shards
from router.control.lifecycle.libraries import warn_of_library_state, why_libraries_need_one_shard
from router.control.maintenance.scheduler import Operation, Resource, Scheduler
from router.control.shape.mode import ShardMode
from router.control.shape.obstacles import Obstacles
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.resizing.resizer import ResizeError, Resizer
from router.control.topology.slot_migration.mover import SlotMover
from router.shape.busy_slots import Busy
from router.shape.policy import MERGE_OUTLOOK, split_outlook
from router.shape.trial import History

CHECK_SECONDS: Final = 1.0
WATCH_SECONDS: Final = 0.05
"""Interval between checks for a reason to stop a running resize."""
RETRY_SECONDS: Final = 2.0
RETRY_SECONDS_MAX: Final = 300.0
ATTEMPTS_MAX: Final = 3
"""An unfinished resize is abandoned after this many setbacks in a row."""
FORCED_SECONDS: Final = 60.0
"""How long `shards auto` keeps a shard count that DEBUG RESHAPE has set."""
FORCED: Final = "forced by DEBUG RESHAPE"
TURN_ON: Final = "CONFIG SET shards auto lets the server choose"
DECISIONS: Final = ("splits", "merges", "regroupings", "postponed", "failed", "corrections")


@dataclass(eq=False, repr=False)
class Reshaper:
    """Provides the server's state to the `shards auto` policy, and carries out its resizes."""

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _moves: SlotMover
    _resizer: Resizer
    _mode: ShardMode
    _obstacles: Obstacles

    def __post_init__(self) -> None:
        self._is_resizing = False
        self._setback = ""  # why the last resize did not start or finish
        self._retry_at = self._forced_until = 0.0
        self._retry_seconds = RETRY_SECONDS
        self._reason = self._outlook = ""
        self._attempts = 0  # at the current target
        self._failure = ""  # why the last resize was abandoned, until another one succeeds
        self._blocked_merge_at = -math.inf  # when a merge last failed or had to wait
        self.shards_max = default_shards()  # the most shards that this machine should run
        self.is_short_of_memory = self.shards_max < default_shards(cpus=processors())
        self.decisions: Counter[str] = Counter()  # by the names in DECISIONS
        self.ticks = 0  # the number of times that the policy has run
        self.changed_at = time.monotonic()  # when the server started or the last resize ended

    # For the policy

    @property
    def active(self) -> bool:
        """Whether `shards auto` is on."""
        return self._mode.current is Mode.AUTO

    @property
    def shards(self) -> int:
        return len(self._supervisor.shards)

    @property
    def busy(self) -> Busy:
        """The slots around which the others are placed."""
        return self._resizer.placement.busy

    @property
    def history(self) -> str:
        """The text that the policy last passed to `remember`, even before a restart."""
        return self._mode.record.history if self._mode.record else ""

    @property
    def hold_seconds(self) -> int:
        """How long the last merge or failed trial still delays the next split."""
        return math.ceil(History.parse(self.history).wait_seconds(time.time()))

    async def remember(self, history: str) -> None:
        if self._mode.record is not None and history != self.history:
            await self._mode.change(replace(self._mode.record, history=history))

    def obstacle(self, *, is_following: bool = False) -> str | None:
        """Return why `shards auto` may not resize now, or None if it may. Does no I/O.

        A replica may resize only to match its primary's shard count. Set `is_following` for such a
        resize.
        """
        if self.active and self._obstacles.replication.primary is not None and not is_following:
            return "a replica takes its primary's shape"
        if self.active and time.monotonic() < self._forced_until:
            return "DEBUG RESHAPE has set the count"
        if hindrance := self.hindrance():
            return hindrance
        if self.target or time.monotonic() < self._retry_at:
            return self._setback or "the last resize has yet to finish"
        return None

    @property
    def is_saving(self) -> bool:
        """Whether the obstacle is a running save or AOF rewrite."""
        saves = self._scheduler.running & {Operation.SAVE, Operation.REWRITE}
        return any(self.obstacle() == one.status for one in saves)

    async def wait_for_save(self) -> None:
        if self.is_saving:
            await self._scheduler.wait_for(Resource.DATASET)

    def explain(self, reason: str, outlook: str) -> None:
        """Set the status texts that INFO shows for `shards auto`.

        `reason` says why the server has this shard count, and `outlook` says what would change it.
        An empty string restores the default text.
        """
        self._reason, self._outlook = reason, outlook

    async def resize(self, count: int, reason: str, busy: Busy = ()) -> bool:
        """Resize to `count` shards around the `busy` slots, and return True once all have moved.

        `reason` is shown in the log and INFO. Return False if the resize could not start or finish;
        `obstacle()` then says why. Unless the resize is forced, check `obstacle()` first too,
        because this method skips some of its checks, such as the delay between retries.
        """
        if self._is_resizing:
            return False
        problem = self.hindrance()
        self._is_resizing = True
        try:
            if problem := problem or await self._refusal(count, busy):
                await self._postpone("postponed", count, problem)
            elif problem := await self._resize(count, reason):
                await self._postpone("failed", count, problem)
        finally:
            self._is_resizing = False
        return not problem

    def hindrance(self) -> str | None:
        """Return why even a forced resize (DEBUG RESHAPE) cannot start now, or None if it can.

        The same conditions block the resizes of `shards auto`, which must also pass the additional
        checks in `obstacle`.
        """
        if not self.active:
            return "shards auto is off"
        if self._is_resizing:
            return "a resize is in progress"
        return self._obstacles.emergency() or self._obstacles.activity()

    # Resizing

    @property
    def target(self) -> int:
        """The shard count of an unfinished resize, or 0."""
        return self._mode.record.target if self._mode.record else 0

    async def _refusal(self, count: int, busy: Busy) -> str | None:
        is_split = self.shards == 1 < count
        if is_split and (reason := await why_libraries_need_one_shard(self._supervisor)):
            return reason
        try:
            await self._resizer.admit(count)
        except ResizeError as error:
            return str(error)
        await self._resizer.favor(count, busy)
        return self._obstacles.emergency()  # measuring takes a while

    async def _resize(self, count: int, reason: str) -> str:
        """Resize to `count` shards. Return what kept the resize from finishing, or ""."""
        before, began, resizer = self.shards, time.monotonic(), self._resizer
        async with self._scheduler.run(Operation.CONFIGURE):
            if not self.active:
                return "shards auto was turned off"
            verb = "merging" if count < before else "splitting"
            if count == before:
                logger.info("shards auto: spreading the slots over %s: %s", _shards(count), reason)
            else:
                logger.info("shards auto: %s %s into %d: %s", verb, _shards(before), count, reason)
            if count != self.target and count != before:
                self.decisions["merges" if count < before else "splits"] += 1
            self._reason = self._outlook = ""
            await self._set_mode(ModeRecord(Mode.AUTO, count, reason))
            try:
                await self._announce(count)
                await resizer.resize(count, is_automatic=True)
            except ResizeError as error:
                await self._announce(self.shards)
                return str(error)
        problem = ""
        while not await resizer.wait(WATCH_SECONDS):
            if self.target != count:
                return "an operator took over"
            if problem := self._obstacles.emergency() or "":
                await resizer.stop()
        self.changed_at = time.monotonic()
        if failure := resizer.error:
            await self._announce(self.shards)
            return problem or failure
        if self.target == count:
            await self._set_mode(ModeRecord(Mode.AUTO, 0, reason))
        self._setback, self._retry_at, self._retry_seconds = "", 0.0, RETRY_SECONDS
        self._attempts, self._failure, self._blocked_merge_at = 0, "", -math.inf
        logger.info(
            "shards auto: now %s, after %.1f seconds; longest pause %.1f ms",
            *(_shards(self.shards), self.changed_at - began, resizer.longest_pause * 1000),
        )
        return ""

    async def _announce(self, count: int) -> None:
        """Tell all processes the new shard count, so that each can raise its open file limit."""
        allow_clients(self._config["maxclients"], {**self._config.values, "shards": count})
        message: SetConfig = {"op": "config", "changes": {"shards": count}}
        await self._supervisor.ask(self._supervisor.everyone, message, patient=False)

    async def _set_mode(self, record: ModeRecord) -> None:
        await self._mode.change(replace(record, history=self.history))

    async def _postpone(self, decision: str, count: int, problem: str) -> None:
        if not self.active:
            return
        self.decisions[decision] += 1
        if problem != self._setback:
            logger.info("shards auto: the change to %s has to wait: %s", _shards(count), problem)
        self._setback = problem
        self._retry_at = time.monotonic() + self._retry_seconds
        self._retry_seconds = min(2 * self._retry_seconds, RETRY_SECONDS_MAX)
        if count < self.shards:
            self._blocked_merge_at = time.monotonic()
        if self.target and not self._obstacles.emergency():
            self._attempts += 1
            if self._attempts >= ATTEMPTS_MAX:
                await self._abandon(count, problem)

    async def _abandon(self, count: int, problem: str) -> None:
        """Give up an unfinished resize, so that the policy can decide again. No slot moves back."""
        self._attempts = 0
        failure = f"the change to {_shards(count)} was abandoned: {problem}"
        logger.warning("shards auto: %s", failure)
        await self._set_mode(ModeRecord(Mode.AUTO, 0, failure))
        self._failure = failure  # only now, or INFO would show it beside a running resize

    async def force(self, count: int) -> None:
        """Resize to `count` shards, for DEBUG RESHAPE. Raises ResizeError."""
        if hindrance := self.hindrance():
            raise ResizeError(hindrance)
        until, self._forced_until = self._forced_until, math.inf
        try:
            if not await self.resize(count, FORCED):
                raise ResizeError(self._setback or "shards auto was turned off")
            until = time.monotonic() + FORCED_SECONDS
        finally:
            self._forced_until = until

    async def run(self) -> None:
        """Check every CHECK_SECONDS for an unfinished automatic resize, and resume it.

        This runs until it is cancelled.
        """
        logger.info("%s (%s): %s. %s", _shards(self.shards), self._mode.current, *self.texts())
        await self._resizer.placement.restore(self.shards)
        was_replica = False
        while True:
            await next_tick(CHECK_SECONDS)
            if was_replica != (self._obstacles.replication.primary is not None):
                was_replica = not was_replica
                self.explain("", "")
                self._forced_until = 0.0
            record = self._mode.record
            is_due = record and record.target and time.monotonic() >= self._retry_at
            if record and is_due and not self.hindrance():
                await self.resize(record.target, record.reason)

    # Operator commands

    async def configured(self, *, auto: bool) -> None:
        """Turn automatic resizing on or off after CONFIG SET shards.

        `auto` is True if the new value is "auto", and False if it is a fixed shard count.
        """
        if auto:
            self._config.derived["shards"] = AUTO  # type: ignore[typeddict-item]
            self._forced_until = self._retry_at = 0.0
            if self.hold_seconds:
                self.explain("", "")
                await self.remember("")
        if auto and not self.active:
            logger.info("shards auto is on")
            self.explain("", "")
            await self._set_mode(ModeRecord(Mode.AUTO))
        elif not auto and self._mode.record is not None:
            if self.active:
                logger.info("shards auto is off, because a count was set. %s again", TURN_ON)
            await self._set_mode(ModeRecord(Mode.FIXED))

    @property
    def shards_on_demand(self) -> int:
        """The number of shards that an operator may move slots to, running or not.

        Moving slots to a shard that is not running starts it. If the shard count is fixed, only the
        running shards count.
        """
        is_fixed = self._mode.current is Mode.FIXED
        return self.shards if is_fixed else max(self.shards, self.shards_max, processors())

    async def before_placing(self, slots: Sequence[int], shard: int, *, in_exec: bool) -> None:
        """Prepare for an operator's move of `slots` to `shard`. Raises ResizeError, MoveError.

        Turn `shards auto` off, stop any automatic resize, and start any missing shards up to
        `shard`. The last two are impossible inside a transaction (`in_exec`), and raise ResizeError
        there.
        """
        if not in_exec:  # a transaction must not wait for the disk
            await self._resizer.placement.change(self.shards, ())
        if self._mode.current is Mode.FIXED or not 0 <= shard < self.shards_on_demand:
            return
        self._moves.require_movable(slots)
        if in_exec and (shard >= self.shards or self._is_resizing):
            raise ResizeError("the shard count can't be changed inside a transaction")
        if self.active:
            logger.warning(
                "shards auto is off, because slots were placed by hand. %s again", TURN_ON
            )
            overrides = self._config.requested("shards") == AUTO
            if overrides:
                self._config.commit({"shards": self.shards})
            await self._set_mode(ModeRecord(Mode.MANUAL, overrides=overrides))
        if self._is_resizing or shard >= self.shards:
            async with self._scheduler.run(Operation.CONFIGURE):
                await self._resizer.stop()
                if shard >= self.shards:
                    await warn_of_library_state(self._supervisor, shard + 1)
                    await self._announce(shard + 1)
                    await self._resizer.start_shards(shard + 1)

    # Status

    @property
    def phase(self) -> object:
        """An opaque value that changes when `shards auto` is toggled, or a resize starts or ends.

        It is used to invalidate cached INFO text.
        """
        return self._mode.record, self._is_resizing

    def texts(self) -> tuple[str, str]:
        """Return two texts: why the server has this shard count, and what would change it."""
        record, config = self._mode.record, self._config
        if config["cluster-enabled"]:
            return "cluster mode has a fixed count", "CONFIG SET shards changes it"
        if record is None and not has_explicit_shards(config):
            return "the data directory has this count", TURN_ON
        if record is None or record.mode is Mode.FIXED:
            return "the count is configured", TURN_ON
        if record.mode is Mode.MANUAL:
            return "slots were placed by hand", TURN_ON
        first = (
            "a new server starts with one shard" if self.shards == 1 else "the data has this count"
        )
        reason = self._reason or record.reason or first
        if record.target:
            obstacle = self.obstacle(is_following=True)
            waits = "" if self._is_resizing else f", once possible ({obstacle})"
            if record.target == self.shards:
                return reason, f"It is spreading the slots over them{waits}"
            return reason, f"It is changing to {_shards(record.target)}{waits}"
        if self._outlook:
            return reason, self._outlook
        if self._obstacles.replication.primary is not None:
            return reason, "A replica takes the shape of a shardis primary, or keeps its own"
        if self.shards > 1:
            return reason, MERGE_OUTLOOK
        return reason, split_outlook(self.shards_max, self.is_short_of_memory)

    def figures(self) -> dict[str, Any]:
        """Return the fields of INFO shards and SHARDIS SHARDS."""
        reason, outlook = self.texts()
        obstacle = (self.obstacle() or "") if self.active else ""
        is_replica = self._obstacles.replication.primary is not None
        if obstacle and not (self._is_resizing or self.target or is_replica):
            outlook = f"{outlook.rstrip('.')}. Changes are on hold: {obstacle}"
        is_stuck = time.monotonic() < self._blocked_merge_at + 2 * RETRY_SECONDS_MAX
        return {
            "mode": str(self._mode.current),
            "max": self.shards_max,
            "on_demand": self.shards_on_demand,
            "target": self.target or self._resizer.wanted,
            "resizing": int(self._is_resizing or bool(self.target)),
            "reason": reason,
            "outlook": outlook,
            "stuck": int(self.active and is_stuck),
            "failure": self._failure if self.active else "",
            "hold_seconds": self.hold_seconds if self.active else 0,
            "ticks": self.ticks,
            "busy_slots": sum(len(unit.slots) for unit in self.busy),
            "busy_age_seconds": self._resizer.placement.age_seconds,
            "obstacle": obstacle,
            **{name: self.decisions[name] for name in DECISIONS},
        }


def _shards(count: int) -> str:
    return f"{count} shard{'s' * (count != 1)}"
