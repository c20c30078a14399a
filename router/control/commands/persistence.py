"""Implements SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE."""

from __future__ import annotations

import asyncio
import contextlib

from protocol.commands import F
from protocol.errors import SYNTAX, CommandError
from router.control.admin import Call, admin_command
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.errors import SaveError
from router.control.durability.snapshots.saving import Saver
from router.control.maintenance.scheduler import Operation, Resource, Scheduler

IN_PROGRESS = b"ERR Background save already in progress"
ANOTHER_ACTIVE = (
    b"ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in "
    b"order to schedule a BGSAVE whenever possible."
)
NOT_MERGED = b"ERR The shards saved the DB, but the merged RDB file was not updated: "
REWRITE_IN_PROGRESS = b"ERR Background append only file rewriting already in progress"
BGSAVE_WAIT_SECONDS_MAX = 2.0
RESHARDING = {Operation.MOVE_SLOTS, Operation.COMPACT, Operation.ADD_SHARD, Operation.REMOVE_SHARD}
NOT_REWRITTEN = (
    b"ERR Can't execute an AOF background rewriting. Please check the server logs for more "
    b"information."
)


def _not_saved(error: SaveError) -> CommandError:
    reason = " ".join(str(error).split())
    return CommandError(b"ERR Can't save the DB: " + reason.encode(errors="replace"))


@admin_command("SAVE", arity=1, flags=F.ADMIN | F.NOSCRIPT | F.NO_ASYNC_LOADING | F.NO_MULTI)
async def save(call: Call, saver: Saver) -> None:
    """Save a snapshot, and reply when it is on disk. O(N) for N keys.

    Other clients are served meanwhile, and their changes are not in the snapshot.
    """
    if saver.in_background:
        raise CommandError(IN_PROGRESS)
    try:
        not_merged = await saver.save()
    except SaveError as error:
        raise _not_saved(error) from None
    if not_merged:
        raise CommandError(NOT_MERGED + " ".join(not_merged.split()).encode(errors="replace"))
    call.reply.ok()


async def _resharding_pauses(scheduler: Scheduler) -> bool:
    """If a step of a resize or slot move has locked the dataset, return whether it ends soon."""
    if scheduler.running & RESHARDING:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(BGSAVE_WAIT_SECONDS_MAX):
                await scheduler.wait_for(Resource.DATASET)
                return True
    return False


@admin_command("BGSAVE", arity=-1, flags=F.ADMIN | F.NOSCRIPT | F.NO_ASYNC_LOADING)
async def save_in_background(
    call: Call, scheduler: Scheduler, saver: Saver, rewriter: Rewriter
) -> None:
    """Start saving a snapshot in the background. O(1)

    Inside EXEC, the save is scheduled instead. During an AOF rewrite, plain BGSAVE fails, and
    BGSAVE SCHEDULE schedules the save. During a slot migration, the reply waits for the current
    batch. If that takes long, the save is scheduled, but INFO already shows it as in progress.
    """
    if [word.upper() for word in call.args[1:]] not in ([], [b"SCHEDULE"]):
        raise CommandError(SYNTAX)
    if saver.in_background:
        if not saver.requesters.join(call.node):
            raise CommandError(IN_PROGRESS)
        if not call.in_exec and await saver.covers(call.caller["node"]):
            call.reply.status(b"Background saving started")
        else:
            saver.scheduled = True
            call.reply.status(b"Background saving scheduled")
        return
    if rewriter.in_background and not call.in_exec and len(call.args) == 1:
        raise CommandError(ANOTHER_ACTIVE)
    if scheduler.in_use(Resource.DATASET) or call.in_exec:
        is_plain = not (call.in_exec or rewriter.in_background)
        if not (is_plain and await _resharding_pauses(scheduler)):
            saver.scheduled = True
            saver.is_promised = is_plain or saver.is_promised
            call.reply.status(b"Background saving scheduled")
            return
    saver.requesters.start(call.node)
    try:
        await saver.save_in_background()
    except SaveError as error:
        raise _not_saved(error) from None
    call.reply.status(b"Background saving started")


@admin_command("BGREWRITEAOF", arity=1, flags=F.ADMIN | F.NOSCRIPT | F.NO_ASYNC_LOADING)
async def rewrite(call: Call, scheduler: Scheduler, rewriter: Rewriter) -> None:
    """Start an AOF rewrite in the background. O(1)

    Inside EXEC, or during a save or a slot migration, the rewrite is scheduled instead.
    """
    if rewriter.in_background:
        if not rewriter.requesters.join(call.node):
            raise CommandError(REWRITE_IN_PROGRESS)
        call.reply.status(b"Background append only file rewriting started")
        return
    if scheduler.in_use(Resource.DATASET) or call.in_exec:
        rewriter.scheduled = True
        rewriter.failures = 0
        call.reply.status(b"Background append only file rewriting scheduled")
        return
    rewriter.requesters.start(call.node)
    try:
        await rewriter.start()
    except SaveError:
        raise CommandError(NOT_REWRITTEN) from None
    call.reply.status(b"Background append only file rewriting started")


@admin_command(
    "LASTSAVE",
    arity=1,
    flags=F.LOADING | F.STALE | F.FAST,
    acl=("admin", "dangerous"),
    tips=("nondeterministic_output",),
)
async def last_save(call: Call, saver: Saver) -> None:
    """Return the Unix time of the last save, or of the server's start. O(1)"""
    call.reply.integer(int(saver.last_save))
