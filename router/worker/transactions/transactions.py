"""One transaction over several shards, as its coordinator drives it (a worker).

    transaction = Transaction(context, {key: alone, ...}, database, resp)
    try:
        answers = await transaction.lock(quiet=..., reads=..., parts=...)
        replies = await transaction.commit({shard: [command, ...]}, borrowed=...)
    finally:
        transaction.release()

Each shard that has a key of it is a participant and is spoken to through one line. A hop is one
message to a participant and its answer:

    LOCK      on all shards at once. The same hop brings what is to be looked at under the
              locks, and the shard's part, where that is known beforehand.
    PREPARE   brings the part to a shard that must have it before others are committed.
    COMMIT    executes the parts. At most one shard gets its part only now: that goes first, alone,
              and decides. Every other one holds its part by then, so that whoever outlives the
              coordinator can finish (router/control/supervisor/fence): a part executed anywhere
              means that all are.
    RELEASE   lets go. Nobody waits for it.

Where the parts are not known beforehand (router/worker/commands/exec.py), commands run at once
instead, hop by hop, in undo mode (`begin_undoable`): a shard puts back what they have changed when
it lets go, or when the coordinator has died, unless all have run and `keep` has said so
(shards/execution/undo/undo).

Nothing refuses after the decision: what can be refused is looked at under the locks, before it.

Nobody else waits for a shard that runs a script for too long, or is stuck: whoever asks it for
locks is refused, and so is who waits for them already, whose other locks go.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import (
    Callable,
    Collection,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import contextmanager
from itertools import permutations
from typing import Any, Final, Protocol

from protocol.errors import LOADING, CommandError
from protocol.replies import elements
from protocol.replies import replies as cut_up
from protocol.requests import encode
from protocol.run_flags import (
    COMMIT,
    KEYS,
    LOCKS,
    NO_TOUCH,
    PLAIN,
    PREPARE,
    QUIET,
    RELEASE,
    UNDO,
    WAIT,
)
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.merge import integer, is_error
from router.worker.transactions.shard_client import (
    NOBODY,
    Client,
    Command,
    Commands,
    Line,
    Run,
    ShardAbsent,
    ShardLost,
    replies_of,
)
from sessions.core.session import Session
from sessions.host.barriers import Unanswerable

LOCK_NAMED: Final = LOCKS | KEYS | QUIET | NO_TOUCH
OK: Final = b"+OK\r\n"
REFUSED: Final = (
    b"-REFUSED\r\n"  # by a shard that does not know the transaction, or has not granted it
)
UNREPEATABLE: Final = frozenset({b"SPOP", b"EVAL", b"EVALSHA", b"FCALL"})
"""Commands that change something else when they run again."""
LOCKING_BYTES_MAX: Final = 32 << 10
"""Of the words that a request for locks brings along: others wait behind it, on the main link."""
KEY_BYTES_MAX: Final = 16 << 10
"""The same for the keys that it names; with more, whole shards are locked."""
OWED_BYTES_MAX: Final = 64 << 20
"""Of the commands of a part that is noted to be run again."""


class ClientGone(Unanswerable):
    """Its client has gone while a command waited for keys: nothing may be taken for it."""


class Waiter(Protocol):
    """A blocked command, as seen by the transactions that retry it."""

    id: int  # shared by all of its attempts
    session: Session
    moves: bool

    @property
    def registered(self) -> bool:
        """Whether it is in the wait queues of its keys."""

    def pause(self, transaction: Transaction, granted: Iterable[int]) -> None:
        """Suspend wake-ups, which take locks, while the transaction waits for locks."""

    def before_release(self, transaction: Transaction) -> None:
        """Resume wake-ups when the transaction releases its locks."""


class Transaction:
    """See the module. `keys` are locked alone (True) or shared."""

    def __init__(
        self,
        context: TransactionContext,
        keys: Mapping[bytes, bool],
        database: int,
        resp: int,
        *,
        no_touch: bool = False,
        user: int = 0,
        wait: Waiter | None = None,
        client: Client = NOBODY,
        shard_of: Callable[[bytes], int] | None = None,
    ) -> None:
        self.context = context
        self.shard_client = context.shard_client
        self.shard_of = shard_of or self.shard_client.shard_of
        self.client = client
        self.user = user  # the number of whom it works for
        self.wait = wait  # of a command that waits for its keys, and tries again under one id
        self.database = database
        self.resp = resp
        self.flags = NO_TOUCH if no_touch else PLAIN
        self.id = context.coordinator.next_id() if wait is None else wait.id
        self.number = 0
        self.time_ms = 0
        self.groups: dict[int, dict[bytes, bool]] = {}
        for key, alone in keys.items():
            for shard in self.shards_of(key):
                self.groups.setdefault(shard, {})[key] = alone
        # Of the shards as a whole: or `reads`, `alone`.
        self.mode = b"keys"
        self.lines: dict[int, Line] = {}
        self.epochs: dict[int, int] = {}  # of the shards that it has lines to
        self.in_doubt = False  # a shard has died, and its part can't be run again
        self.prepared: dict[int, Commands] = {}  # the parts that shards hold
        self.ran: dict[int, list[Command]] = {}  # by shard, in undo mode
        self.lookups: dict[int, list[Command]] = {}  # run before the release, as a client's
        self.last_words: dict[int, list[Command]] = {}  # run with the release
        self.usage: list[bytes] = []  # (key, usage) of keys that were lent

    def shards_of(self, key: bytes) -> Iterable[int]:
        """Where to lock a key: in two shards while its slot is open
        (router/worker/commands/open_slots.py)."""
        target = self.shard_client.taker_of(key)
        return (self.shard_of(key),) if target is None else (self.shard_of(key), target)

    def holds(self, shard: int) -> bool:
        """Whether it has locked something in a shard."""
        return shard in self.groups

    def lock_shards(self, shards: Iterable[int], *, alone: bool) -> None:
        """Have these shards locked as a whole: against changes, or alone."""
        self.mode = b"alone" if alone else b"reads"
        for shard in shards:
            self.groups.setdefault(shard, {})

    def line(self, shard: int) -> Line:
        line = self.lines.get(shard)
        if line is None:
            self.epochs[shard] = self.shard_client.epochs[shard]
            line = self.lines[shard] = self.shard_client.open_line(
                shard, self.database, self.resp, self.user, self.client
            )
        return line

    def send(self, shard: int, *runs: Run) -> asyncio.Future[bytes]:
        """Send runs to a participant; the future of their raw replies."""
        if self.flags & UNDO:
            ran = self.ran.setdefault(shard, [])
            ran.append([b"SELECT", b"%d" % self.database])
            ran += [
                command
                for flags, commands in runs
                if (flags & UNDO and not flags & COMMIT) or commands[0][0] == b"SHARDIS.BORROW"
                for command in commands
            ]
        return self.line(shard).send((self.id, self.number, self.time_ms), runs)

    def hop(self, shard: int, *runs: Run) -> Coroutine[Any, Any, list[bytes]]:
        """Send runs to a participant now; awaited, the replies of all their commands but PREPARE's.

        That raises ShardLost, or CommandError if the shard has died before it kept a part.
        """
        return self.answer(self.send(shard, *runs), runs)

    async def answer(self, sent: asyncio.Future[bytes], runs: Iterable[Run]) -> list[bytes]:
        """The replies of runs that were sent. Raises as `hop` does."""
        replies = cut_up(await sent)
        if len(replies) > sum(replies_of(run) for run in runs):
            raise CommandError(LOADING)  # of commands that should only have been kept
        return replies

    async def together(self, hops: Iterable[Coroutine[Any, Any, list[bytes]]]) -> list[list[bytes]]:
        """What several participants answer to hops that were sent; all end, whatever one raises."""
        waiting = deque(hops)
        answers: list[list[bytes]] = []
        problem: Exception | None = None
        try:
            while waiting:
                try:
                    answers.append(await waiting.popleft())
                except Exception as error:
                    problem = problem or error
        finally:
            for hop in waiting:  # this was cancelled
                hop.close()
        if problem is not None:
            raise problem
        return answers

    async def lock(
        self,
        *,
        quiet: Mapping[int, Commands] | None = None,
        reads: Mapping[int, Commands] | None = None,
        parts: Mapping[int, Commands] | None = None,
    ) -> dict[int, list[bytes]]:
        """Hold all keys; what each shard answers to `quiet` and then to `reads`.

        Quiet commands read and leave no trace. Raises CommandError if a shard is not there.
        """
        quiet, reads, parts = quiet or {}, reads or {}, parts or {}
        too_many = sum(len(key) for keys in self.groups.values() for key in keys) > KEY_BYTES_MAX
        if too_many and self.mode in (b"keys", b"reads"):  # the whole shards, then
            changes = any(alone for keys in self.groups.values() for alone in keys.values())
            self.mode = b"alone" if changes else b"reads"
        apart = {shard for shard, looks in quiet.items() if size_of(looks) > LOCKING_BYTES_MAX}

        def ask(shard: int, waits: bool) -> list[Run]:
            keys = [
                word
                for key, alone in self.groups[shard].items()
                for word in (key, b"w" if alone else b"r")
                if not too_many
            ]
            how = b"wait" if waits else b"try"
            lock, looks = [[b"SHARDIS.LOCK", how, self.mode, *keys]], quiet.get(shard, ())
            if self.wait is not None and self.wait.moves:
                lock.append(self._order(self.groups[shard]))
            runs: list[Run] = [(LOCKS | QUIET | NO_TOUCH, [*lock, *looks])]
            if shard in apart:
                runs = [(LOCKS | QUIET | NO_TOUCH, lock), (QUIET | NO_TOUCH, looks)]
            if shard in reads:
                runs.append((self.flags, reads[shard]))
            if shard in parts:
                runs.append((PREPARE | self.flags, parts[shard]))
            return runs

        answers = await self._grant(sorted(self.groups), ask)
        self.prepared = dict(parts)
        return answers

    async def lock_more(self, named: Mapping[int, Commands]) -> dict[int, list[bytes]] | None:
        """Lock the keys of these commands and run them quietly; None if that would have to wait."""
        with self._asking(named):
            answers = await self._ask_all(
                sorted(named), lambda shard, _: [(LOCK_NAMED, named[shard])], False
            )
        if any(answer[0] == REFUSED for answer in answers.values()):
            return None
        for answer in answers.values():
            self._require_grant(answer)
        return {shard: answer[1:] for shard, answer in answers.items()}

    async def execute(
        self,
        parts: Mapping[int, Commands],
        *,
        writes: bool,
        keys: Collection[bytes] = (),
    ) -> dict[int, list[bytes]]:
        """Run a part in each shard, with the keys of its commands locked in all; their replies.

        A command without keys has the whole shard locked: against changes, or alone if it writes.
        keys: all of them, if there are any. Raises CommandError if a shard is not there, or
        ShardLost as `commit` does.
        """
        if any(size_of(commands) > LOCKING_BYTES_MAX for commands in parts.values()):
            return await self._execute_large(parts, writes, keys)
        kind = LOCKS | KEYS | self.flags | (PREPARE if writes else PLAIN)

        def ask(shard: int, waits: bool) -> list[Run]:
            return [(kind | (WAIT if waits else PLAIN), parts[shard])]

        answers = await self._grant(sorted(parts), ask)
        if not writes:
            return answers
        self.prepared = dict(parts)
        return await self.commit()

    async def _execute_large(
        self, parts: Mapping[int, Commands], writes: bool, keys: Collection[bytes]
    ) -> dict[int, list[bytes]]:
        """The same for parts that may come late, by the bulk link: the locks are asked for before.

        Otherwise shards would see requests in different orders, and wait for one another.
        """
        for key in keys:
            self.groups.setdefault(self.shard_of(key), {})[key] = writes
        if not keys:
            self.lock_shards(parts, alone=writes)
        if not writes:
            return await self.lock(reads=parts)
        await self.lock(parts=parts)
        return await self.commit()

    async def read_beside(self, shard: int, commands: Commands, *, waits: bool) -> list[bytes]:
        """Run reads in one more shard, as `execute` does; nothing if it has to wait, but may not.

        Raises CommandError if the shard is not there.
        """
        run = (LOCKS | KEYS | self.flags | (WAIT if waits else PLAIN), commands)
        # A cross-shard write that waits in an earlier shard may already have run in this one.
        check = (QUIET, [self._order()])
        with self._asking((shard,)):
            earlier = [self.hop(other, check) for other in self.lines]
            answer, *orders = await self.together([self.hop(shard, run), *earlier])
        if not waits and (answer[0] == REFUSED or any(order_of(one)[0] for (one,) in orders)):
            return []
        self._require_grant(answer)
        return answer[1:]

    @contextmanager
    def _asking(self, shards: Iterable[int]) -> Iterator[None]:
        """While these are asked for locks. Raises CommandError if one can't take part, then too."""
        self.shard_client.require(shards)
        self.context.asking.add(self)
        try:
            yield
        finally:
            self.context.asking.discard(self)

    def give_up(self) -> None:
        """Have whoever waits for a shard that can't take part now hear of that."""
        absence = self.context.dispatcher.absence_of(self.lines)
        if absence is not None:
            for line in self.lines.values():
                line.give_up(ShardAbsent(absence))

    async def _grant(
        self, shards: Sequence[int], ask: Callable[[int, bool], list[Run]]
    ) -> dict[int, list[bytes]]:
        """Acquire all locks.

        The answers of each but for its clock. Raises CommandError if a shard is not there.
        """
        with self._asking(shards):
            answers = await self._ask_in_turn(shards, ask)
        for answer in answers.values():
            self._require_grant(answer)
        return {shard: answer[1:] for shard, answer in answers.items()}

    async def _ask_in_turn(
        self, shards: Sequence[int], ask: Callable[[int, bool], list[Run]]
    ) -> dict[int, list[bytes]]:
        """All answers of each, the clock first, or what refuses."""
        # Shards see all requests in one order, so waiting cannot deadlock. The exception is a
        # blocked command, for which a shard may already have taken locks.
        waits = self.wait is None or not self.wait.registered
        answers = await self._ask_all(shards, ask, waits)
        overtaken = self._is_overtaken(answers)
        if not waits and (overtaken or any(answer[0] == REFUSED for answer in answers.values())):
            granted = [shard for shard, answer in answers.items() if answer[0] != REFUSED]
            if self.wait is not None:
                self.wait.pause(self, granted)
            self.let_go(granted)
            self.last_words.clear()
            self.lookups.clear()
            answers = await self._ask_all(shards, ask, True)
            self._is_overtaken(answers)
        return answers

    def _is_overtaken(self, answers: dict[int, list[bytes]]) -> bool:
        """Remove the replies to SHARDIS.ORDER; whether they rule out the locks just granted.

        A woken command comes before the requests that wait behind its reserved keys. It cannot
        also come after them, or after later ones, in another shard.
        """
        if self.wait is None or not self.wait.moves:
            return False
        orders = [order_of(answer.pop(1)) for answer in answers.values()]
        return any(0 < waiting <= used for (waiting, _), (_, used) in permutations(orders, 2))

    def _order(self, keys: Iterable[bytes] = ()) -> list[bytes]:
        return [b"SHARDIS.ORDER", b"%d" % len(self.shard_client.epochs), *keys]

    async def _ask_all(
        self, shards: Sequence[int], ask: Callable[[int, bool], list[Run]], waits: bool
    ) -> dict[int, list[bytes]]:
        """Ask all of them at once; their answers."""
        asked = {shard: ask(shard, waits) for shard in shards}
        sent = [(self.send(shard, *runs), runs) for shard, runs in asked.items()]
        answers = await self.together(self.answer(*one) for one in sent)
        return dict(zip(shards, answers, strict=True))

    def _require_grant(self, answer: list[bytes]) -> None:
        """Take the clock of a shard that grants its locks. Raises CommandError if it does not."""
        if answer[0] == REFUSED:  # the shard is another incarnation by now
            raise CommandError(LOADING)
        if is_error(answer[0]):
            raise CommandError(answer[0][1:-2])
        self.time_ms = max(self.time_ms, integer(answer[0]))

    async def bring(
        self, lent: Mapping[bytes, bytes], to: int, origin: tuple[int, bytes] | None = None
    ) -> dict[bytes, bytes]:
        """Bring lent keys, given by LEND's answers, to a participant; the small ones, for `commit`.

        Large ones go there now, piece by piece, and others have their turns in between. Raises
        CommandError if a shard is not there any more.
        origin: the shard and name under which a computed value was lent.
        """
        small = {}
        for key, answer in lent.items():
            if answer.startswith(b":"):
                await self._bring_large(key, to, *(origin or (self.shard_of(key), key)))
            else:
                small[key] = bulk(answer)
        return small

    async def _bring_large(self, key: bytes, to: int, source: int, name: bytes) -> None:
        while True:
            (answer,) = await self.hop(source, (PLAIN, [[b"SHARDIS.PIECE", name]]))
            piece = bulk(answer)
            if not piece:
                return
            (answer,) = await self.hop(to, (PLAIN, [[b"SHARDIS.BORROW", key, piece]]))
            if answer != OK:
                raise CommandError(LOADING)

    async def commit(
        self,
        parts: Mapping[int, Commands] | None = None,
        *,
        borrowed: Mapping[int, Mapping[bytes, bytes]] | None = None,
    ) -> dict[int, list[bytes]]:
        """Execute the parts: these, and those that came with the locks. The replies of each.

        `borrowed` are the parcels that a part needs of other shards' keys. Raises ShardLost if it
        is unknown whether the transaction has happened, or what all of its parts have answered.
        """
        parts, borrowed = parts or {}, borrowed or {}
        if self.wait is not None and self.wait.session.closed:
            raise ClientGone
        self._require_participants()
        with self.context.committing():
            return await self._execute_parts(parts, borrowed)

    def _require_participants(self) -> None:
        """Raises CommandError if a shard has died since it was first spoken to."""
        if any(self.shard_client.epochs[shard] != epoch for shard, epoch in self.epochs.items()):
            raise CommandError(LOADING)

    async def _execute_parts(
        self,
        parts: Mapping[int, Commands],
        borrowed: Mapping[int, Mapping[bytes, bytes]],
    ) -> dict[int, list[bytes]]:
        self.number = self.context.coordinator.next_number(len({*parts, *self.prepared}))
        agent = next(iter(parts), None)
        others = [shard for shard in parts if shard != agent]
        if others:
            await self.together(
                self.hop(
                    shard, *loan(borrowed.get(shard, {})), (PREPARE | self.flags, parts[shard])
                )
                for shard in others
            )
        replies: dict[int, list[bytes]] = {}
        if agent is not None:
            loans = loan(borrowed.get(agent, {}))
            try:
                answer = await self.hop(agent, *loans, (COMMIT | self.flags, parts[agent]))
                replies[agent] = answer[sum(len(run[1]) for run in loans) :]
                self.require(replies[agent])
            except (ShardLost, CommandError):
                if self.context.coordinator.debts is not None:
                    self.context.coordinator.debts.disown(agent, self.number)
                raise
        rest = {**self.prepared, **{shard: parts[shard] for shard in others}}
        lent = {shard: [run[1][0] for run in loan(keys)] for shard, keys in borrowed.items()}
        # As many COMMITs as each part has commands: all are answered.
        answers = await self.together(
            self._execute(
                shard,
                (COMMIT | self.flags, [[b"SHARDIS.COMMIT"]] * len(commands)),
                [*lent[shard], *commands] if shard in lent else commands,
            )
            for shard, commands in rest.items()
        )
        return {**replies, **dict(zip(rest, answers, strict=True))}

    def _execute(
        self, shard: int, run: Run, commands: Commands
    ) -> Coroutine[Any, Any, list[bytes]]:
        """Send COMMIT to a shard; awaited, its answer.

        That raises ShardLost; then the shard executes these commands when it is back.
        """
        return self._executed(self.send(shard, run), shard, run, commands)

    async def _executed(
        self, sent: asyncio.Future[bytes], shard: int, run: Run, commands: Commands
    ) -> list[bytes]:
        try:
            answer = await self.answer(sent, [run])
            self.require(answer)
        except (ShardLost, CommandError):
            self._owe(shard, commands)
            raise
        return answer

    def begin_undoable(self) -> None:
        """Run commands one by one from now on, each of which can be put back until `keep`."""
        self.flags |= UNDO

    async def keep(self) -> None:
        """Commit what has run in undo mode, in all shards. Raises ShardLost if one has died."""
        self._require_participants()
        self.number = self.context.coordinator.next_number(len(self.lines))
        with self.context.committing():
            keep: Run = (COMMIT | UNDO | NO_TOUCH, [[b"SHARDIS.COMMIT"]])
            await self.together(
                self._execute(shard, keep, self.ran.get(shard, [])) for shard in self.lines
            )

    def _owe(self, shard: int, commands: Commands) -> None:
        """A shard has died that was to execute these: it does so before it serves again."""
        coordinator = self.context.coordinator
        if coordinator.debts is None or not coordinator.logged:
            return
        if size_of(commands) > OWED_BYTES_MAX or any(
            command[0].upper() in UNREPEATABLE for command in commands
        ):
            self.in_doubt = True
            coordinator.debts.doubt(shard, self.number)
        else:
            raw = b"".join(map(encode, commands))
            coordinator.debts.owe(shard, self.number, self.time_ms, self.database, raw)

    def require(self, answer: list[bytes]) -> None:
        """A shard that has died meanwhile, or forgotten the transaction, can't have executed it."""
        if answer and (answer[0] == REFUSED or answer[0] == b"-%b\r\n" % LOADING):
            raise ShardLost

    def let_go(self, shards: object = None) -> None:
        """Send RELEASE to these participants without waiting; what comes after finds it done."""
        for shard in list(self.lines) if shards is None else shards:  # type: ignore[attr-defined]
            words = [*self.last_words.get(shard, ()), [b"SHARDIS.RELEASE", *self.usage_in(shard)]]
            label = (self.id, self.number, self.time_ms)
            runs = [(RELEASE | NO_TOUCH, words)]
            if shard in self.lookups:
                runs.insert(0, (self.flags, self.lookups[shard]))
            self.lines[shard].send(label, runs).add_done_callback(asyncio.Future.exception)

    def release(self) -> None:
        """Let everything go. Lines end when that has been answered."""
        if self.wait is not None:
            self.wait.before_release(self)
        if not self.in_doubt:  # else all shards are about to load their logs
            self.let_go()
        for line in self.lines.values():
            line.close()

    def usage_in(self, shard: int) -> list[bytes]:
        pairs = zip(self.usage[::2], self.usage[1::2], strict=True)
        return [word for pair in pairs if self.shard_of(pair[0]) == shard for word in pair]


def order_of(reply: bytes) -> list[int]:
    """The two positions in a reply to SHARDIS.ORDER; zeros if it was refused."""
    return [0, 0] if is_error(reply) else [integer(item) for item in elements(reply) or ()]


def size_of(commands: Commands) -> int:
    """The bytes of all their words."""
    return sum(len(word) for command in commands for word in command)


def loan(parcels: Mapping[bytes, bytes]) -> list[Run]:
    """The runs that hand small parcels over."""
    return [(PLAIN, [[b"SHARDIS.BORROW", key, parcel]]) for key, parcel in parcels.items()]


def bulk(answer: bytes) -> bytes:
    """What a bulk string holds. Raises CommandError if a shard has died instead of giving one."""
    if not answer.startswith(b"$"):
        raise CommandError(LOADING)
    return answer[answer.index(b"\r\n") + 2 : -2]
