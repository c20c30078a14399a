"""Keys that scripts use together again and again, and that had better be in one shard: `Uniting`.

A script over several shards costs a few times what it costs in one, and more if its keys are large.
Many programs have some keys that nearly all of their scripts use: a queue has its lists, a counter
of ids, a log of events. Those that come again and again are counted here, in a sample of the
transactions; then the router is asked to move their slots to the shard that has most of them
(router/control/topology/uniting). Keys that are used once, or with others each time, are soon
forgotten.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Final

from protocol.slots import key_slot

SAMPLED: Final = 4  # one in so many transactions is looked at,
KEYS_MAX: Final = 24  # and so many of its keys in each shard
USES_MIN: Final = 32  # of a key, in those
ASKED: Final = -1000
"""Uses that a key begins with whose slot was to be moved: it may stay, after all."""
REMEMBERED_MAX: Final = 4096  # keys; with more, counting begins anew


class Uniting:
    """The counts of one worker. ask: told slots, and the shard where they should be."""

    def __init__(self, ask: Callable[[list[int], int], None]) -> None:
        self._ask = ask
        self._uses: Counter[bytes] = Counter()
        self._transactions = 0

    def note(self, *keys_by_shard: Mapping[int, Iterable[bytes]]) -> None:
        """Scripts have used these keys together."""
        self._transactions += 1
        if self._transactions % SAMPLED:
            return
        uses = self._uses
        often: dict[int, list[bytes]] = {}
        is_due = False
        for keys in keys_by_shard:
            for shard, some in keys.items():
                for key in islice(some, KEYS_MAX):
                    uses[key] += 1
                    if uses[key] >= USES_MIN // 2:
                        often.setdefault(shard, []).append(key)
                        is_due = is_due or uses[key] >= USES_MIN
        if is_due and len(often) > 1:
            target = max(often, key=lambda shard: len(often[shard]))
            others = [key for shard, some in often.items() if shard != target for key in some]
            uses.update(dict.fromkeys(others, ASKED))
            self._ask(sorted({key_slot(key) for key in others}), target)
        if len(uses) > REMEMBERED_MAX:
            uses.clear()
