"""Plans a change of the shard count by a restart in place, for when slots have no room to move.

The restart is a live upgrade (upgrade_old.py) that passes on the new count. The new shards load
their keys after the old ones have exited, so the data is in memory only once.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from actors.system import footprint
from protocol.settings.eviction import eviction_policy
from router.config import Config
from router.config.auto_memory import is_automatic
from router.control.topology.slot_migration.needs import TOLERANCE

START_SECONDS: Final = 1
BYTES_PER_SECOND: Final = 150 << 20
KEYS_PER_SECOND: Final = 1_000_000
"""Typical rates for saving and then loading. The AOF is loaded once more, to divide it."""
FILL_MAX: Final = 0.9
"""The share of a lowered maxmemory that unevictable data may take, so that writes go on."""


@dataclass(frozen=True, slots=True)
class Resources:
    """What the server holds and what it may use, in bytes except for `keys`."""

    keys: int
    used: int
    growth: int  # of the search indexes and databases, with the new count
    memory: int
    free_disk: int
    saved: int = 0  # by compress-strings, in memory but not in files


@dataclass(slots=True)
class RestartPlan:
    """SHARDIS UPGRADE ... DRYRUN returns these fields."""

    pause_seconds: int
    refusal: str = ""
    steps: list[str] = field(default_factory=list)  # what to do instead


def plan_restart(
    config: Config, count: int, resources: Resources, obstacle: str, unsaved: Sequence[str] = ()
) -> RestartPlan:
    """Plan a restart with `count` shards. `obstacle` says why it cannot be in place, or is "".

    `unsaved` names the settings that only a restart in place would keep.
    """
    plain = resources.used + resources.saved
    seconds = plain / BYTES_PER_SECOND + resources.keys / KEYS_PER_SECOND
    plan = RestartPlan(math.ceil(START_SECONDS + seconds * (2 if config["appendonly"] else 1)))
    settings = f"'shards {count}'"
    advised = footprint.advised_for(resources.memory, {**config.values, "shards": count})
    if count > config["shards"] and (steps := _make_room(config, resources, advised)):
        plan.refusal = f"{count} shards leave room for {advised >> 20} MB of data"
        plan.steps += steps
        if advised > resources.growth and not is_automatic(config):
            settings += f" and 'maxmemory {advised >> 20}mb'"
    disk = footprint.snapshot_disk_bytes(plain)
    if config["appendonly"]:
        disk = footprint.aof_disk_bytes(plain, plain, count)
    if (missing := disk - resources.free_disk) > 0:
        plan.refusal = plan.refusal or "not enough disk space"
        plan.steps.append(f"Free {math.ceil(missing / (1 << 20))} MB in {config['dir']}.")
    if obstacle:
        plan.refusal = obstacle
        if unsaved:
            plan.steps.append(
                f"A new start would undo the runtime changes to {', '.join(unsaved)}, and could "
                "then miss the data. Put them in the server's files or on its command line."
            )
        in_file = config.file and "shards" not in config.options
        plan.steps += [
            f"Set {settings} in {config.file if in_file else 'the command line of the server'}.",
            f"Run SHUTDOWN{'' if config['appendonly'] else ' SAVE'}.",
            f"Start the server again, with the same files in {config['dir']}.",
        ]
    elif plan.steps:
        plan.steps.append("Repeat this command.")
    return plan


def _make_room(config: Config, resources: Resources, advised: int) -> list[str]:
    """Return the steps that make the data fit in `advised` bytes after the restart."""
    if advised <= resources.growth:
        return ["Raise the memory limit."]
    steps, maxmemory = [], config["maxmemory"]
    needed = (resources.used + resources.growth) / (1 + TOLERANCE)
    outgrows = resources.growth and maxmemory < min(needed, advised)
    if is_automatic(config):  # it follows the count, but only after the restart
        lowers = needed > advised and eviction_policy(config.values) != "noeviction"
    else:
        lowers = maxmemory > advised or bool(maxmemory and outgrows)
    room = advised - resources.growth
    goal = int(room * FILL_MAX)
    if lowers and resources.used > goal and not config["maxmemory-policy"].startswith("allkeys"):
        # This comes first, or the lower limit would make all writes fail.
        if eviction_policy(config.values) == "noeviction":
            what, needed = "used_memory is", 0
        elif eviction_policy(config.values).startswith("allkeys"):
            what = "mem_protected is"
        else:
            what = "the keys that cannot be evicted take"
        steps.append(
            f"Make sure that {what} at most {goal >> 20} MB, by deleting keys. If you cannot, "
            "raise the memory limit instead of the next step."
        )
    if lowers:
        then = ", and set it to 0 after the resize" * is_automatic(config)
        steps.append(f"Run 'shardctl config set maxmemory {advised >> 20}mb'{then}.")
    if needed > advised:
        steps.append(f"Delete or evict keys until used_memory is at most {room >> 20} MB.")
    return steps
