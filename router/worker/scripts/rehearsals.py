"""Scripts with keys on several shards, many of them in one transaction: `Rehearsals`.

    LOCK       the keys of all scripts, alone; all but one shard, *home*, lend theirs to it
    REHEARSE   home runs the scripts one after another, and puts back what they have done. It
               answers what they reply, and which commands are to be repeated
               (shards/execution/scripts/rehearsals)
    PREPARE    each shard holds those on its keys as its part; not if there is only one part
    COMMIT     all execute their parts
    RELEASE

So it takes as many hops for a script with a hundred commands as for one with two, and for fifty
scripts as for one (router/worker/batching). Consecutive scripts in one client's input join the same
batch, whatever shards each of them needs.

A pipeline whose scripts need one shard each, but not the same, comes here as well: otherwise each
would have to wait for the answer of the one before it.

Where a script uses keys that it has not declared, these are locked besides, if nobody else has
them, and it is rehearsed again; else the transaction begins anew, with all keys known so far.

Some can't be rehearsed: they take what chance says, run for long, or need a large key of another
shard. They run in this process (router/worker/scripts/scripts). That is remembered for the next
UNFIT_RUNS of the script.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import chain
from typing import Final

from protocol.commands import CommandTable
from protocol.replies import elements
from router.worker.batching.backoff import Backoff, remember
from router.worker.batching.batch import Batch, commit, rehearse
from router.worker.batching.members import Member, keys_by_shard, with_keys
from router.worker.batching.uniting import Uniting
from router.worker.scripts.key_names import Wanted
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.merge import integer
from router.worker.transactions.transactions import bulk

NAME: Final = "SHARDIS.NAME"
GIVE: Final = "SHARDIS.GIVE"
CLIENT_SCRIPTS_MAX: Final = 64  # in one batch
UNFIT_RUNS: Final = 63  # of a script that can't be rehearsed, before that is tried again
ROUNDS_MAX: Final = 16  # of a transaction whose scripts use keys that they have not declared,
ATTEMPTS_MAX: Final = 4  # and how often it begins anew, as some are locked for others
MORE_KEYS_MAX: Final = 512  # that are locked in a round because they are expected to be needed
IS_UNKNOWN: Final = 1  # why a script can't be rehearsed: see SHARDIS.REHEARSE
NEEDS_LARGE: Final = 2
LENT_BYTES_MIN: Final = 4 << 10  # that a home has to be lent, before another one is preferred
NEVER: Final = 1 << 40  # such bytes, if it would need keys that are too large for that
UNDECLARED_BYTES_MAX: Final = 12 << 10
"""Of such keys in a request for locks that may wait: others wait behind it, on the main link."""
WORD_BYTES: Final = 10  # of a key in RESP, besides its name


class Rehearsals:
    """Runs a worker's batches of scripts; see `Runner` in router/worker/batching/batcher."""

    def __init__(self, context: TransactionContext, table: CommandTable, uniting: Uniting) -> None:
        self.context = context
        self.table = table
        self.uniting = uniting
        self.begun = 0
        self.unfit = Backoff(UNFIT_RUNS)  # by a script's text, digest or name
        self.wanted: OrderedDict[int, Wanted] = OrderedDict()  # by those that use undeclared keys
        # By the first key of a transaction: what each home was lent the last time.
        self.lent: OrderedDict[bytes, dict[int, int]] = OrderedDict()

    def slots_moved(self) -> None:
        """Other keys are together now."""
        self.unfit.clear()
        self.lent.clear()

    def admit(self, member: Member) -> bool:
        unfit = self.unfit.skips if self.unfit else None
        if (unfit is not None and unfit(member.args[1])) or not member.take_command():
            return False
        member.take_scripts(CLIENT_SCRIPTS_MAX, unfit)
        return True

    async def run(self, batch: Batch) -> bytes:
        together = batch.members
        keys = keys_by_shard(together)
        if not keys:  # a name of their own is locked, so that they have a home
            name = b"%d" % self.context.coordinator.begun
            keys[self.context.shard_client.shard_of(name)] = [name]
        scripts = {hash(one.args[1]) for one in together}
        wants_more = not scripts.isdisjoint(self.wanted)
        undeclared = self.expected(together, keys) if wants_more else {}
        for _ in range(ATTEMPTS_MAX):
            if bytes_of(undeclared) > UNDECLARED_BYTES_MAX:
                break
            home = self.home_of(keys)
            if home < 0:
                del self.lent[first_of(keys)]  # another time, it may do
                break
            wanted = [self.wanted[script] for script in scripts if script in self.wanted]
            one = Rehearsed(self, batch, undeclared, wants_more, wanted, home)
            try:
                replies = await one.run(keys)
            finally:
                one.end()
            if undeclared and together:
                self.uniting.note(chain(together[0].keys, *undeclared.values()))
            if one.rounds:
                wants_more = True
                self.learn(scripts, together, one.rounds)
            if replies is not None:
                return replies
        self.refuse(batch, is_known=True)
        return b""

    def expected(
        self, together: list[Member], keys: dict[int, list[bytes]]
    ) -> dict[int, list[bytes]]:
        """The keys that scripts will need besides these, as far as that can be foreseen."""
        found: dict[bytes, None] = {}
        for one in together:
            for words in one.calls():
                wanted = self.wanted.get(hash(words[1]))
                if wanted is not None:
                    found.update(dict.fromkeys(wanted.keys(words)))
        declared = set().union(*keys.values())
        expected: dict[int, list[bytes]] = {}
        size = 0
        for key in found:
            shard = self.context.shard_client.shard_of(key)
            if key not in declared and self.context.dispatcher.is_up(shard):
                size += len(key) + WORD_BYTES
                if size > UNDECLARED_BYTES_MAX // 2:
                    break
                expected.setdefault(shard, []).append(key)
        return expected

    def learn(self, scripts: set[int], together: list[Member], rounds: list[list[bytes]]) -> None:
        """Remember of these scripts what they have needed, one round after another."""
        for script in scripts:
            remember(self.wanted, script, self.wanted.get(script) or Wanted())
        if together:
            args = together[self.begun % len(together)].args
            wanted = self.wanted.get(hash(args[1]))
            if wanted is not None:
                wanted.learn(args, rounds, alone=sum(map(len, together)) == 1)

    def home_of(self, keys: dict[int, list[bytes]]) -> int:
        """A shard that needs little of the others; -1: none can have all.

        Where that is alike, one that has many of the keys: in turn, so that none does all the work.
        """
        lent = self.lent.get(first_of(keys), {})
        least = min(lent.get(shard, 0) for shard in keys)
        if least == NEVER:
            return -1
        enough = max(2 * least, LENT_BYTES_MIN)
        light = {shard: len(some) for shard, some in keys.items() if lent.get(shard, 0) <= enough}
        most = max(light.values())
        homes = [shard for shard, count in light.items() if 2 * count > most]
        self.begun += 1
        return homes[self.begun % len(homes)]

    def note_lent(self, keys: dict[int, list[bytes]], home: int, size: int) -> None:
        """How much home had to be lent for a transaction that begins with these keys."""
        lent = self.lent.get(first_of(keys))
        if lent is None:
            if size <= LENT_BYTES_MIN:
                return
            lent = {}
            remember(self.lent, first_of(keys), lent)
        lent[home] = size

    def refuse(self, batch: Batch, *, is_known: bool) -> None:
        """The batch's first script can't be rehearsed; if home knows it, that is remembered."""
        if is_known:
            self.unfit.start(batch.members[0].args[1])
        batch.expel(batch.members[:1])


