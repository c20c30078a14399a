"""Moves keys between two shards of this server, while a slot is migrated key by key.

MIGRATE's usual RESTORE followed by DEL could leave a key on both shards if a process dies. Here
each move is a transaction over both shards, so a key is always on exactly one of them.

Shards are not connected to each other, so this runs in a worker, even when the router asks for the
move (router/control/topology/shard_ports/open_slots.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import Any, Final

from actors.ipc.messages import GatherSlot, MoveKeys
from protocol.errors import CommandError
from router.worker.transactions.async_transaction import ABSENT, AsyncTransaction
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.merge import bulk, integer, items
from router.worker.transactions.shard_client import ShardLost
from sessions.cluster.targets import BROKEN, NO_KEY, OK, REFUSED, Migration, Targets

KEYS_AT_ONCE: Final = 64
"""Keys moved per transaction."""
BUSY: Final = REFUSED + b"BUSYKEY Target key name already exists."


class Exists(Enum):
    """What to do if a key that is being moved already exists on the target shard."""

    REFUSE = 0
    REPLACE = 1
    DROP = 2  # keep the target's key, and delete the source's


async def move_keys(
    context: TransactionContext, keys: Sequence[bytes], source: int, target: int, exists: Exists
) -> bytes:
    """Move `keys` from shard `source` to shard `target`, and return MIGRATE's raw reply.

    `exists` says what to do with a key that the target already has. With REFUSE, the other keys
    still move, and then a BUSYKEY error is raised. Raises CommandError, ShardLost.
    """
    wanted = list(dict.fromkeys(keys))
    reply = NO_KEY
    is_refused = False
    for at in range(0, len(wanted), KEYS_AT_ONCE):
        some = wanted[at : at + KEYS_AT_ONCE]
        moved, refused = await move_some(context, some, source, target, exists)
        reply = OK if moved else reply
        is_refused |= refused
    if is_refused:
        raise CommandError(BUSY)
    return reply


async def move_some(
    context: TransactionContext, keys: Sequence[bytes], source: int, target: int, exists: Exists
) -> tuple[bool, bool]:
    """Move `keys` from shard `source` to shard `target` in one transaction.

    Return (whether any key left the source, whether any stayed because the target already has it).
    A key stays only if `exists` is REFUSE.
    """
    locks = dict.fromkeys(keys, True)
    with AsyncTransaction(context, {source: locks, target: locks}) as transaction:
        asks = (source, b"SHARDIS.LEND"), (target, b"EXISTS")
        replies = await transaction.look([(at, [name, key]) for key in keys for at, name in asks])
        found = {key: lent for key, lent in zip(keys, replies[::2], strict=True) if lent != ABSENT}
        there = {key for key, one in zip(keys, replies[1::2], strict=True) if integer(one)}
        refused = there & found.keys() if exists is Exists.REFUSE else set()
        leave = [key for key in found if key not in refused]
        arrive = [key for key in leave if exists is Exists.REPLACE or key not in there]
        for key in arrive:
            await transaction.borrow(key, target, found[key], source, key, stores=True)
        if leave:
            await transaction.write(
                [(target, [b"SHARDIS.IMPORT", key]) for key in arrive]
                + [(source, [b"SHARDIS.EXPORT", key]) for key in leave]
            )
        return bool(leave), bool(refused)


async def migrate_inside(
    context: TransactionContext, targets: Targets, migration: Migration
) -> bytes | None:
    """Run a MIGRATE to another shard of this same server, and return the raw reply.

    That shard must be importing the keys' slots, and COPY must not be given. Otherwise return None,
    and the caller must run an ordinary MIGRATE. Raises CommandError, ShardLost.
    """
    cluster = context.dispatcher.cluster
    takers = {context.shard_client.taker_of(key) for key in migration.keys}
    if migration.copy or cluster is None or len(takers) > 1 or None in takers:
        return None
    target = cluster.by_id.get(await targets.node_of(migration))
    if target is None or target not in takers:
        return None
    exists = Exists.REPLACE if migration.replace else Exists.REFUSE
    groups: dict[int, list[bytes]] = {}
    for key in migration.keys:
        groups.setdefault(context.shard_client.shard_of(key), []).append(key)
    replies = [
        await move_keys(context, keys, source, target, exists) for source, keys in groups.items()
    ]
    return OK if OK in replies else NO_KEY


async def gather_slot(
    context: TransactionContext, slot: int, source: int, target: int, most: int | None
) -> None:
    """Move a slot's keys from shard `source` to shard `target`, in batches.

    Stop once at least `most` keys have moved; None moves all. If the target already has a key, its
    copy wins.
    """
    moved = 0
    while most is None or moved < most:
        command = [b"CLUSTER", b"GETKEYSINSLOT", b"%d" % slot, b"%d" % KEYS_AT_ONCE]
        answer = await context.shard_client.call(source, command)
        if not answer.startswith(b"*"):
            raise CommandError(answer[1:-2])
        keys = [bulk(one) for one in items(answer)]
        if not keys:
            return
        await move_keys(context, keys, source, target, Exists.DROP)
        moved += len(keys)


async def answer(context: TransactionContext, message: MoveKeys | GatherSlot) -> Any:
    source, target = message["source"], message["target"]
    if message["op"] == "gather-slot":
        try:
            await gather_slot(context, message["slot"], source, target, message["most"])
        except CommandError, ShardLost:
            return False
        return True
    shards = context.shard_client
    ends = {(shards.shard_of(key), shards.taker_of(key)) for key in message["keys"]}
    if ends != {(source, target)}:
        return b""
    exists = Exists.REPLACE if message["replace"] else Exists.REFUSE
    try:
        return await move_keys(context, message["keys"], source, target, exists)
    except CommandError as error:
        return b"-%b\r\n" % error.message
    except ShardLost:  # a key in flight is in exactly one of the shards
        return b"-%b\r\n" % (BROKEN % b"reading")
