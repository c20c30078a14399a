"""Runs one round in the shards, atomically and with as few round trips as it allows.

The shards' replies drive it. A task would cost more than applying a typical round does, so only a
step gets one.
"""

from operator import itemgetter

from protocol.errors import CommandError
from protocol.replies import replies
from replication.replica.parts import APPLIED, APPLY, ORDERED
from router.worker.replica.outcome import outcome_of
from router.worker.replica.steps import run_step
from router.worker.transactions import async_transaction
from router.worker.transactions.merge import integer
from router.worker.transactions.scope import Shards
from router.worker.transactions.shard_client import ShardLost

cimport cython
from libc.stdint cimport uint16_t, uint32_t

from protocol.envelope cimport RUN_AT_ONCE, RUN_LOCKS, RUN_NO_TOUCH, RUN_QUIET, RUN_UNDO
from protocol.timestamps cimport latest
from replication.replica.round cimport Round
from router.worker.transactions.transaction cimport Caller, Transaction, queue_of
from sessions.core.session cimport Session

ADD_PIECE = b"SHARDIS.ADDPIECE"
APPLY_PIECES = b"SHARDIS.APPLYPIECES"
STATS = b"SHARDIS.STATS"
LOCK = [b"SHARDIS.LOCK", b"wait", async_transaction.EXCLUSIVE]


class NotStarted(Exception):
    """A shard is down, busy or stuck. Nothing has run, so the round can be retried."""


class LargeOperands(Exception):
    """The round was rolled back, because it would have copied these keys."""

    def __init__(self, keys):
        self.keys = keys


def is_dependent(Round round not None):
    return round.waves > 1 or bool(round.steps)


def failures_in(bytes reply not None):
    """For a round without locks. Raises NotStarted, or ShardLost if the outcome is unknown."""
    if reply.startswith((b"-BUSY", b"-LOADING")):
        raise NotStarted
    return outcome_of(reply).failures


@cython.final
cdef class RoundRunner(Transaction):
    """Runs one round as a transaction. `check` raises BadData if a failure is fatal.

    A large round calls `release_input` once it is sure not to be retried.
    """

    cdef object host, check, release_input, on_end
    cdef Session session
    cdef Round round
    cdef object steps           # a generator; it yields None for a round trip, or a coroutine
    cdef bint is_undoable, is_granted
    cdef list announcements
    cdef readonly list failures  # that were committed unchecked

    def __init__(self, host, Session session not None, Round round not None, check, release_input,
                 *, bint may_fail):
        Transaction.__init__(self, host.transactions.pool)
        self.caller = Caller(
            False, False, 0, session.resp, session.permissions.number, session.id, 0, False)
        self.keeps_locks = True
        self.host, self.session, self.round = host, session, round
        self.check, self.release_input = check, release_input
        self.is_undoable = may_fail or is_dependent(round) or round.is_large
        self.announcements = []
        self.failures = []

    def start(self, on_end):
        """Queue the first requests, which the caller flushes. Raises NotStarted.

        `on_end` later gets None after the commit; NotStarted; LargeOperands or BadData after a
        rollback; or ShardLost if the outcome is unknown.
        """
        if self.dispatcher.absence_of(self.round.shards) is not None:
            raise NotStarted
        self.on_end = on_end
        self.begin()
        self.host.barriers.add(self)    # pauses and slot moves wait for these
        self.host.transactions.asking.add(self)
        self.steps = run_undoable(self) if self.is_undoable else run_plain(self)
        next(self.steps)
        self.on_answered = self._resume

    def give_up(self):
        """Stop waiting for locks if a shard is unavailable: readers may be waiting for others."""
        if self.dispatcher.absence_of(self.round.shards) is not None:
            end(self, NotStarted())

    def _resume(self):
        try:
            while (step := next(self.steps)) is None and self.is_answered():
                pass
        except StopIteration:
            end(self, None)
        except Exception as error:
            end(self, error)
        else:
            if step is None:
                self.on_answered = self._resume
            else:
                self.host.spawn(self._await_step(step))

    async def _await_step(self, step):
        try:
            note(self, await step)
        except Exception as error:
            end(self, error)
        else:
            self._resume()
        self.host.schedule_flush()


cdef int end(RoundRunner runner, error) except -1:
    if isinstance(error, (CommandError, ShardLost)):
        error = ShardLost() if runner.is_granted else NotStarted()
    runner.steps = runner.round = runner.release_input = None   # a step's scope may outlive it
    runner.release()
    runner.host.transactions.asking.discard(runner)
    runner.host.barriers.discard(runner)
    on_end, runner.on_end = runner.on_end, None     # it refers to the runner
    on_end(error)
    return 0


# Requests and replies

cdef int send_one(RoundRunner runner, shard, uint16_t flags, list command) except -1:
    return runner.send(shard, flags, queue_of(runner.dispatcher.table, (command,)))


cdef int send_to_all(RoundRunner runner, uint16_t flags, list command) except -1:
    for shard in runner.round.shards:
        send_one(runner, shard, flags | RUN_QUIET | RUN_NO_TOUCH, command)
    return 0


