"""Keeps WATCH working when a watched key migrates to another shard.

Just before the key's slot changes owner, the watch is duplicated on the target shard. The source
shard then knows of any change before the move, and the target of any change after it. EXEC asks
both.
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
    """Drop clients' leftover WATCHes on an emptied shard, before it is removed. Raises ShardLost.

    Otherwise those clients' EXECs would fail, even though their keys have only moved.
    """
    sessions = [
        session
        for session in sessions_of(shards.dispatcher)
        if session.watched and shard in session.watched.values()
    ]
    questions = ([b"SHARDIS.UNCHANGED", b"%d" % session.id] for session in sessions)
    answers = await asyncio.gather(*(shards.call(shard, question) for question in questions))
    for session, answer in zip(sessions, answers, strict=True):
        # If a watched key did change there, keep the watches. EXEC then finds the shard gone and
        # fails, as it must.
        if session.watched and answer.startswith(b":") and int(answer[1:]):
            for name in [name for name in session.watched if name[0] == COPY - shard]:
                del session.watched[name]
