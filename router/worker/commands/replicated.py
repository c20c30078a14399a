"""Replicates a cross-shard command as the original command, instead of its per-shard writes."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

from protocol.client.requests import encode
from router.worker.transactions.async_transaction import Step, by_shard
from router.worker.transactions.scope import Shards


async def write_as(
    shards: Shards, whole: list[bytes] | None, writes: list[Step], sources: Sequence[bytes] = ()
) -> list[bytes]:
    """Run `writes`, the per-shard parts of the command `whole`, and return their replies.

    Replicas get `whole` if the first write changes something. So the first write must change
    something whenever any other does. If `whole` is None, replicas get the writes instead.

    `sources` are the keys that the command has read. Any that had expired are deleted before
    `whole` is replicated.
    """
    if whole is None or not shards.context.coordinator.replicated:
        return await write_in_order(shards, writes)
    shards.sequence += 1
    head = [b"SHARDIS.PART", b"%d" % shards.sequence]
    (first, write), *rest = writes
    keys = by_shard((shards.of(key), [key]) for key in sources)
    # MEET deletes the keys that have expired by the transaction's timestamp. That timestamp must be
    # the one used for the read, or a key that was read as live could be deleted.
    meets = {shard: [b"SHARDIS.MEET", *chain(*some)] for shard, some in keys.items()}
    before: list[Step] = [(first, meets.pop(first))] if first in meets else []
    steps = [*before, (first, [*head, encode(whole), *write])]
    steps += [(shard, [*head, b"", *command]) for shard, command in (*rest, *meets.items())]
    replies = await shards.transaction.write(steps)
    return replies[len(before) : len(before) + len(writes)]


async def write_in_order(shards: Shards, writes: list[Step]) -> list[bytes]:
    """Run the (shard, command) pairs in `writes`, and return their raw replies.

    Replicas receive the commands in this order, instead of grouped by shard.
    """
    coordinator = shards.context.coordinator
    if not coordinator.replicated or (len(writes) == 1 and not coordinator.orders_events):
        return await shards.transaction.write(writes)
    steps: list[Step] = []
    for shard, write in writes:
        shards.sequence += 1
        steps += (shard, [b"SHARDIS.PART", b"%d" % shards.sequence, b""]), (shard, write)
    return (await shards.transaction.write(steps))[1::2]
