"""Scripts with keys on several shards, many of them in one transaction: `Rehearsals`.

    LOCK       the keys of all scripts, alone; all but one shard, *home*, lend theirs to it
    REHEARSE   home runs the scripts one after another, and puts back what they have done. It
               answers what they reply, and which commands are to be repeated
               (shards/execution/scripts/rehearsals)
    PREPARE    each shard holds those on its keys as its part; not if there is only one part
    COMMIT     all execute their parts
    RELEASE

So it takes as many hops for a script with a hundred commands as for one with two, and for fifty
scripts as for one. Scripts that come while others of their kind (`Kind`) are under way wait for
these, and are the next transaction together; if they are too many for that, two are under way.
Those that follow each other in one client's input go together, too, whatever shards each of them
needs (router/worker/scripts/client_scripts). That they happen at one moment is no more than what
each may expect: it is as if they had come one after another.

A pipeline whose scripts need one shard each, but not the same, comes here as well: otherwise each
would have to wait for the answer of the one before it.

Where a script uses keys that it has not declared, these are locked besides, if nobody else has
them, and it is rehearsed again; else the transaction begins anew, with all keys known so far.

Some can't be rehearsed: they take what chance says, run for long, or need a large key of another
shard. They run in this process (router/worker/scripts/scripts). That is remembered for the next
UNFIT_RUNS of the script.
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from protocol.commands import Command, CommandTable
from protocol.replies import elements
from protocol.replies import replies as cut_up
from protocol.requests import encode
from protocol.run_flags import (
    MULTI,
)
from router.worker.scripts.client_scripts import (
    ClientScripts,
    give_replies,
    joined,
    keys_by_shard,
    with_keys,
)
from router.worker.scripts.key_names import Wanted
from router.worker.scripts.uniting import Uniting
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.merge import integer
from router.worker.transactions.transactions import KEY_BYTES_MAX, Transaction, bulk
from sessions.host.barriers import Barriers
from sessions.host.clients import ClientControl

if TYPE_CHECKING:
    from sessions.core.session import Session

NAME: Final = "SHARDIS.NAME"
GIVE: Final = "SHARDIS.GIVE"
SCRIPTS_MAX: Final = 512  # in one transaction,
CLIENT_SCRIPTS_MAX: Final = 64  # and of one client
UNDER_WAY_MAX: Final = 2  # transactions of one kind, if more scripts wait than go together
BYTES_MAX: Final = 48 << 10  # of their words
UNFIT_RUNS: Final = 63  # of a script that can't be rehearsed, before that is tried again
REMEMBERED_MAX: Final = 10_000  # scripts of which that is known, or that they want more keys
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

Kind = tuple[frozenset[int], int, int, int, int]
"""What clients' scripts have in common that run together: shards, database, RESP version, user.

