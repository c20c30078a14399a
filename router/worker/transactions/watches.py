"""Keeps WATCH working across a slot migration.

Before a slot changes owner, each watch on one of its keys is duplicated in the target shard. The
source shard reports changes up to the cutover, the target reports later ones, and EXEC asks both.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import Final

from protocol.errors import CommandError
from protocol.slots import key_slot
from router.worker.transactions.merge import first_error
from router.worker.transactions.shard_client import Caller, ShardClient
from sessions.host.clients import sessions_of

COPY: Final = -3
"""The base of the pseudo database numbers that mark extra watches in `Session.watched`.

An entry for (COPY - shard, key) means that `shard` watches the key in addition to its owner.
"""


async def watch_in_target(shards: ShardClient, slots: bytes, target: int) -> None:
    """Copy clients' WATCHes to the shard `target`, for the keys that are migrating there.

    `slots` marks the migrating slots, with one byte per slot. Those slots must be paused, with no
    commands in flight. Raises CommandError, ShardLost.
    """
    calls = []
    for session in sessions_of(shards.dispatcher):
        if not session.watched:
            continue
        moving: defaultdict[int, list[bytes]] = defaultdict(list)
        for database, key in session.watched:
            if database >= 0 and slots[key_slot(key)]:
                moving[database].append(key)
        for database, keys in moving.items():
            caller = Caller()
            caller.database = database
            shards.send_unwatch(session.id, target)
            watch = [b"SHARDIS.WATCHNOW", b"%d" % session.id, *keys]
            calls.append(shards.call(target, watch, caller))
            session.note_watched({(COPY - target, key): target for key in keys})
    if error := first_error(await asyncio.gather(*calls)):
        raise CommandError(error[1:-2])


def follow_moved_keys(shards: ShardClient) -> None:
    """Point the watches on moved keys at their new shards, after a slot move's cutover.

    Otherwise EXEC would treat a moved key as changed.
    """
    for session in sessions_of(shards.dispatcher):
        if not session.watched:
            continue
        for (database, key), source in list(session.watched.items()):
            owner = shards.shard_of(key)
            if database >= 0 and owner != source and (COPY - owner, key) in session.watched:
                session.note_watched({(database, key): owner, (COPY - source, key): source})


async def leave_shard(shards: ShardClient, shard: int) -> None:
    """Before an emptied shard is removed, drop the WATCHes that clients still have on it.

    If a client's watched key changed on that shard, the client's watches are kept instead. Its EXEC
    then finds the shard gone and fails, as it must after such a change. Raises ShardLost.
    """
    sessions = [
        session
        for session in sessions_of(shards.dispatcher)
        if session.watched and shard in session.watched.values()
    ]
    questions = ([b"SHARDIS.UNCHANGED", b"%d" % session.id] for session in sessions)
    answers = await asyncio.gather(*(shards.call(shard, question) for question in questions))
    for session, answer in zip(sessions, answers, strict=True):
        if session.watched and answer.startswith(b":") and int(answer[1:]):
            for name in [name for name in session.watched if name[0] == COPY - shard]:
                del session.watched[name]