cdef dict take_replies(RoundRunner runner):
    """By shard; the first time without the grants. Raises ShardLost."""
    cdef dict found = {shard: replies(runner.replies_of(shard)) for shard in runner.participants}
    async_transaction.checked(found)
    if not runner.is_granted:
        for some in found.values():
            clock = (<list>some).pop(0)
            if not (<bytes>clock).startswith(b":"):
                raise ShardLost
            runner.time_ms = latest(runner.time_ms, integer(clock))
        pass_locks(runner)
    return found


cdef int pass_locks(RoundRunner runner) except -1:
    """From now on the round cannot be given up or retried."""
    runner.is_granted = True
    runner.host.transactions.asking.discard(runner)
    return 0


cdef dict commands_of(RoundRunner runner, uint32_t wave, dict sent):
    """The command that runs each shard's part. `sent` has the lengths of those sent in pieces."""
    cdef list options = [ORDERED] if runner.round.is_ordered else []
    return {
        shard: [APPLY_PIECES, b"%d" % sent[shard], *options] if shard in sent
        else [APPLY, part, *options]
        for shard, part in runner.round.parts(wave).items()
    }


cdef object note(RoundRunner runner, outcome):
    runner.failures += outcome.failures
    runner.announcements += outcome.announcements
    return outcome


# The protocols

def announce(RoundRunner runner, uint16_t flags):
    """Publish the events and messages so far from one shard, in the order of the stream."""
    if runner.announcements:
        runner.announcements.sort(key=itemgetter(0))
        part = b"".join([text for _, text in runner.announcements])
        runner.announcements = []
        send_one(runner, min(runner.round.shards), flags, [APPLY, part])
        yield
        take_replies(runner)


def run_plain(RoundRunner runner):
    """A single wave, which is not expected to fail."""
    coordinator = runner.dispatcher.coordinator
    runner.stage({shard: queue_of(runner.dispatcher.table, (command,))
                  for shard, command in commands_of(runner, 0, {}).items()}, 0, -1)
    if (coordinator.orders_all and not coordinator.logged and not runner.round.is_ordered
            and len(runner.parts) > 1 and runner.can_commit()):
        commit_in_one_phase(runner)
        yield
        found = [runner.replies_of(shard) for shard in runner.parts]
    else:
        send_to_all(runner, RUN_LOCKS, LOCK)
        runner.prepare()
        yield
        take_replies(runner)
        runner.commit()
        yield
        found = runner.outcome().values()
    for reply in found:
        if reply != APPLIED:
            note(runner, outcome_of(reply))
    yield from announce(runner, 0)


cdef int commit_in_one_phase(RoundRunner runner) except -1:
    """Like an MSET: the global order hides half a round, and the journal outlives this process.

    Replication is no obstacle here, because chained replicas get the primary's own bytes.
    """
    pass_locks(runner)
    runner.is_released = True
    runner.number = runner.dispatcher.coordinator._next_number(len(runner.parts))
    runner.journaled = []
    for shard, part in runner.parts.items():
        runner.send(shard, RUN_AT_ONCE, part)
        runner.journaled.append(runner.dispatcher.journal_last_run(shard))
    return 0


def run_undoable(RoundRunner runner):
    cdef Round round = runner.round
    send_to_all(runner, RUN_LOCKS, LOCK)
    if round.assumed_small:
        send_to_all(runner, 0, [STATS, b"SAVE"])
    if round.is_large:
        yield
        take_replies(runner)
        if not round.assumed_small:
            runner.release_input()
    for wave in range(round.waves):
        yield from run_wave(runner, wave)
        if wave in round.steps:
            yield from announce(runner, RUN_UNDO)
            yield run_step(scope_of(runner), *round.steps[wave])
    runner.check(runner.failures)
    runner.failures = []
    yield from announce(runner, RUN_UNDO)
    runner.stage_undo()
    runner.commit()
    yield
    runner.outcome()


def run_wave(RoundRunner runner, uint32_t wave):
    cdef Round round = runner.round
    cdef dict sent = {}, commands, found
    cdef list large = []
    for shard, piece in round.take_pieces(wave) if round.is_large else ():
        offset = sent.get(shard, 0)
        runner.forgo_redo(shard)
        send_one(runner, shard, RUN_UNDO, [ADD_PIECE, b"%d" % offset, piece])
        sent[shard] = offset + len(piece)
        yield
        take_replies(runner)
    commands = commands_of(runner, wave, sent)
    for shard, command in commands.items():
        send_one(runner, shard, RUN_UNDO, command)
    yield
    found = take_replies(runner)
    for shard in commands:
        reply = found[shard].pop()
        exported = b"" if reply == APPLIED else note(runner, outcome_of(reply)).exported
        large += round.answered(wave, shard, replies(exported))
    if large:
        send_to_all(runner, 0, [STATS, b"RESTORE"])
        yield
        take_replies(runner)
        raise LargeOperands(large)


cdef object scope_of(RoundRunner runner):
    """The shards as a step sees them: all locked, and in undo mode."""
    shards = Shards(runner.host.services, runner.session)
    shards.needs.add_server(exclusive=True)
    locks = {shard: {} for shard in runner.round.shards}
    shards.transaction = async_transaction.AsyncTransaction(
        shards.context, locks, async_transaction.EXCLUSIVE, shards, granted=runner)
    shards.transaction.begin_undo()
    return shards