And the client, if its user may not do everything: the log of denials names it.
"""


class Rehearsals:
    """Those of one worker."""

    def __init__(
        self,
        host: Barriers,
        context: TransactionContext,
        clients: ClientControl,
        table: CommandTable,
        *,
        add_barrier: Callable[[asyncio.Task[None]], None],
        run_unbatched: Callable[[Session, Command, list[bytes]], None],
        unite: Callable[[list[int], int], None],
    ) -> None:
        self.host = host
        self.context = context
        self.clients = clients
        self.table = table
        self.add_barrier = add_barrier
        self.run_unbatched = run_unbatched
        self.arrived: list[tuple[Session, Command, list[bytes], bool]] = []
        self.waiting: dict[Kind, deque[ClientScripts]] = {}  # while transactions are under way,
        self.under_way: dict[Kind, int] = {}  # so many
        self.begun = 0
        self.pause = 0  # so many clients' scripts are not tried, as none could be rehearsed lately
        # By the hash of a script's text, digest or name: how often it is not tried.
        self.unfit: OrderedDict[int, int] = OrderedDict()
        self.wanted: OrderedDict[int, Wanted] = OrderedDict()  # by those that use undeclared keys
        # By the first key of a transaction: what each home was lent the last time.
        self.lent: OrderedDict[bytes, dict[int, int]] = OrderedDict()
        self.uniting = Uniting(unite)

    def slots_moved(self) -> None:
        """Other keys are together now."""
        self.unfit.clear()
        self.lent.clear()

    def take(self, session: Session, command: Command, args: list[bytes]) -> bool:
        """Run a client's EVAL, or a relative, as soon as may be; False: it has to run alone."""
        has_shard, session.gathers_scripts = session.gathers_scripts, False
        if not has_shard and not self._admits(session):
            return False
        if not self.arrived:
            self.add_barrier(self.host.spawn(self._sort()))
        self.arrived.append((session, command, args, has_shard))
        return True

    def _admits(self, session: Session) -> bool:
        dispatcher = self.context.dispatcher
        if self.pause:
            self.pause -= 1
            return False
        return not (
            session.debugs
            or session.tracks
            or session.no_touch
            or dispatcher.feed.on
            or dispatcher.open_slots is not None
            or self.clients.released is not None
        )

    async def _sort(self) -> None:
        """Put those that have come to others of their kind, with what their clients sent next."""
        arrived, self.arrived = self.arrived, []
        for session, command, args, has_shard in arrived:
            one = ClientScripts(self.context.dispatcher, session, command, args, has_shard)
            unfit = self._is_unfit if self.unfit else None
            if not self._admits(session) or not one.gather(
                encode(args), CLIENT_SCRIPTS_MAX, BYTES_MAX, KEY_BYTES_MAX, unfit
            ):
                self.run_alone(one)
                continue
            shards = frozenset(one.keys.values())
            user = session.permissions
            client = session.id if user.limited else 0
            kind = (shards, session.database, session.resp, user.number, client)
            if kind not in self.waiting:
                self.waiting[kind] = deque()
                self._begin(kind)
            self.waiting[kind].append(one)

    def _begin(self, kind: Kind) -> None:
        self.under_way[kind] = self.under_way.get(kind, 0) + 1
        self.add_barrier(self.host.spawn(self._run_all(kind)))

    def _is_unfit(self, name: bytes) -> bool:
        runs = self.unfit.pop(hash(name), 0)
        if runs > 1:
            self.unfit[hash(name)] = runs - 1
        return runs > 0

    async def _run_all(self, kind: Kind) -> None:
        """See to all of one kind until nobody waits."""
        host = self.host
        waiting = self.waiting[kind]
        while waiting:
            together = self._next(waiting)
            # More than go together; but nothing begins while somebody waits for all to end.
            is_free = self.clients.released is None
            if waiting and is_free and self.under_way[kind] < UNDER_WAY_MAX:
                self._begin(kind)
            count = sum(map(len, together))
            started = time.perf_counter_ns()
            try:
                async with self.context.semaphore:
                    replies = await self._run(kind, together)
            except Exception as error:
                for one in together:
                    one.put_back(1)
                    host.fail_barrier(one.session, one.command, one.args, error)
                continue
            answered = give_replies(together, replies, (time.perf_counter_ns() - started) // count)
            waiting.extendleft(reversed(together[answered:]))
            host.schedule_flush()
        self.under_way[kind] -= 1
        if not self.under_way[kind]:
            del self.under_way[kind], self.waiting[kind]

    def _next(self, waiting: deque[ClientScripts]) -> list[ClientScripts]:
        """The first ones that wait, as many as go together."""
        together: list[ClientScripts] = []
        count = size = key_bytes = 0
        while waiting:
            one = waiting[0]
            count += len(one)
            size += one.size
            key_bytes += one.key_bytes
            if together and (count > SCRIPTS_MAX or size > BYTES_MAX or key_bytes > KEY_BYTES_MAX):
                break
            together.append(waiting.popleft())
        return together

    def run_alone(self, one: ClientScripts) -> None:
        """Run a client's first script without a rehearsal; the others wait for it."""
        if one.has_shard:
            if one:
                one.put_back(0)
            else:
                one.session.put_back(encode(one.args))
            one.session.complete_barrier(b"")  # it takes the usual way
            self.host.schedule_flush()
        else:
            one.put_back(1)
            self.run_unbatched(one.session, one.command, one.args)

    async def _run(self, kind: Kind, together: list[ClientScripts]) -> bytes:
        """The replies of the first scripts, one after another; the last ones may not have run yet.

        Those that can't be rehearsed are taken away. Raises CommandError, ShardLost.
        """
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
            one = Rehearsed(self, kind, together, undeclared, wants_more, wanted, home)
            try:
                replies = await one.run(keys)
            finally:
                one.end()
            if one.rounds:
                wants_more = True
                self.learn(scripts, together, one.rounds)
            if replies is not None:
                return replies
        self.refuse(together.pop(0), is_known=True)
        return b""

    def expected(
        self, together: list[ClientScripts], keys: dict[int, list[bytes]]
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

    def learn(
        self, scripts: set[int], together: list[ClientScripts], rounds: list[list[bytes]]
    ) -> None:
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

    def refuse(self, one: ClientScripts, *, is_known: bool) -> None:
        """A client's first script can't be rehearsed; if home knows it, that is remembered."""
        if is_known:
            remember(self.unfit, hash(one.args[1]), UNFIT_RUNS)
        self.run_alone(one)


def first_of(keys: dict[int, list[bytes]]) -> bytes:
    """The first key that the first script declares."""
    return next(iter(keys.values()))[0]


def remember(notes: OrderedDict[Any, Any], name: Any, what: Any) -> None:
    """Note something of a script or key; of too many, the first ones are forgotten."""
    notes[name] = what
    notes.move_to_end(name)
    if len(notes) > REMEMBERED_MAX:
        notes.popitem(last=False)


def bytes_of(keys: dict[int, list[bytes]]) -> int:
    """What they take in a request for locks."""
    return sum(len(key) + WORD_BYTES for some in keys.values() for key in some)


class Rehearsed:
    """One transaction of scripts."""

    def __init__(
        self,
        rehearsals: Rehearsals,
        kind: Kind,
        together: list[ClientScripts],
        undeclared: dict[int, list[bytes]],
        wants_more: bool,
        wanted: list[Wanted],
        home: int,
    ) -> None:
        _, database, resp, user, client = kind
        self.rehearsals = rehearsals
        self.context = rehearsals.context
        self.together = together
        self.undeclared = undeclared  # keys, by shard, that have turned out to be needed
        self.wanted = wanted  # by these scripts, until now
        self.rounds: list[list[bytes]] = []  # the undeclared keys that each rehearsal has lacked
        self.home = home
        self.transaction = Transaction(
            self.context, {}, database, resp, user=user, client=(client, False)
        )
        self.transaction.flags |= MULTI
        self.lenders: list[int] = []  # the shard of each of
        self.parcels: list[bytes] = []
        # It may lock more keys after the first ones: nobody may read without locks meanwhile.
        self.wants_more = wants_more
        if wants_more:
            self.context.begin_moving()

    def end(self) -> None:
        self.transaction.release()
        if self.wants_more:
            self.context.end_moving()

    async def lock(self, keys: dict[int, list[bytes]], *, more: bool) -> bool:
        """Have these keys locked, and lent to home; False: some are not free, of `more`."""
        table = self.rehearsals.table
        parts = {
            shard: with_keys(table[NAME if shard == self.home else GIVE], some)
            for shard, some in keys.items()
        }
        answers = await self.transaction.lock_named(parts, more=more)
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
        transaction, together = self.transaction, self.together
        known = {
            shard: [*dict.fromkeys([*keys.get(shard, ()), *self.undeclared.get(shard, ())])]
            for shard in {**keys, **self.undeclared}
        }
        await self.lock(known if self.undeclared else keys, more=False)
        for _ in range(ROUNDS_MAX):
            own = self.undeclared.get(self.home, ())
            own = [b"%d" % len(own), *own]
            words = [b"SHARDIS.REHEARSE", *joined(together), *own, *self.parcels]
            (answer,) = await transaction.hop(self.home, (transaction.flags, [words]))
            transaction.require([answer])
            found = elements(answer)
            if not found:  # not now
                self.rehearsals.pause = UNFIT_RUNS
                for one in together:
                    self.rehearsals.run_alone(one)
                together.clear()
                return b""
            if len(found) == 4:
                self.rehearsals.note_lent(keys, self.home, sum(map(len, self.parcels)))
                self.rehearsals.uniting.note(keys, self.undeclared)
                return await self.execute(*found)
            if len(found) == 1:
                why = integer(found[0])
                if why == NEEDS_LARGE:
                    self.rehearsals.note_lent(keys, self.home, NEVER)
                    self.rehearsals.uniting.note(keys, self.undeclared)
                    return None
                self.rehearsals.refuse(together.pop(0), is_known=why != IS_UNKNOWN)
                return b""
            lacking = [bulk(key) for key in elements(found[1]) or ()]
            self.rounds.append(lacking)
            more = self.more_of(lacking)
            are_locked = self.wants_more and await self.lock(more, more=True)
            for shard, some in more.items():
                self.undeclared.setdefault(shard, []).extend(some)
            if not are_locked:
                return None
        self.rehearsals.refuse(together.pop(0), is_known=True)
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

    async def execute(self, replies: bytes, headers: bytes, raw: bytes, used: bytes) -> bytes:
        """Have each shard execute what the scripts have called there; the scripts' replies."""
        transaction = self.transaction
        answers = bulk(replies)
        cut_up(answers)  # what can't be right is found out before anything is done
        for shard, keys in zip(self.lenders, map(bulk, elements(used) or ()), strict=True):
            if keys:
                words = transaction.last_words.setdefault(shard, [])
                words.append([b"SHARDIS.USED", keys])
        parts = self.context.dispatcher.parts_of(bulk(headers), bulk(raw))
        if len(parts) > 1:
            await transaction.prepare(parts)
            await transaction.commit()
        elif parts:
            await transaction.commit(parts)
        return answers
