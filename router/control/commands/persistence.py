"""SAVE, BGSAVE and LASTSAVE: what a client asks of the files on disk."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from protocol.commands import F, Place, command
from protocol.errors import SYNTAX, CommandError
from protocol.slots import SLOTS
from router.config import SetError
from router.control.durability.errors import SaveError

if TYPE_CHECKING:
    from protocol.reply import Reply
    from router.control.admin import Admin, Caller

SERVER: dict[str, Any] = {"group": "server", "place": Place.ADMIN}
IN_PROGRESS = b"ERR Background save already in progress"
FAILED = b"ERR"
ANOTHER_ACTIVE = (
    b"ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in "
    b"order to schedule a BGSAVE whenever possible."
)
REWRITE_IN_PROGRESS = b"ERR Background append only file rewriting already in progress"
NOT_REWRITTEN = (
    b"ERR Can't execute an AOF background rewriting. Please check the server logs for more "
    b"information."
)


@command(
    "SAVE",
    arity=1,
    flags=F.ADMIN | F.NOSCRIPT | F.NO_ASYNC_LOADING | F.NO_MULTI,
    **SERVER,
)
async def save(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Save all data, and answer when they are on disk. O(N) for N keys.

    Other clients are served meanwhile, and what they change is not in the file.
    """
    if admin.saver.in_background:
        raise CommandError(IN_PROGRESS)
    try:
        await admin.saver.save()
    except SaveError:
        raise CommandError(FAILED) from None
    reply.ok()


async def move_slots(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """What shardctl asks of the slots that change their shard (router/control/topology/moves).

    MOVE shard ranges [RATE bytes] [KEYS count]
                        begin: its number; ranges as 0-5460,7000. No more is copied in a second,
                        and about so many keys at once
    MOVES               all of them, as JSON
    MOVES KEYS          how many keys each slot has, as JSON
    SHARDS              how many shards there are, and will be (router/control/topology/growth), as
                        JSON
    SHARDS REMOVE number        have one shard less
    STAY number         leave what has not moved where it is: 1, or 0 if there is nothing of it
    """
    from router.control.topology.growth import GrowthError
    from router.control.topology.retry import MoveError

    try:
        match args[1].upper(), *args[2:]:
            case b"MOVE", shard, ranges, *options:
                job = admin.moves.begin(slots_named(ranges), int(shard), **pace_named(options))
                reply.integer(job.id)
            case (b"MOVES",):
                reply.bulk(json.dumps([job.figures() for job in admin.moves.jobs]).encode())
            case b"MOVES", _:
                reply.bulk(json.dumps(await admin.moves.keys()).encode())
            case (b"SHARDS",):
                reply.bulk(json.dumps(admin.growth.figures()).encode())
            case b"SHARDS", action, number if action.upper() == b"REMOVE":
                await admin.remove_shard(int(number), bool(caller.get("exec")))
                reply.ok()
            case b"STAY", number:
                reply.integer(admin.moves.cancel(int(number)))
            case _:
                raise CommandError(SYNTAX)
    except ValueError:
        raise CommandError(SYNTAX) from None
    except SetError as error:
        raise CommandError(str(error).encode()) from None
    except (GrowthError, MoveError) as error:
        raise CommandError(b"ERR %b" % str(error).encode()) from None


def pace_named(options: Sequence[bytes]) -> dict[str, int]:
    """How slowly slots are to move: RATE bytes a second, KEYS at once. Raises ValueError."""
    names = {b"RATE": "bytes_per_second", b"KEYS": "keys_at_once"}
    found: dict[str, int] = {}
    for name, number in zip(options[::2], options[1::2], strict=True):
        if name.upper() not in names or int(number) < 1:
            raise ValueError
        found[names[name.upper()]] = int(number)
    return found


def slots_named(text: bytes) -> list[int]:
    """The slots in ranges like 0-5460,7000. Raises ValueError."""
    found: list[int] = []
    for part in text.split(b","):
        first, _, last = part.partition(b"-")
        found += range(min(int(first), SLOTS), min(int(last or first), SLOTS) + 1)
    return found


@command("BGSAVE", arity=-1, flags=F.ADMIN | F.NOSCRIPT | F.NO_ASYNC_LOADING, **SERVER)
async def save_in_background(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Begin to save all data as they are now. O(1)

    Within EXEC, and while slots move, it is scheduled; while the append-only files are rewritten,
    only BGSAVE SCHEDULE is. BGSAVE BACKUP, for shardctl, gives a directory that has the append-only
    files up to now. For MOVE, MOVES, SHARDS and STAY, its too, see `move_slots`.
    """
    if len(args) > 1 and args[1].upper() in (b"MOVE", b"MOVES", b"SHARDS", b"STAY"):
        await move_slots(admin, caller, args, reply)
        return
    if len(args) == 2 and args[1].upper() == b"BACKUP":
        try:
            reply.bulk(os.fsencode(await admin.rewriter.back_up()))
        except SaveError as error:
            raise CommandError(b"ERR No backup: %b" % str(error).encode()) from None
        return
    if len(args) > 1 and (len(args) > 2 or args[1].upper() != b"SCHEDULE"):
        raise CommandError(SYNTAX)
    saver = admin.saver
    if saver.in_background:
        raise CommandError(IN_PROGRESS)
    in_exec = bool(caller.get("exec"))
    if admin.rewriter.in_background and not in_exec and len(args) == 1:
        raise CommandError(ANOTHER_ACTIVE)
    if saver.is_busy or in_exec:
        saver.scheduled = True
        reply.status(b"Background saving scheduled")
        return
    try:
        await saver.save_in_background()
    except SaveError:
        raise CommandError(FAILED) from None
    reply.status(b"Background saving started")


@command("BGREWRITEAOF", arity=1, flags=F.ADMIN | F.NOSCRIPT | F.NO_ASYNC_LOADING, **SERVER)
async def rewrite(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Begin to write the append-only files anew, as short as they can be. O(1)

    Within EXEC, and while something else is saved, it is scheduled.
    """
    rewriter = admin.rewriter
    if rewriter.in_background:
        raise CommandError(REWRITE_IN_PROGRESS)
    if admin.saver.is_busy or caller.get("exec"):
        rewriter.scheduled = True
        rewriter.failures = 0
        reply.status(b"Background append only file rewriting scheduled")
        return
    try:
        await rewriter.start()
    except SaveError:
        raise CommandError(NOT_REWRITTEN) from None
    reply.status(b"Background append only file rewriting started")


@command(
    "LASTSAVE",
    arity=1,
    flags=F.LOADING | F.STALE | F.FAST,
    acl=("admin", "dangerous"),
    tips=("nondeterministic_output",),
    **SERVER,
)
async def last_save(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Give the Unix time of the last save, or of the start. O(1)"""
    reply.integer(int(admin.saver.last_save))
