"""Reads of keys by slot, which lock only the shards that they visit.

SCAN goes in slot order, so that a slot that changes its shard is passed once.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import Final

from protocol.errors import LOADING
from protocol.numbers import parse_int64
from protocol.run_flags import WAIT
from protocol.slots import SLOTS
from router.worker.transactions.merge import bulk, integer, is_error, items
from router.worker.transactions.needs import Needs
from router.worker.transactions.scope import Shards
from router.worker.transactions.transactions import Step, Transaction, order_of

SCAN_COUNT: Final = 10  # keys that a call visits, unless told otherwise
CURSOR: Final = re.compile(rb"[+-]?\d{1,20}")
RANGES_MAX: Final = 64  # of slots, in one call


async def scan(shards: Shards, args: list[bytes]) -> bytes:
    if shards.transaction.is_block:
        return await scan_ranges(shards, args)
    return await shards.transact(Needs(), lambda: scan_ranges(shards, args))


async def keys_in_slot(shards: Shards, args: list[bytes]) -> bytes:
    """CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT. Any shard can reject an invalid slot."""

    async def read() -> bytes:
        shard = shards.dispatcher.shard_of((parse_int64(args[2]) or 0) % SLOTS)
        replies = await read_next(shards.transaction, [(shard, args)])
        return b"-%b\r\n" % LOADING if replies is None else replies[0]

    return await (read() if shards.transaction.is_block else shards.transact(Needs(), read))


async def scan_ranges(shards: Shards, args: list[bytes]) -> bytes:
    """Scan from the cursor's slot on until COUNT keys are visited, as Redis does.

    The number of visited keys is known after a whole shard, or if no option filters keys.
    """
    # As C reads it: -1 is the highest cursor, which is never handed out.
    cursor = int(args[1]) % (1 << 64) if CURSOR.fullmatch(args[1]) else 0
    order = shards.shard_client.ranges
    first = at = next(i for i, (_, last, _) in enumerate(order) if cursor % SLOTS <= last)
    ranges = Counter(shard for _, _, shard in order)
    left, filtered = scan_options(args)
    found: list[bytes] = []
    while True:
        start, last, shard = order[at]
        call = args if ranges[shard] == 1 else [b"SHARDIS.SCAN", b"%d" % last, *args[1:]]
        is_whole = ranges[shard] == 1 and (at > first or cursor in (0, start))
        steps = [(shard, call), (shard, [b"DBSIZE"])] if is_whole else [(shard, call)]
        replies = await read_next(shards.transaction, steps)
        if replies is None:
            return scan_reply(args[1], found)
        if is_error(replies[0]):
            return replies[0]
        next_cursor, keys = items(replies[0])
        found += (visited := items(keys))
        at += 1
        if bulk(next_cursor) != b"0" or at == len(order):
            return scan_reply(bulk(next_cursor), found)
        left -= integer(replies[1]) if is_whole else left if filtered else len(visited)
        next_cursor = b"%d" % order[at][0]
        if (left <= 0 and found) or at - first == RANGES_MAX:
            return scan_reply(next_cursor, found)
        args = [args[0], next_cursor, *args[2:], b"COUNT", b"%d" % max(left, 1)]


async def read_next(transaction: Transaction, steps: Sequence[Step]) -> list[bytes] | None:
    """Lock one more shard and read it; None if that would not show all shards at one moment."""
    if transaction.is_granted:
        return await transaction.run(steps)
    # A cross-shard write that waits in an earlier shard may already have run in this one.
    checks = [(shard, transaction.order_query()) for shard in transaction.participants]
    flags = transaction.flags | (0 if checks else WAIT)
    replies = await transaction.lock_more([*steps, *checks], flags)
    if replies is None or any(order_of(reply)[0] for reply in replies[len(steps) :]):
        return None
    return replies


def scan_options(args: list[bytes]) -> tuple[int, bool]:
    """COUNT, and whether there are options that leave keys out; wrong ones are for the shard."""
    options = {word.upper(): value for word, value in zip(args[2::2], args[3::2], strict=False)}
    count = parse_int64(options.pop(b"COUNT", b"%d" % SCAN_COUNT))
    return SCAN_COUNT if count is None else count, bool(options)


def scan_reply(cursor: bytes, found: list[bytes]) -> bytes:
    return b"*2\r\n$%d\r\n%b\r\n*%d\r\n%b" % (len(cursor), cursor, len(found), b"".join(found))
