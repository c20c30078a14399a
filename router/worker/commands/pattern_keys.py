"""Copies the keys that a SORT reads through BY and GET patterns to the shard running the SORT.

The keys are copied one page at a time.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from router.worker.transactions.async_transaction import Step
from router.worker.transactions.merge import bulk, integer, items
from router.worker.transactions.scope import Shards

PAGE_KEYS_MAX: Final = 1024


class PatternKeys:
    """Copies the keys that SORT's BY and GET patterns name to `home`, the shard that runs the SORT.

    `fields` are the hash fields that the patterns read. To bound the worker's memory, each round
    trip fetches only a limited number of keys (a *page*) from each shard.
    """

    def __init__(
        self, shards: Shards, home: int, keys: Iterable[bytes], fields: list[bytes]
    ) -> None:
        self._transaction = shards.transaction
        self._home = home
        self._fields = fields
        self._groups = shards.grouped(keys)
        self._local = self._groups.pop(home, None)
        self._windows = dict.fromkeys(self._groups, slice(0, PAGE_KEYS_MAX))
        self._pages: list[tuple[int, list[bytes]]] = []  # the shard and keys of each page

    def requests(self) -> list[Step]:
        """Return the (shard, command) pairs that fetch the next page of keys for the SORT.

        There is one pair for each shard that still has keys to send.
        """
        pages = [(shard, self._groups[shard][window]) for shard, window in self._windows.items()]
        return [
            (shard, [b"SHARDIS.GIVE", b"%d" % len(keys), *keys, *self._fields])
            for shard, keys in pages
        ]

    async def copy(self, replies: list[bytes]) -> tuple[list[bytes], list[bytes]]:
        """Fetch the keys that SORT's patterns name, and forward them to the shard that sorts.

        `replies` are the shards' answers to the first `requests()`. Keys arrive in serialized
        chunks, called pages. Return what the caller must still deliver: (the last pages, to send
        with the SORT itself; the names of keys too large for a page).
        """
        transaction = self._transaction
        large: list[bytes] = []
        # Mark the local keys as used, which matters to locks requested mid-transaction.
        if self._local:
            transaction.tell([(self._home, [b"SHARDIS.PROBE", *self._local])])
        while True:
            answers = zip(list(self._windows), replies, strict=True)
            pages = [self._take(shard, reply, large) for shard, reply in answers]
            if not self._windows:
                return pages, large
            await transaction.reserve(sum(map(len, pages)), is_large=True)
            transaction.give(self._home, [b"SHARDIS.KEEP", *pages])
            replies = await transaction.look(self.requests())

    def settle(self, usages: list[bytes]) -> None:
        """After the SORT, update the LRU or LFU data of the original keys, and delete expired ones.

        The SORT accessed only copies. `usages` has their LRU or LFU data, one item per fetched
        page.
        """
        for (shard, keys), usage in zip(self._pages, usages, strict=True):
            self._transaction.tell(
                [(shard, [b"SHARDIS.USED", bulk(usage)]), (shard, [b"SHARDIS.MEET", *keys])]
            )

    def _take(self, shard: int, reply: bytes, large: list[bytes]) -> bytes:
        page, *rest = items(reply)
        window = self._windows.pop(shard)
        keys = self._groups[shard][window]
        if rest and rest[-1].startswith(b":"):
            del keys[-integer(rest.pop()) :]
        large += map(bulk, rest)
        self._pages.append((shard, keys))
        if (start := window.start + len(keys)) < len(self._groups[shard]):
            self._windows[shard] = slice(start, start + min(2 * len(keys), PAGE_KEYS_MAX))
        return bulk(page)
