"""Keys that go from one shard to another, one by one: MIGRATE inside of a server, and open slots.

They are moved by transactions over both shards, so that each is at one place at any moment, whoever
dies: MIGRATE's RESTORE there and DEL here would leave it at both.

The router asks a worker for it by control messages (router/control/topology/open_slots.py), as
shards have no links to each other:

    {"op": "move-keys", "keys", "source", "target", "replace"}  -> the raw reply of MIGRATE; b"":
                                    the slot's keys do not go there
    {"op": "gather-slot", "slot", "source", "target", "most"}   -> True when so many keys have been
                                    moved, or the source has none any more; False: a shard is down
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import Any, Final

from protocol.errors import CommandError
from router.worker.transactions.async_transaction import ABSENT, Transaction
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.merge import bulk, integer, items
from router.worker.transactions.shard_client import ShardLost
from sessions.cluster.targets import BROKEN, NO_KEY, OK, REFUSED, Migration, Targets

OPERATIONS: Final = frozenset({"move-keys", "gather-slot"})
KEYS_AT_ONCE: Final = 64
"""In one transaction."""
BUSY: Final = REFUSED + b"BUSYKEY Target key name already exists."


class Exists(Enum):
    """What is to be done about a key that the target has, too."""

    REFUSE = 0
    REPLACE = 1
    DROP = 2  # the source's: the target's counts


async def move_keys(
    context: TransactionContext, keys: Sequence[bytes], source: int, target: int, exists: Exists
) -> bytes:
    """MIGRATE's reply. Raises CommandError, ShardLost.

    If the target has some of the keys and they are refused, all others move.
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
    """Move keys in one transaction: whether there were any, and whether some are refused."""
    locks = dict.fromkeys(keys, True)
    with Transaction(context, {source: locks, target: locks}) as transaction:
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
    """MIGRATE at the endpoint to the target of open slots; None: it is for another server.

    Raises CommandError, ShardLost.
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
    """Bring keys of a slot to the shard that is to have them; where it has one, its counts."""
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


async def answer(context: TransactionContext, message: dict[str, Any]) -> Any:
    """The answer to a control message whose "op" is one of OPERATIONS."""
    source, target = message["source"], message["target"]
    if message["op"] == "gather-slot":
        try:
            await gather_slot(context, message["slot"], source, target, message["most"])
        except (CommandError, ShardLost):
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
    except ShardLost:  # a key that was on its way is at one of them
        return b"-%b\r\n" % (BROKEN % b"reading")
