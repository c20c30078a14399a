"""Batches of dependent requests: multi-key commands, scripts, and EXECs that contain either.

    LOCK       every shard locks its keys, returns copies of the small ones and flags the rest
    REHEARSE   one shard, *home*, runs the ordinary handlers with the copies, and rolls back
    PREPARE    the other shards receive their writes; a single one commits them at once instead
    COMMIT

Large values stay put: their shard is home. If scripts turn out to use undeclared keys, those are
locked too and the batch is rehearsed again. A request that cannot run this way is expelled, and
runs on its own (router/worker/commands, router/worker/scripts).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Mapping
from itertools import accumulate, chain
from typing import Any, Final

from protocol.commands import CommandTable, F, Place
from protocol.errors import LOADING, CommandError
from protocol.probes import DONE, LACKS_KEYS, LARGE, NEEDS_LARGE, UNKNOWN_SCRIPT
from protocol.replies import elements
from protocol.replies import replies as cut_up
from router.worker.batching.backoff import Backoff, remember
from router.worker.batching.batch import Batch, flagged
from router.worker.batching.key_names import Wanted
from router.worker.batching.members import Member, joined, keys_by_shard, roles_of, with_keys
from router.worker.batching.uniting import Uniting
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.merge import integer
from router.worker.transactions.transactions import bulk

CLIENT_SCRIPTS_MAX: Final = 64
"""Consecutive scripts of a pipeline that join one batch."""
BACKOFF_RUNS: Final = 31
FIRST_TRY_EVERY: Final = 8
ROUNDS_MAX: Final = 16
"""Rehearsals per transaction."""
ATTEMPTS_MAX: Final = 6
"""Transactions per batch."""
MORE_KEYS_MAX: Final = 512
"""Keys added to a running transaction. For more, it is cheaper to start another."""
UNDECLARED_BYTES_MAX: Final = 4 << 20
YES: Final = b":1\r\n"
NEVER_BATCHED: Final = frozenset(
    {"MIGRATE", "SORT", "SORT_RO", "XREAD", "XREADGROUP", "MGET", "EXISTS", "TOUCH"}
)
INDEPENDENT: Final = frozenset({"DEL", "UNLINK", "MSET"})
"""These need a batch only for the order of their events."""


def orders_events(settings: Mapping[str, Any]) -> bool:
    """Whether cross-shard writes raise keyspace events that one shard should publish in order."""
    letters = set(settings["notify-keyspace-events"])
    return bool(letters & set("KE") and letters - set("KExe")) and not settings["cluster-enabled"]


class Rehearsals:
    """Admits requests and retries their batches; see `Runner` in batcher.py."""

    def __init__(self, context: TransactionContext, table: CommandTable, uniting: Uniting) -> None:
        self.commands = {table["EXEC"].id} | {
            command.id
            for command in table
            if command.place is Place.SHARD
            and command.keys
            and F.PUBSUB not in command.flags
            and command.name not in NEVER_BATCHED
        }
        self.blocking = {command.id for command in table if F.BLOCKING in command.flags}
        self.probe, self.copies = table["SHARDIS.PROBE"], table["SHARDIS.COPIES"]
        self._context = context
        self._uniting = uniting
        self._with_undeclared = 0  # batches
        self._backoff = Backoff(BACKOFF_RUNS)  # by `name_of`
        self._ready: OrderedDict[int, None] = OrderedDict()  # by the hash of a first key
        self._wanted: OrderedDict[int, Wanted] = OrderedDict()  # by the hash of a script

    def slots_moved(self) -> None:
        """What could not be batched may fit now."""
        self._backoff.clear()

    def found_data(self, first_key: bytes) -> None:
        """A blocking command did not have to block, so the next one probably will not either."""
        remember(self._ready, hash(first_key), None)

    def admit(self, member: Member) -> bool:
        if member.is_exec:
            if not (self.watches_are_in_place(member) and member.take_exec()):
                return False
            watched = member.session.watched or {}
            member.keys.update((key, shard) for (_, key), shard in watched.items())
            return True
        command, skips = member.command, self._backoff.skips if self._backoff else None
        if command.name in INDEPENDENT and not self._context.coordinator.orders_events:
            return False
        if not member.take_command() or (skips and skips(name_of(member))):
            return False
        if member.scripts:
            member.take_scripts(CLIENT_SCRIPTS_MAX, skips)
            return True
        # A detour through a batch could cost a client its place among the blocked ones.
        if command.id in self.blocking and hash(name_of(member)) not in self._ready:
            return False
        return bool(member.keys) and not member.was_returned

    def watches_are_in_place(self, member: Member) -> bool:
        """False if a watched key has moved or its shard has restarted."""
        shard_of, watched = self._context.shard_client.shard_of, member.session.watched or {}
        return all(shard_of(key) == shard for (_, key), shard in watched.items())

    def expel(self, batch: Batch, members: list[Member]) -> None:
        """Have these members, and the next requests like them, run on their own."""
        for member in members:
            if not member.is_exec:
                self._backoff.start(name_of(member))
                self._ready.pop(hash(name_of(member)), None)
        batch.expel(members)

    async def run(self, batch: Batch) -> bytes:
        scripts = {hash(script) for member in batch.members for script in member.scripts}
        known = [self._wanted[script] for script in scripts if script in self._wanted]
        undeclared = self._expected(batch) if any(one.templates for one in known) else []
        homes: list[int] = []
        for left in reversed(range(ATTEMPTS_MAX)):
            attempt = Attempt(self, batch, homes)
            replies = await attempt.run(undeclared, is_last=not left)
            if not batch.members:
                return b""
            if attempt.lacking:
                undeclared += attempt.lacking
                self._learn(scripts, batch.members, attempt.lacking)
            if replies is not None:
                if undeclared:
                    self._uniting.note(chain(batch.members[0].keys, undeclared))
                    self._skip_first_try(batch.members)
                return replies
            if sum(map(len, undeclared)) > UNDECLARED_BYTES_MAX:
                break
        self.expel(batch, batch.members[:1])
        return b""

    def _skip_first_try(self, members: list[Member]) -> None:
        """Batch these clients' next scripts at once: a single shard would probably return them."""
        self._with_undeclared += 1
        if len(members) > 1 and self._with_undeclared % FIRST_TRY_EVERY:
            for member in members:
                if member.scripts and not member.is_exec:
                    member.session.gathers_scripts = True

    def _expected(self, batch: Batch) -> list[bytes]:
        """The undeclared keys whose names follow from the scripts' arguments."""
        is_up, shard_of = self._context.dispatcher.is_up, self._context.shard_client.shard_of
        return [
            key
            for member in batch.members
            if member.scripts
            for args in member.calls()
            if (wanted := self._wanted.get(hash(args[1]))) is not None
            for key in wanted.keys(args)
            if is_up(shard_of(key))
        ]

    def _learn(self, scripts: set[int], members: list[Member], lacking: list[bytes]) -> None:
        for script in scripts:
            remember(self._wanted, script, self._wanted.get(script) or Wanted())
        member = members[self._context.coordinator.begun % len(members)]
        if member.scripts and not member.is_exec:
            alone = len(members) == len(member) == 1
            self._wanted[hash(member.args[1])].learn(member.args, lacking, alone=alone)