def first_of(keys: dict[int, list[bytes]]) -> bytes:
    """The first key that the first script declares."""
    return next(iter(keys.values()))[0]


def bytes_of(keys: dict[int, list[bytes]]) -> int:
    """What they take in a request for locks."""
    return sum(len(key) + WORD_BYTES for some in keys.values() for key in some)


class Rehearsed:
    """One transaction of scripts."""

    def __init__(
        self,
        rehearsals: Rehearsals,
        batch: Batch,
        undeclared: dict[int, list[bytes]],
        wants_more: bool,
        wanted: list[Wanted],
        home: int,
    ) -> None:
        self.rehearsals = rehearsals
        self.context = rehearsals.context
        self.batch = batch
        self.undeclared = undeclared  # keys, by shard, that have turned out to be needed
        self.wanted = wanted  # by these scripts, until now
        self.rounds: list[list[bytes]] = []  # the undeclared keys that each rehearsal has lacked
        self.home = home
        self.transaction = batch.begin()
        self.lenders: list[int] = []  # the shard of each of
        self.parcels: list[bytes] = []
        # It may lock more keys after the first ones: nobody may read without locks meanwhile.
        self.wants_more = wants_more
        if wants_more:
            self.context.begin_moving()

    def end(self) -> None:
        self.batch.release()
        if self.wants_more:
            self.context.end_moving()

    async def lock(self, keys: dict[int, list[bytes]], *, more: bool) -> bool:
        """Have these keys locked, and lent to home; False: some are not free, of `more`."""
        table = self.rehearsals.table
        parts = {
            shard: with_keys(some, table[NAME if shard == self.home else GIVE])
            for shard, some in keys.items()
        }
        answers = await (self.transaction.lock_more if more else self.transaction.lock_named)(parts)
        if answers is None:
            return False
        for shard in parts:
            if shard != self.home:
                self.lenders.append(shard)
                self.parcels.append(bulk(answers[shard][0]))
        return True

    async def run(self, keys: dict[int, list[bytes]]) -> bytes | None:
        """The replies of scripts that declare these keys, by shard.

        None: others have locked some that are needed besides, which are `undeclared` now; or home
        needs one that is too large to be lent.

        Raises CommandError, ShardLost.
        """
        transaction, together = self.transaction, self.batch.members
        known = {
            shard: [*dict.fromkeys([*keys.get(shard, ()), *self.undeclared.get(shard, ())])]
            for shard in {**keys, **self.undeclared}
        }
        await self.lock(known if self.undeclared else keys, more=False)
        for _ in range(ROUNDS_MAX):
            own = self.undeclared.get(self.home, ())
            found = await rehearse(transaction, self.home, together, self.parcels, own)
            if not found:  # not now
                self.rehearsals.unfit.start_all()
                self.batch.expel(together)
                return b""
            if len(found) == 4:
                self.rehearsals.note_lent(keys, self.home, sum(map(len, self.parcels)))
                return await commit(transaction, self.lenders, found)
            if len(found) == 1:
                why = integer(found[0])
                if why == NEEDS_LARGE:
                    self.rehearsals.note_lent(keys, self.home, NEVER)
                    return None
                self.rehearsals.refuse(self.batch, is_known=why != IS_UNKNOWN)
                return b""
            lacking = [bulk(key) for key in elements(found[1]) or ()]
            self.rounds.append(lacking)
            more = self.more_of(lacking)
            are_locked = self.wants_more and await self.lock(more, more=True)
            for shard, some in more.items():
                self.undeclared.setdefault(shard, []).extend(some)
            if not are_locked:
                return None
        self.rehearsals.refuse(self.batch, is_known=True)
        return b""

    def more_of(self, lacking: list[bytes]) -> dict[int, list[bytes]]:
        """What to lock besides, by shard: these keys, and what they let expect."""
        known = {key for some in self.undeclared.values() for key in some}
        expected = [key for one in self.wanted for key in one.following(lacking)]
        more: dict[int, list[bytes]] = {}
        for key in dict.fromkeys([*lacking, *expected[: max(0, MORE_KEYS_MAX - len(lacking))]]):
            if key not in known:
                more.setdefault(self.context.shard_client.shard_of(key), []).append(key)
        return more
