"""OBJECT HOTKEYS and MEMORY BIGKEYS, estimated by sampling (shards/inspect/survey).

OBJECT FREQ and MEMORY USAGE give the same information for one key. On a shard's port, these
commands cover only that shard's keys.
"""

from __future__ import annotations

from typing import Any, Final

from actors.ipc.messages import Caller
from protocol.commands import F
from protocol.errors import SYNTAX, CommandError
from protocol.numbers import parse_int64
from router.control.admin import Call, admin_command
from router.control.commands.replies import write_value
from router.control.stats.stats import SurveyFigures, ranked
from router.control.supervisor.fanout import Fanout

COUNT: Final = 10
COUNT_MAX: Final = 20
"""Each shard tracks this many keys, so the merged ranking is valid only up to this length."""
ABOUT_KEYS: Final[dict[str, Any]] = {
    "flags": F.ADMIN,  # these commands reveal key names regardless of ACL key patterns
    "tips": ("nondeterministic_output",),
}
MEASURES: Final = {b"MEMORY": "largest", b"LENGTH": "longest"}


def options(args: list[bytes], *names: bytes) -> dict[bytes, bytes]:
    """Parse a subcommand's name-value options into a dict, keyed by upper-case name.

    Raises CommandError if an option is repeated, has no value, or is not in `names`.
    """
    found = {name.upper(): value for name, value in zip(args[2::2], args[3::2], strict=False)}
    if len(args) % 2 or len(found) * 2 != len(args) - 2 or not found.keys() <= {*names}:
        raise CommandError(SYNTAX)
    return found


def count_of(given: dict[bytes, bytes]) -> int:
    """Parse the COUNT option. Raises CommandError."""
    count = parse_int64(given.get(b"COUNT", b"%d" % COUNT))
    if count is None or not 0 < count <= COUNT_MAX:
        raise CommandError(b"ERR COUNT must be between 1 and %d" % COUNT_MAX)
    return count


async def surveys(fanout: Fanout, caller: Caller) -> dict[int, SurveyFigures]:
    """Return each shard's sampled key statistics, by shard index.

    If `caller` is on a shard's own port, include only that shard.
    """
    answers = await fanout.ask_shards({"op": "survey", "slots": False})
    node = caller.get("node")
    return {
        shard: answer
        for shard, answer in enumerate(answers)
        if answer is not None and node in (None, shard)
    }


@admin_command("OBJECT|HOTKEYS", arity=-2, **ABOUT_KEYS)
async def hotkeys(call: Call, fanout: Fanout) -> None:
    """Show the keys with the most operations per second. COUNT limits how many. O(shards)"""
    count = count_of(options(call.args, b"COUNT"))
    known = await surveys(fanout, call.caller)
    seconds = int(min((one["seconds"] for one in known.values()), default=0))
    keys = [
        {"key": key, "db": database, "shard": shard, "ops.per-sec": round(rate, 1)}
        for rate, database, key, shard in ranked(known.items(), "busiest")[:count]
    ]
    write_value(call.reply, {"sampled.seconds": seconds, "keys": keys})


@admin_command("MEMORY|BIGKEYS", arity=-2, **ABOUT_KEYS)
async def bigkeys(call: Call, fanout: Fanout) -> None:
    """Show the keys that take the most memory, or have the most elements. O(shards)

    The options are [BY MEMORY | LENGTH] [COUNT n]. Strings count as having no elements.
    """
    given = options(call.args, b"COUNT", b"BY")
    count, by = count_of(given), given.get(b"BY", b"MEMORY").upper()
    if by not in MEASURES:
        raise CommandError(SYNTAX)
    known = await surveys(fanout, call.caller)
    entries = ranked(known.items(), MEASURES[by])
    checked = float(min((one["looked_at"] for one in known.values()), default=0))
    keys = []
    for first, second, kind, database, key, shard in entries[:count]:
        size, length = (first, second) if by == b"MEMORY" else (second, first)
        place = {"key": key, "db": database, "shard": shard}
        keys.append({**place, "type": kind, "bytes": size, "length": length})
    write_value(call.reply, {"checked.percentage": checked, "keys": keys})