def name_of(member: Member) -> bytes:
    """What similar requests have in common: the script, or else the first key."""
    return next(iter(member.scripts or member.keys), b"")


class Attempt:
    """One transaction of a batch. `homes` are those that large keys have demanded so far."""

    def __init__(self, runner: Rehearsals, batch: Batch, homes: list[int]) -> None:
        self.lacking: list[bytes] = []
        self._runner = runner
        self._batch = batch
        self._homes = homes
        self._shard_of = batch.context.shard_client.shard_of
        self._transaction = batch.begin()
        self._home = homes[-1] if homes else None
        self._flags: dict[bytes, int] = {}
        self._copies: dict[int, bytes] = {}

    async def run(self, undeclared: list[bytes], *, is_last: bool) -> bytes | None:
        """The replies of the first members; None if another attempt is needed."""
        batch = self._batch
        keys = self._by_shard(undeclared, keys_by_shard(batch.members))
        if not keys:  # any name gives keyless scripts a home
            keys = self._by_shard([b"%d" % self._transaction.id], {})
        if len(keys) == 1 or self._home not in keys:
            self._home = next(iter(keys)) if len(keys) == 1 else None
        await self._lock(keys)
        if batch.caller.client and not await self._watches_hold(batch.members[0]):
            batch.expel(batch.members)
            return b""
        members = self._choose_home()
        if not members:
            return b""
        for left in reversed(range(ROUNDS_MAX)):
            status, outcome = await self._rehearse(members, explores=left > 0 and not is_last)
            if status != LACKS_KEYS:
                break
            lacking = [bulk(key) for key in elements(outcome[0]) or ()]
            self.lacking += lacking
            if len(lacking) > MORE_KEYS_MAX:
                return None
            if not await self._lock(self._by_shard(lacking, {}), integer(outcome[1])):
                return None
        if status == DONE:
            return await self._commit(members, outcome)
        if status == NEEDS_LARGE and (home := self._shard_of(bulk(outcome[0]))) not in self._homes:
            assert self._home is not None
            self._homes += self._home, home
            return None
        if status == UNKNOWN_SCRIPT:
            batch.expel(members[:1])
        else:
            self._runner.expel(batch, members[:1])
        return b""

    def _by_shard(
        self, keys: Iterable[bytes], groups: dict[int, list[bytes]]
    ) -> dict[int, list[bytes]]:
        """Add the keys that are not in the groups yet."""
        if keys:
            known = set().union(*groups.values())
            for key in dict.fromkeys(keys):
                if key not in known:
                    groups.setdefault(self._shard_of(key), []).append(key)
        return groups

    async def _lock(self, keys: dict[int, list[bytes]], position: int | None = None) -> bool:
        """Lock and copy keys.

        position: the transaction's, if it holds locks already. Then it fails if a key is locked,
        since waiting could deadlock, or if a later request has used one.
        """
        runner, transaction = self._runner, self._transaction
        asks = {shard: runner.probe if shard == self._home else runner.copies for shard in keys}
        if position is None:
            named = {shard: with_keys(some, asks[shard]) for shard, some in keys.items()}
            answers = await transaction.lock_named(named)
        else:
            late = {
                shard: [
                    [b"SHARDIS.BACKDATE", b"%d" % position, *some],
                    [asks[shard].name.encode(), *some],
                ]
                for shard, some in keys.items()
            }
            answers = await transaction.lock_more(late) or {}
            if {answer[0] for answer in answers.values()} != {YES}:
                return False
        self._flags |= flagged(keys, answers)
        for shard, some in keys.items():
            if shard != self._home:
                copies = bulk(answers[shard][-1])[len(some) :]
                self._copies[shard] = self._copies.get(shard, b"") + copies
        return True

    async def _watches_hold(self, member: Member) -> bool:
        session, transaction = member.session, self._transaction
        if not (member.is_exec and session.watched):
            return True
        run = transaction.flags, [[b"SHARDIS.UNCHANGED", b"%d" % session.id]]
        shards = transaction.lines.keys() & session.watched.values()
        answers = await transaction.together(transaction.hop(shard, run) for shard in shards)
        unchanged = all(answer == [YES] for answer in answers)
        return unchanged and self._runner.watches_are_in_place(member)

    def _choose_home(self) -> list[Member]:
        """Choose the shard that needs the least copying; the members that can run there."""
        batch, now = self._batch, self._batch.members
        large = {key: self._shard_of(key) for key, flag in self._flags.items() if flag & LARGE}
        if len(set(large.values())) > 1:
            now, later, unfit = [], [], []
            for member in batch.members:
                homes = [large[key] for key in member.keys if key in large]
                if len(set(homes)) > 1 and not member.scripts:  # a script may not use them all
                    unfit.append(member)
                elif now and homes and self._home not in (None, *homes):
                    later.append(member)
                else:
                    now.append(member)
                    if homes and self._home is None:
                        self._home = homes[0]
            self._runner.expel(batch, unfit)
            batch.members[:] = now + later
        if self._home is None:
            self._home = max(large.values() or self._copies, key=lambda at: len(self._copies[at]))
        self._copies.pop(self._home, None)
        return now

    async def _rehearse(self, members: list[Member], *, explores: bool) -> tuple[int, list[bytes]]:
        args = [b"SHARDIS.REHEARSE", *joined(members), roles_of(members), b"%d" % explores]
        args += bytes(self._flags.values()), *self._flags, *self._copies.values()
        assert self._home is not None
        (answer,) = await self._transaction.hop(self._home, (self._transaction.flags, [args]))
        if not answer.startswith(b"*"):
            raise CommandError(LOADING)
        status, *outcome = elements(answer) or []
        return integer(status), outcome

    async def _commit(self, members: list[Member], outcome: list[bytes]) -> bytes:
        """Apply the writes in the shards that own the keys; return the replies."""
        batch, transaction, blocking = self._batch, self._transaction, self._runner.blocking
        gone = [one for one in members if one.session.closed and one.command.id in blocking]
        if gone:  # nothing may be popped for them
            batch.expel(gone)
            return b""
        replies, headers, raw = map(bulk, outcome[:3])
        cut_up(replies)  # a malformed reply must fail before anything is committed
        for shard, used in zip(self._copies, map(bulk, elements(outcome[3]) or ()), strict=True):
            if used:
                transaction.last_words[shard] = [[b"SHARDIS.USED", used]]
        if raw:
            await self._apply(headers, raw)
        if blocked := elements(outcome[4]):
            by_index = dict(zip(accumulate(map(len, members), initial=0), members, strict=False))
            self._runner.expel(batch, [by_index[int(bulk(index))] for index in blocked])
        return replies

    async def _apply(self, headers: bytes, raw: bytes) -> None:
        transaction, parts_of = self._transaction, self._batch.context.dispatcher.parts_of
        parts = parts_of(headers, raw)
        others = {shard: parts.pop(shard) for shard in list(parts) if shard != self._home}
        if len(others) > 1:
            await transaction.prepare(others)
            parts, others = (
                parts_of(headers, raw),
                {},
            )  # a redo needs them, and sending may consume them
        transaction.prepared = dict(parts)
        await transaction.commit(others)
