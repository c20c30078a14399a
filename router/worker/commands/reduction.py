"""Copies the source keys of a command like SINTER to the shard that runs the command.

To copy less, the other shards first compute smaller temporary values from their keys. This takes
one round trip. A shard can use either or both of two methods:

- *Folding* combines a shard's keys into one value. In `SUNION a b c`, a shard that has b and c
  sends only their union, under the name b. The command then runs as `SUNION a b`. A `Reduction`
  describes how to fold for each command.
- *Trimming* leaves out members that cannot affect the result. The result of `SDIFF a b` is a subset
  of a, so b's shard sends only those members of b that are also in a. Here a is called the *bound*.
  For an intersection, the bound is the smallest source.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from protocol.knobs import knob
from protocol.reductions import KINDS, SET, Args, Reduction
from protocol.run_flags import NO_TOUCH, QUIET
from protocol.strategies import Compute, Selection
from router.worker.transactions.async_transaction import ABSENT, Step
from router.worker.transactions.merge import bulk, integer, items
from router.worker.transactions.scope import Shards

LARGE_BYTES: Final = knob("large-operand-bytes", 64 << 10, lowest=32)
REDUCED_BYTES_MIN: Final = 32 << 10
"""The minimum total size of a shard's sources for a reduction. Smaller ones are just copied."""
KEY_COST_BYTES: Final = 2 << 10
"""The fixed cost of copying a key, in addition to its value."""
LENT_BYTES_MAX: Final = 512 << 10
"""The limit on the total size of the values fetched in one round trip."""
SCANNED_RATIO_MAX: Final = 8
"""The limit on the ratio of all sources' size to the size of the sources to fold.

It applies to folds that must first scan all sources to check that their scores are integers.
"""
NARROWED_MEMBERS_MIN: Final = 256
"""The smallest bound of a difference that is worth shrinking on its own shard before copying."""
SAMPLE_MIN: Final = 64
SAMPLE_MAX: Final = 1 << 15
SAMPLE_GROWTH: Final = 8
NOT_A_MEMBER: Final = frozenset({b":0\r\n", b"$-1\r\n", b"_\r\n"})

Partials = dict[bytes, list[Args]]
"""For each source that is replaced, the commands that compute its replacement."""


class Operand(NamedTuple):
    shard: int
    kind: int
    size: int  # 0 if the key is missing
    members: int


async def measure(shards: Shards, keys: list[bytes]) -> dict[bytes, Operand]:
    groups = shards.grouped(dict.fromkeys(keys))
    replies = await shards.transaction.look(
        [(shard, [b"SHARDIS.SIZES", *some]) for shard, some in groups.items()]
    )
    return {
        key: Operand(shard, *figures)
        for (shard, some), reply in zip(groups.items(), replies, strict=True)
        for key, figures in zip(some, struct.iter_unpack("3Q", bulk(reply)), strict=True)
    }


def request(scratch: bytes, partials: Partials) -> Args:
    """Build the internal command that has a shard compute smaller stand-ins for its source keys.

    `partials` maps each key to the commands that compute its stand-in, such as a SINTERSTORE. These
    commands write to the temporary key `scratch`. That name must hash to another shard, so that it
    cannot clash with a real key.
    """
    args = [b"SHARDIS.INTO", scratch, b"SHARDIS.REDUCE", scratch]
    for key, calls in partials.items():
        for call in calls:
            args += key, b"%d" % len(call), *call
    return args


def results_of(answer: bytes) -> list[bytes]:
    """Extract the computed values, still serialized, from a shard's raw reply to a `request()`."""
    return items(bulk(items(items(answer)[1])[0]))


