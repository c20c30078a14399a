"""EXEC over several shards, or of commands that are not a single shard's: `execute`.

What one shard can run alone never comes here: it is one run (router/worker/dispatch/dispatch). Here
it is one transaction (router/worker/transactions/transactions.py) over all keys of all commands,
the watched ones among them:

- If each command lies in one shard, each shard's commands are its part: all hold theirs before the
  first is executed, so that whoever dies, all or none of them are.
- Else (SELECT, CONFIG, DBSIZE, an MSET over shards, ...) the commands run in stretches, with
  everything locked. A command over shards runs as it would alone, inside of the transaction
  (`Inside`). The shards can put back what has run, and do so when this process or one of them dies
  in the middle. What CONFIG SET and its like have changed stays.

SORT BY or a script may need keys that nobody has named, and finds out when it runs. Then all is put
back and let go, and run again with these keys locked, too: nobody waits for a lock in the middle.
After ROUNDS_MAX times, or where a command can't be run twice, everything is locked.

An error of a command is its reply; the others run all the same.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from itertools import groupby
from typing import Any, Final

from protocol.commands import Command, F, Place
from protocol.errors import LOADING, CommandError
from protocol.replies import replies as cut_up
from protocol.run_flags import (
    MULTI,
    NO_TOUCH,
    QUIET,
)
from router.worker.commands.multi_shard import SPECIAL, locked_alone, run_over_shards
from router.worker.dispatch.dispatch import ALSO
from router.worker.transactions.merge import integer
from router.worker.transactions.routing import LockedRoute
from router.worker.transactions.scope import Shards
from router.worker.transactions.shard_client import (
    Client,
    Commands,
    Run,
    ShardLost,
)
from router.worker.transactions.transactions import Transaction, loan

CHANGED: Final = {2: b"*-1\r\n", 3: b"_\r\n"}
ABORTED: Final = b"EXECABORT Transaction discarded because of: "
ROUNDS_MAX: Final = 4  # of an EXEC that finds out which keys it needs

ANYWHERE: Final = -1
"""Any shard can publish."""

Queued = tuple[Command, list[bytes]]
Placed = tuple[int | None, Queued]
"""A command with its shard, if it has a single one."""
Call = tuple[int, int, list[bytes], bytes]
"""A command that has run: its id, the nanoseconds that it took, its words, its raw reply."""


class UnlockedKeys(Exception):
    """A command needs keys that are not locked."""

    def __init__(self, keys: set[bytes]) -> None:
        self.keys = keys


class MoreKeys(Exception):
    """A script needs what is not locked for it."""


class Plan:
    """What the queued commands need to have locked, and in which shards they run."""

    def __init__(
        self,
        shards: Shards,
        commands: list[Queued],
        watched: Mapping[tuple[int, bytes], int],
        rechecked: bool,
    ) -> None:
        self.keys: dict[bytes, bool] = {key: False for _, key in watched}
        self.watching = set(watched.values())
        self.reads_all = False
        self.alone = False
        self.has_scripts = False
        self.asks = False  # a command may need keys that it does not name
        self.writes = any(
            command.place in (Place.SHARD, Place.FANOUT) and F.READONLY not in command.flags
            for command, _ in commands
        )
        self.homes: list[int | None] = []  # of each command; None: it is not a single shard's
        for command, args in commands:
            self.homes.append(self._add(shards, command, args))
        # Else each command is looked at when its turn has come.
        self.is_simple = (
            None not in self.homes
            and not rechecked
            and shards.dispatcher.gate is None  # it may yet be redirected
            and shards.dispatcher.open_slots is None  # which keys of these are where?
        )
        # One for all messages, which keeps their order.
        homes = [home for home in self.homes if home is not None and home != ANYWHERE]
        publisher = homes[0] if homes else min(self.watching, default=0)
        if ANYWHERE in self.homes and not homes and not self.watching:
            self.reads_all = True  # it has to be among those that are locked
        self.homes = [publisher if home == ANYWHERE else home for home in self.homes]
        if self.asks and any(
            command.place is not Place.SHARD or F.PUBSUB in command.flags for command, _ in commands
        ):
            self.alone = True  # what a session or the router does, or a message, is not put back

    def _add(self, shards: Shards, command: Command, args: list[bytes]) -> int | None:
        if command.place not in (Place.SHARD, Place.FANOUT):
            self.reads_all |= command.name == "CLIENT|TRACKING"  # of which all shards are told
            return None
        if F.NO_MANDATORY_KEYS in command.flags:  # a script, which may need any key
            declared = [args[at] for at in shards.keys(command, args) or ()]
            self.keys |= dict.fromkeys(declared, True)
            self.alone |= not declared
            self.asks = self.has_scripts = True
            return None
        if F.PUBSUB in command.flags:
            return ANYWHERE
        uses = shards.uses(command, args)
        if not uses:  # it concerns all keys (SCAN, DBSIZE, FLUSHALL), or its arguments are wrong
            self.alone |= F.WRITE in command.flags or F.PROTECTED in command.flags
            self.reads_all = True
            return None
        for key, alone in locked_alone(args, uses).items():
            # A reader could expire a write's source, and that DEL would be logged before the write.
            self.keys[key] = self.keys.get(key, False) or alone or F.WRITE in command.flags
        if len(args) > 2 and any(not keys.first and not keys.keyword for keys in command.keys):
            self.asks |= shards.count > 1
            return None
        homes = {shards.of(args[at]) for at, _ in uses}
        return homes.pop() if len(homes) == 1 and command.name not in SPECIAL else None


async def execute(shards: Shards, exec_args: list[bytes]) -> bytes:
    """Run what a session has queued; the raw reply of EXEC. Raises CommandError, ShardLost."""
    session = shards.session
    queued, watched = session.take_queue()
    by_id = session.table.by_id
    commands = [(by_id[id], args) for id, args in queued]
    homes = (shards.of(key) == shard or place == ALSO for (place, key), shard in watched.items())
    if not all(homes):
        # One has changed its shard, where nobody has watched it, or its shard has died.
        for shard in set(watched.values()):
            shards.shard_client.unwatch(session, shard)
        shards.host.monitors.note_exec(session, [], exec_args)
        return CHANGED[session.resp]
    permissions = session.permissions
    rechecked = permissions.limited and any(permissions.verdict(args)[0] for _, args in commands)
    plan = Plan(shards, commands, watched, rechecked)
    for _ in range(ROUNDS_MAX):
        try:
            return await attempt(shards, plan, queued, commands, exec_args)
        except UnlockedKeys as more:
            plan.keys |= dict.fromkeys(more.keys, False)
        except MoreKeys:
            break
    plan.alone = True
    return await attempt(shards, plan, queued, commands, exec_args)


async def attempt(
    shards: Shards,
    plan: Plan,
    queued: list[tuple[int, list[bytes]]],
    commands: list[Queued],
    exec_args: list[bytes],
) -> bytes:
    """Lock what is planned and run all; the raw reply. Raises UnlockedKeys with nothing done."""
    session = shards.session
    shown = shards.host.monitors
    transaction = shards.transaction(plan.keys)
    if plan.alone or plan.reads_all:
        transaction.lock_shards(range(shards.count), alone=plan.alone)
    for shard in range(shards.count) if plan.has_scripts else ():
        transaction.groups.setdefault(shard, {})  # any of them may be asked for a script's text
    transaction.flags |= MULTI
    ends = True
    parts: dict[int, list[list[bytes]]] = {}
    if plan.is_simple:
        for home, (_, args) in zip(plan.homes, commands, strict=True):
            assert home is not None
            parts.setdefault(home, []).append(args)
    try:
        async with shards.context.semaphore:
            unchanged = {
                shard: [[b"SHARDIS.UNCHANGED", b"%d" % session.id]] for shard in plan.watching
            }
            try:
                answers = await transaction.lock(quiet=unchanged, parts=parts)
            except CommandError as error:
                for shard in plan.watching:  # they may not hear the last words
                    shards.shard_client.unwatch(session, shard)
                shown.note_exec(session, [], exec_args)
                raise CommandError(ABORTED + error.message) from error
            if (gate := shards.dispatcher.gate) is not None:
                await LockedRoute(gate, session, transaction).admit_exec(queued, plan.keys)
            if not all(integer(answers[shard][0]) for shard in plan.watching):
                shown.note_exec(session, [], exec_args)
                return CHANGED[session.resp]
            head = b"*%d\r\n" % len(commands)
            if plan.is_simple:
                shown.note_exec(session, queued, exec_args)
                return head + b"".join(await run_parts(transaction, shards, plan, commands))
            inside = Inside(shards, transaction)
            if plan.asks and not plan.alone:
                inside.locked = plan.keys.keys()
            if plan.writes:
                transaction.begin_undoable()
            replies: list[bytes] = []
            for row in rows(shards, plan.homes, commands):
                replies += await inside.run_row(row)
            if plan.writes:
                await transaction.keep()
            for call in inside.calls:
                shards.dispatcher.count_call(session, *call)
            for note in inside.notes:
                note()
            shown.note_exec(session, [], exec_args)
            return head + b"".join(replies)
    except (UnlockedKeys, MoreKeys):
        ends = False
        raise
    finally:
        if ends:  # not before: locks that are refused are asked for again, with the watches
            for shard in plan.watching:
                words = transaction.last_words.setdefault(shard, [])
                words.append([b"SHARDIS.UNWATCH", b"%d" % session.id])
        transaction.release()


async def run_parts(
    transaction: Transaction, shards: Shards, plan: Plan, commands: list[Queued]
) -> list[bytes]:
    """Execute the parts that the shards hold; the replies in the order of the commands."""
    started = time.perf_counter_ns()
    answers = {shard: iter(found) for shard, found in (await transaction.commit()).items()}
    replies = [next(answers[home]) for home in plan.homes if home is not None]
    share = (time.perf_counter_ns() - started) // max(1, len(commands))
    for (command, args), reply in zip(commands, replies, strict=True):
        shards.dispatcher.count_call(shards.session, command.id, share, args, reply)
    return replies


def rows(shards: Shards, homes: list[int | None], commands: list[Queued]) -> Iterator[list[Placed]]:
    """Split a block into stretches in which each shard can run its commands in one request.

    A tracking client's reads go separately, and ordered keyspace events need one shard at a time.
    """
    by_shard, tracks = shards.context.coordinator.orders_events, shards.session.tracks

    def kind(placed: Placed) -> tuple[int | None, bool]:
        home, (command, _) = placed
        return home if by_shard else home is None, tracks and F.READONLY in command.flags

    for _, row in groupby(zip(homes, commands, strict=True), kind):
        yield list(row)


class Inside(Shards):
    """The shards as a command sees them that runs inside of an EXEC: all it needs is locked."""

    def __init__(self, outer: Shards, transaction: Transaction) -> None:
        super().__init__(outer.services, outer.session)
        self.outer = transaction
        self.locked: Collection[bytes] | None = None  # None: all that any command could need
        self.calls: list[Call] = []  # to be counted once all has run
        self.notes: list[Callable[[], None]] = []  # for MONITOR, likewise
        self.homes: dict[tuple[int, bytes], int] = {}  # of keys of open slots, by database and key

    def transaction(self, keys: dict[bytes, bool]) -> Transaction:
        if self.locked is not None and any(key not in self.locked for key in keys):
            raise UnlockedKeys(keys.keys() - {*self.locked})
        user = self.session.permissions.number
        return Nested(self.outer, keys, self.database, self.resp, user, self.client, self.of)

    def of(self, key: bytes) -> int:
        home = self.homes.get((self.database, key))
        return super().of(key) if home is None else home

    async def locate(self, command: Command, args: list[bytes]) -> int | None:
        """The one shard in which a command can run as it is, if there is one, while slots are open.

        From now on `of` knows where its keys are.
        """
        positions = self.keys(command, args) if command.place is Place.SHARD else None
        keys = [args[at] for at in positions or ()]
        unknown: dict[tuple[int, int], list[bytes]] = {}  # by source and target
        for key in dict.fromkeys(keys):
            target = self.shard_client.taker_of(key)
            if target is not None and (self.database, key) not in self.homes:
                unknown.setdefault((super().of(key), target), []).append(key)
        for (source, target), some in unknown.items():
            answers = await self.run_locked(source, [[b"SHARDIS.HOME", key] for key in some])
            for key, is_there in zip(some, cut_up(answers), strict=True):
                self.homes[self.database, key] = source if integer(is_there) else target
        homes = {self.of(key) for key in keys}
        names_all = all(spec.first or spec.keyword for spec in command.keys) or len(args) <= 2
        if len(homes) != 1 or not names_all or self.wait is not None or command.name in SPECIAL:
            return None
        return None if F.NO_MANDATORY_KEYS in command.flags else homes.pop()

    def run(self, shard: int, *commands: Any) -> Any:
        if not self.outer.holds(shard):  # it names no key, so nothing of it is locked
            return super().run(shard, *commands)
        return self.run_locked(shard, commands)

    async def run_locked(self, shard: int, commands: Any) -> bytes:
        """What a shard answers that takes part. Raises ShardLost if it is another one by now."""
        nested = self.transaction({})
        answer = bytes(await nested.send(shard, (self.outer.flags, commands)))
        nested.require([answer[: answer.index(b"\n") + 1]])
        return answer

    async def ask_router(self, args: list[bytes]) -> bytes:
        return await self.host.ask_router(self.session, args, in_exec=True, resp=self.resp)

    async def tell_wanted(self) -> None:
        """As `TrackingSync.tell_wanted`, whose messages would wait for the locks held here."""
        self.services.tracking.told_inside += 1
        nested = self.transaction({})
        listen: Run = (NO_TOUCH | MULTI, [self.services.tracking.listen_command])
        hops = [nested.hop(shard, listen) for shard in range(self.count)]
        for answer in await nested.together(hops):
            nested.require(answer)

    async def run_row(self, row: list[Placed]) -> list[bytes]:
        """The replies of a stretch from `rows`. Raises ShardLost."""
        denied = self.session.denial_in_exec
        one_by_one = self.dispatcher.open_slots is not None or self.session.permissions.limited
        parts: dict[int, list[list[bytes]]] = {}
        for home, (_, args) in row:
            if home is not None:
                parts.setdefault(home, []).append(args)
        if not parts or one_by_one:
            return [
                await self.run_command(home, command, args)
                if (denial := denied(command.id, args)) is None
                else b"-%b\r\n" % denial
                for home, (command, args) in row
            ]
        commands = [queued for _, queued in row]
        self.reads = F.READONLY in commands[0][0].flags
        note = self.host.monitors.note
        self.notes += [
            partial(note, self.session, one.id, self.database, args) for one, args in commands
        ]
        started = time.perf_counter_ns()
        answers = {home: iter(cut_up(await self.run_locked(home, parts[home]))) for home in parts}
        replies = [next(answers[home]) for home, _ in row if home is not None]
        share = (time.perf_counter_ns() - started) // len(row)
        self.calls += [
            (command.id, share, args, reply)
            for (command, args), reply in zip(commands, replies, strict=True)
        ]
        return replies

    async def run_command(self, home: int | None, command: Command, args: list[bytes]) -> bytes:
        """One of the queued commands; its reply, which may be an error. Raises ShardLost."""
        self.reads = F.READONLY in command.flags
        shown = self.host.monitors
        if command.name == "CLIENT|TRACKING":
            return await self.host.track(self.session, command, args, self.tell_wanted)
        if command.place is Place.HOST:  # SUBSCRIBE and its kin: EXEC and WATCH are never queued
            return await self.host.subscribe_inside(self.session, command, args)
        if command.place is Place.SESSION:
            reply: bytes = self.session.run_inside(command.id, args)
            self.database = self.session.database
            self.resp = self.session.resp
            self.notes.append(partial(shown.note, self.session, command.id, self.database, args))
            return reply
        self.notes.append(partial(shown.note, self.session, command.id, self.database, args))
        started = time.perf_counter_ns()
        try:
            if command.place is Place.ADMIN:
                return await self.ask_router(args)
            if self.dispatcher.open_slots is not None:
                home = await self.locate(command, args)
            if home is not None:
                reply = await self.run_locked(home, [args])
            else:
                reply = await run_over_shards(self, command, args)
        except CommandError as error:
            reply = b"-%b\r\n" % error.message
        elapsed = time.perf_counter_ns() - started
        self.calls.append((command.id, elapsed, args, reply))
        return reply


class Nested(Transaction):
    """A transaction inside of another one that holds its locks: its hops are that one's."""

    def __init__(
        self,
        outer: Transaction,
        keys: Mapping[bytes, bool],
        database: int,
        resp: int,
        user: int,
        client: Client,
        shard_of: Callable[[bytes], int],
    ) -> None:
        super().__init__(
            outer.context, keys, database, resp, user=user, client=client, shard_of=shard_of
        )
        self.outer = outer
        self.id = outer.id
        self.number = outer.number
        self.time_ms = outer.time_ms
        self.flags = outer.flags
        self.ran = outer.ran
        self.parts: dict[int, Commands] = {}

    def shards_of(self, key: bytes) -> tuple[int]:
        return (self.shard_of(key),)

    def holds(self, shard: int) -> bool:
        return self.outer.holds(shard)

    def line(self, shard: int) -> Any:
        line = self.lines[shard] = self.outer.line(shard)
        line.session.database = self.database
        line.session.resp = self.resp
        line.session.behalf, line.session.tracks = self.client
        line.session.run_user = self.user
        return line

    async def lock(
        self,
        *,
        quiet: Mapping[int, Commands] | None = None,
        reads: Mapping[int, Commands] | None = None,
        parts: Mapping[int, Commands] | None = None,
    ) -> dict[int, list[bytes]]:
        quiet, reads = quiet or {}, reads or {}
        self.parts = dict(parts or {})
        runs: dict[int, list[Run]] = {}
        for shard in self.groups:
            runs[shard] = []
            if shard in quiet:
                runs[shard].append((QUIET | NO_TOUCH | MULTI, quiet[shard]))
            if shard in reads:
                runs[shard].append((self.flags, reads[shard]))
        asked = [shard for shard in runs if runs[shard]]
        answers = await self.together(self.hop(shard, *runs[shard]) for shard in asked)
        for answer in answers:
            self.require(answer)
        return {**{shard: [] for shard in runs}, **dict(zip(asked, answers, strict=True))}

    async def execute(
        self, parts: Mapping[int, Commands], *, writes: bool, keys: Collection[bytes] = ()
    ) -> dict[int, list[bytes]]:
        answers = await self.together(
            self.hop(shard, (self.flags, parts[shard])) for shard in parts
        )
        for answer in answers:
            self.require(answer)
        return dict(zip(parts, answers, strict=True))

    async def read_beside(self, shard: int, commands: Commands, *, waits: bool) -> list[bytes]:
        return (await self.execute({shard: commands}, writes=False))[shard]

    async def commit(
        self,
        parts: Mapping[int, Commands] | None = None,
        *,
        borrowed: Mapping[int, Mapping[bytes, bytes]] | None = None,
    ) -> dict[int, list[bytes]]:
        replies: dict[int, list[bytes]] = {}
        borrowed = borrowed or {}
        for shard, commands in {**(parts or {}), **self.parts}.items():
            loans = loan(borrowed.get(shard, {}))
            answer = await self.hop(shard, *loans, (self.flags, commands))
            replies[shard] = answer[sum(len(run[1]) for run in loans) :]
            self.require(replies[shard])
        return replies

    def require(self, answer: list[bytes]) -> None:
        if answer and answer[0] == b"-%b\r\n" % LOADING:
            raise ShardLost
        super().require(answer)

    def release(self) -> None:
        """Forget what was lent; the locks stay, and the lines."""
        for shard in self.lines:
            words = [*self.last_words.get(shard, ()), [b"SHARDIS.RELEASE", *self.usage_in(shard)]]
            if shard in self.lookups:
                self.send(shard, (self.flags, self.lookups[shard])).add_done_callback(_ignore)
            self.send(shard, (NO_TOUCH | MULTI, words)).add_done_callback(_ignore)


def _ignore(future: Any) -> None:
    """What is not waited for may fail with its shard."""
    if not future.cancelled():
        future.exception()