class Sources:
    """Gathers the source keys of one command, such as SINTER or ZUNION, on the shard that runs it.

    `reduction` says how each shard can combine its own keys before sending them. It is None if they
    must be sent separately, or if the command may fail.
    """

    def __init__(
        self,
        shards: Shards,
        strategy: Compute,
        keys: list[bytes],
        operands: dict[bytes, Operand],
        reduction: Reduction | None,
    ) -> None:
        self.shards = shards
        self.strategy = strategy
        self.keys = keys
        self.operands = operands  # also has the destination key
        self.reduction = reduction
        self.bound = keys[0]
        if strategy.selective is Selection.INTERSECTION:
            self.bound = min(keys, key=lambda key: operands[key].members)
        self.dropped: set[int] = set()  # indexes in `keys` of the sources left out of the command
        self.folded: set[int] = set()  # indexes of the sources that hold a folded value
        self.emptied: set[bytes] = set()  # keys whose partial results are empty

    async def reaches_limit(self) -> bool:
        """Whether random samples already prove that the intersection has at least LIMIT members.

        Members are sampled from the smallest input set, and looked up in the other sets. Return
        False if the command has no LIMIT.
        """
        limit = self.reduction.limit if self.reduction else 0
        look, bound = self.shards.look, self.operands[self.bound]
        others = [key for key in self.operands if key != self.bound]
        count = max(2 * limit, SAMPLE_MIN)
        while limit and count <= min(bound.members // SAMPLE_GROWTH, SAMPLE_MAX // len(others)):
            draw = b"SRANDMEMBER" if bound.kind == SET else b"ZRANDMEMBER"
            members = list(map(bulk, items(*await look([draw, self.bound, b"%d" % count]))))
            names = [b"SMISMEMBER" if self.operands[k].kind == SET else b"ZMSCORE" for k in others]
            replies = await look(*([*call, *members] for call in zip(names, others, strict=True)))
            if sum(map(NOT_A_MEMBER.isdisjoint, zip(*map(items, replies), strict=True))) >= limit:
                self._count_lookups(self.keys)
                return True
            count *= SAMPLE_GROWTH
        return False

    async def gather(self, home: int, args: list[bytes], *, stores: bool) -> list[bytes]:
        """Copy the source keys to shard `home`, and return the command to run there.

        That command is normally `args`. It has fewer keys if a shard has sent several of them
        merged into one, such as their union. `stores` says whether it has a destination.
        """
        transaction, operands = self.shards.transaction, self.operands
        remote: dict[int, list[int]] = {}
        for at, key in enumerate(self.keys):
            remote.setdefault(operands[key].shard, []).append(at)
        beside_bound = [self.keys[at] for at in remote[operands[self.bound].shard]]
        remote.pop(home, None)
        # Borrow the name of a key on `home` for temporary results: no other shard has that key.
        local = (key for key, one in operands.items() if one.shard == home and key != self.bound)
        scratch = next(local, self.bound)
        partials = {shard: self._trims(some, scratch) for shard, some in remote.items()}
        trimming = {shard: next(iter(some)) for shard, some in partials.items() if some}
        await self._send_bound(trimming, beside_bound)
        await self._add_folds(remote, partials, scratch)
        steps = [(shard, request(scratch, some)) for shard, some in partials.items() if some]
        answers = await transaction.run(steps, QUIET | NO_TOUCH) if steps else []
        for (shard, _), answer in zip(steps, answers, strict=True):
            for key, lent in zip(partials[shard], results_of(answer), strict=True):
                await transaction.borrow(key, home, lent, shard, key)
                if lent == ABSENT:
                    self.emptied.add(key)
        kept = [at for at in range(len(self.keys)) if at not in self.dropped]
        replaced = {key for some in partials.values() for key in some}
        await self._copy((self.keys[at] for at in kept if self.keys[at] not in replaced), home)
        if self.reduction and self.dropped:
            return self.reduction.final(kept, self.folded)
        if self.strategy.type == b"zset" and self.strategy.selective is Selection.INTERSECTION:
            # Scores are added in the order of the untrimmed lengths. Another would round otherwise.
            end = 2 + stores + len(self.keys)
            lengths = (b"%d" % operands[key].members for key in self.keys)
            return [*args[:end], b"SHARDIS.LENGTHS", *lengths, *args[end:]]
        return args

    def settle(self, home: int, misses: int) -> None:
        """Correct the keyspace hit and miss counts after the command, and delete expired sources.

        The command read temporary values in place of some source keys, so it never looked those
        keys up. `home` is the shard that ran it, and `misses` is the number of misses counted
        there.
        """
        spared = [self.keys[at] for at in sorted(self.dropped)]
        kept = [key for at, key in enumerate(self.keys) if at not in self.dropped]
        missed = [key for key in kept if key in self.emptied or not self.operands[key].size]
        del missed[misses:]  # the command failed before it looked these up
        if found := [key for key in missed if key in self.emptied]:
            self.shards.transaction.tell([(home, [b"SHARDIS.UNMISS", b"%d" % len(found)])])
        self._count_lookups(spared + found)
        self.shards.transaction.tell(self._per_shard(b"SHARDIS.MEET", missed))

    def _trims(self, indexes: list[int], scratch: bytes) -> Partials:
        """Return {key: commands} that filter one shard's source keys, so that less must be copied.

        The commands keep only the members that are also in the key `self.bound`, since no others
        affect the result. They write to the temporary key `scratch`. `indexes` are the positions of
        the shard's keys in `self.keys`. Return {} if filtering is impossible or would not pay off.
        """
        strategy, operands, bound = self.strategy, self.operands, self.bound
        kinds = KINDS.get(strategy.type)
        if not kinds or scratch == bound:
            return {}
        if not self.reduction and any(operands[key].kind not in kinds for key in self.keys):
            return {}
        indexes = [at for at in indexes if self.keys[at] != bound and operands[self.keys[at]].size]
        keys = [self.keys[at] for at in indexes]
        is_set, subtracts = strategy.type == b"set", strategy.selective is Selection.DIFFERENCE
        # Filtering needs a copy of the bound on that shard, so it pays off only for longer keys.
        long = 2 * operands[bound].members
        is_worth = sum(operands[key].size for key in keys) > REDUCED_BYTES_MIN
        if self.reduction and is_worth and len(keys) > 1 and (is_set or subtracts):
            lengths = [operands[key].members for key in keys]
            if (sum(lengths) if subtracts else min(lengths)) <= long:
                return {}
            self.dropped.update(indexes[1:])
            if not subtracts:
                return {keys[0]: [[b"SINTERSTORE", scratch, bound, *keys]]}
            # Compute bound - (bound - keys): the members that these sets remove from the bound.
            left = self._subtraction(scratch, keys)
            return {keys[0]: [left, self._subtraction(scratch, [scratch])]}
        keys = [k for k in keys if operands[k].members > long and operands[k].size >= LARGE_BYTES]
        if is_set:
            return {key: [[b"SINTERSTORE", scratch, bound, key]] for key in keys}
        # ZINTERSTORE starts with the shorter input, which is the bound. For that input, an infinite
        # score times the weight 0 counts as 0.
        weights = b"WEIGHTS", b"0", b"1"
        return {key: [[b"ZINTERSTORE", scratch, b"2", bound, key, *weights]] for key in keys}

    def _subtraction(self, scratch: bytes, keys: list[bytes]) -> Args:
        if self.strategy.type == b"set":
            return [b"SDIFFSTORE", scratch, self.bound, *keys]
        return [b"ZDIFFSTORE", scratch, b"%d" % (1 + len(keys)), self.bound, *keys]

    async def _send_bound(self, targets: dict[int, bytes], beside: list[bytes]) -> None:
        """Copy the source key `self.bound` to other shards, which use it to filter their own keys.

        `targets` maps each of those shards to one of its keys. That name is free for temporary
        results on the shard of `self.bound`. `beside` lists all source keys on that shard.
        """
        transaction, bound = self.shards.transaction, self.bound
        shard, _, _, members = self.operands[bound]
        subtracts = self.strategy.selective is Selection.DIFFERENCE
        # For a difference, shrink a large bound first, by subtracting the keys on its own shard.
        narrows = subtracts and len(beside) > 1 and members >= NARROWED_MEMBERS_MIN
        lent = b""
        for to, scratch in targets.items():
            if to == shard:
                continue
            is_reusable = lent.startswith(b"$")  # a large value's chunks can be read only once
            if narrows and not is_reusable:
                step = shard, request(scratch, {bound: [self._subtraction(scratch, beside[1:])]})
                (lent,) = results_of(*await transaction.run([step], QUIET | NO_TOUCH))
            elif not is_reusable:
                (lent,) = await transaction.look([(shard, [b"SHARDIS.LEND", bound])])
            await transaction.borrow(bound, to, lent, shard, bound)

    async def _add_folds(
        self,
        remote: dict[int, list[int]],
        partials: dict[int, Partials],
        scratch: bytes,
    ) -> None:
        reduction, keys = self.reduction, self.keys
        if reduction is None:
            return
        sizes = [self.operands[key].size for key in keys]
        first = keys[0] if reduction.keeps_first else None
        groups: dict[int, list[int]] = {}
        for shard, indexes in remote.items():
            free = [at for at in indexes if keys[at] != first and keys[at] not in partials[shard]]
            free = [at for at in free if at not in self.dropped]
            if sum(sizes[at] + KEY_COST_BYTES for at in free) >= REDUCED_BYTES_MIN:
                # One missing source has the same effect as many.
                self.dropped.update([at for at in free if not sizes[at]][1:])
                if len(existing := [at for at in free if sizes[at]]) > 1:
                    groups[shard] = existing
        if groups and reduction.needs_integers:
            if sum(sizes) > SCANNED_RATIO_MAX * sum(sizes[at] for g in groups.values() for at in g):
                return
            checks = self._per_shard(b"SHARDIS.INTEGRAL", keys)
            if not all(map(integer, await self.shards.transaction.look(checks))):
                return
        for shard, indexes in groups.items():
            results = reduction.partials(scratch, indexes)
            names = [keys[at] for at in indexes[: len(results)]]
            if len(set(names)) == len(results):
                partials[shard].update(zip(names, results, strict=True))
                self.folded.add(indexes[0])
                self.dropped.update(indexes[len(results) :])

    async def _copy(self, keys: Iterable[bytes], to: int) -> None:
        transaction, operands = self.shards.transaction, self.operands
        waiting = [key for key in dict.fromkeys(keys) if operands[key].shard != to]
        while waiting:
            steps: list[Step] = []
            size = 0
            while waiting and size < LENT_BYTES_MAX:
                key = waiting.pop()
                steps.append((operands[key].shard, [b"SHARDIS.LEND", key]))
                size += operands[key].size + KEY_COST_BYTES
            for (shard, (_, key)), lent in zip(steps, await transaction.look(steps), strict=True):
                await transaction.borrow(key, to, lent, shard, key)

    def _count_lookups(self, keys: Iterable[bytes]) -> None:
        name = b"EXISTS" if self.shards.flags & NO_TOUCH else b"TOUCH"
        self.shards.transaction.tell(self._per_shard(name, keys))

    def _per_shard(self, name: bytes, keys: Iterable[bytes]) -> list[Step]:
        return [(shard, [name, *some]) for shard, some in self.shards.grouped(keys).items()]
