"""The clients of a worker that are blocked on keys of several shards.

A `Wait` alternates between attempts (attempts.pyx) and being blocked. It keeps its places in the
shards' wait queues until it ends: by a reply, its timeout, CLIENT UNBLOCK, a disconnection or a
shard's crash. If this worker dies, the shards drop its places and reservations
(router/control/supervisor/fence).

While one of its slots is held for a move, a wait is *displaced* and declines wake-ups
(handover.py). So is one that is woken during a long pause of writes, until the pause ends.

Pauses and slot moves wait for attempts, which are among the host's `barriers`, but not for blocked
clients. A session is resumed only from a reply or from the event loop, never from its own parser.
"""

from collections import deque
from actors.ipc.pressure import PRESSURE
from contextlib import suppress

from protocol.commands import F
from protocol.errors import UNBLOCKED, CommandError
from router.common.paths import RequestPath
from router.worker.blocking.attempts import attempt
from router.worker.blocking.fences import Fences
from router.worker.blocking.timeouts import Timeouts
from router.worker.transactions.merge import is_null, null
from router.worker.transactions.shard_client import ShardAbsent, ShardLost
from router.worker.dispatch.move_guard import publish_links
from router.worker.transactions.async_transaction import ClientGone
from sessions.core.dispatcher import SHARD_AWAY
from sessions.host.barriers import Rejected
from shards.arguments.timeouts import timeout_index

cimport cython
from libc.stdint cimport int32_t, int64_t, uint32_t

from actors.ipc.departures cimport has_departed, note_departure
from protocol.cross cimport CROSS_FIRST_NON_EMPTY, CROSS_MOVE_MANY, CROSS_PER_STREAM, is_move
from protocol.envelope cimport RUN_NO_TOUCH
from protocol.native cimport CLOCK_MONOTONIC, clock_ns
from protocol.slots cimport SLOTS, key_slot
from protocol.table cimport CommandSpec
from router.worker.blocking.cells cimport Cells
from router.worker.blocking.request cimport Request
from router.worker.dispatch.dispatch cimport WorkerDispatcher
from router.worker.dispatch.move_guard cimport count_links
from router.worker.transactions.transaction cimport Caller, Pool
from sessions.core.session cimport Session
from sessions.net.hangups cimport watch_session

ATTEMPTS_MAX = 256              # in flight without a reservation; more are queued
VALID_OPTIONS_MAX = 1024
ABSENCE_SECONDS = 0.1           # between attempts while a shard is unavailable
POLL_SECONDS = 0.02             # between attempts while a key can appear in either of two shards
PAUSED_RESERVATION_SECONDS = 0.05   # so that a short pause lets nobody overtake a woken client
YIELD_SECONDS_MAX = 0.1         # for moves that the same EXEC woke, which may need this one's key

REROUTE = b"reroute"
"""In place of a reply: the command is to be parsed again."""

cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_DENYOOM = F.DENYOOM

cdef class BlockedClients


@cython.final
cdef class Wait(Request):
    cdef BlockedClients blocked
    cdef list original_args
    cdef list published         # the slots of a pop's or move's keys, once it has blocked
    cdef object steps           # the attempt in flight; or None
    cdef bint is_parsed
    cdef bint is_blocked        # between attempts
    cdef bint has_blocked
    cdef bint is_counted        # towards ATTEMPTS_MAX
    cdef bint is_woken          # since its last attempt began
    cdef bint is_answered_early  # its attempt is still releasing locks
    cdef bint gives_hint
    cdef readonly bint is_returned      # it was blocked in a shard before
    cdef bytes ending           # its reply, unless the attempt in flight finds something
    cdef list unblockers        # (reply, future) of each CLIENT UNBLOCK; or None
    cdef object yield_timer     # while it has a reservation, and lets earlier moves go first
    cdef bint has_yielded
    cdef object pause_timer     # while it has a reservation in a pause
    cdef int64_t elapsed_ns     # that shards have spent executing its attempts

    @property
    def slots(self):
        return {key_slot(key, len(key)) for key in self.keys}

    cpdef bint uses(self, bytes slots, int mark=0) except -1:
        """Whether one of its slots has this mark in a mask; by default any. O(keys)"""
        cdef const unsigned char *marks = slots
        cdef bytes key
        cdef int found
        for key in self.keys:
            found = marks[key_slot(key, len(key))]
            if found and (mark == 0 or found == mark):
                return True
        return False

    cdef bint has_open_slot(self) except -1:
        open_slots = self.dispatcher.open_slots
        return open_slots is not None and not self.slots.isdisjoint(open_slots)

    cdef object options(self):
        """The arguments that only its handler can validate; None if it has none."""
        if self.strategy == CROSS_MOVE_MANY:
            at = timeout_index(self.command, self.args)
            return (self.command.id, *self.args[3:at], *self.args[at + 1:])
        if self.strategy != CROSS_FIRST_NON_EMPTY or not self.command.keys[0].count_at:
            return None
        return (self.command.id, *self.args[self.keys_at + len(self.keys):])

    cdef int check_acl(self) except -1:
        """The user may have lost the right to the command while it was blocked."""
        cdef Session session = self.session
        if session.permissions.limited:
            denial = session.accounts.refuse_waiting(
                session.permissions.number, self.original_args, session.id, session)
            if denial is not None:
                raise Rejected(denial)
        return 0

    # Attempts

    cdef int request_attempt(self) except -1:
        cdef BlockedClients blocked = self.blocked
        self.is_woken = self.has_yielded = False
        blocked.barriers.add(self)
        if self.takes and self.shards:      # others wait for its reserved keys
            return self.start()
        if blocked.in_flight >= blocked.attempts_max:
            blocked.queued.append(self)
            return 0
        return self.start_counted()

    cdef int start_counted(self) except -1:
        self.is_counted = True
        self.blocked.in_flight += 1
        return self.start()

    cdef int start(self) except -1:
        cdef BlockedClients blocked = self.blocked
        self.time_ms = self.number = self.is_committed = 0
        try:
            self.check_acl()
            if (self.has_blocked and self.dispatcher.table.specs[self.command.id].flags
                    & FLAG_DENYOOM and self.dispatcher.memory_full()):
                raise CommandError(PRESSURE.oom_error)
            options = None if self.queued_ns else self.options()
            if not self.is_parsed or self.has_open_slot() or (
                    options is not None and options not in blocked.valid_options):
                if self.has_blocked and has_departed(self.dispatcher.sequencer, self.session.id):
                    raise ClientGone
                self.leave()
                blocked.host.spawn(self._run_stepwise())
                return 0
            self.steps = attempt(
                self, self.dispatcher.coordinator.replicated, blocked.recording, blocked.probes)
            next(self.steps)
            self.on_answered = self._step
        except Exception as error:
            self.abort_soon(error)
        return 0

    cdef int abort_soon(self, error) except -1:
        self.steps = self.on_answered = None
        self.blocked.call_soon(self._abort, error)
        return 0

    def _step(self):
        try:
            next(self.steps)
            while self.is_answered():
                next(self.steps)
        except StopIteration as stop:
            reply = stop.value
        except Exception as error:
            return self._abort(error)
        else:
            self.on_answered = self._step
            if self.reply is not None and not self.is_answered_early:
                self.answer_early(self.reply)
            return
        if reply is None:
            self.end_attempt()
            self.block()
        elif self.is_committed and not self.is_answered():
            # A pause must wait for the release, which may serve the next client in line.
            self.steps = iter(())
            self.on_answered = self._finish_early_answer
            if not self.is_answered_early:
                self.answer_early(reply)
        else:
            self.end_attempt()
            self.finish(reply, None)

    def _finish_early_answer(self):
        self.end_attempt()
        self.end()

    async def _run_stepwise(self):
        """For invalid arguments, new options, and keys that may be in either of two shards."""
        cdef BlockedClients blocked = self.blocked
        try:
            reply, self.args = await blocked.run_stepwise(self.session, self.command, self.args)
        except Exception as error:
            self._abort(error)
        else:
            if not is_null(reply) or not self.is_parsed:
                self.end_attempt()
                self.finish(reply, None)
            else:
                if len(blocked.valid_options) >= VALID_OPTIONS_MAX:
                    blocked.valid_options.clear()
                blocked.valid_options.add(self.options())
                self.end_attempt()
                if self.has_open_slot():
                    self.put_off(POLL_SECONDS)
                    self.block()
                else:
                    self.request_attempt()
        blocked.host.schedule_flush()

    def _abort(self, error):
        self.is_registering = False
        self.end_attempt()
        if isinstance(error, ShardAbsent) and self.has_blocked:
            self.put_off()      # as in Redis, that is no reason to stop waiting
            self.block()
        else:
            self.finish(None, error)

    cdef int end_attempt(self) except -1:
        cdef BlockedClients blocked = self.blocked
        self.steps = None
        self.elapsed_ns += self.executed_ns()
        self.release()
        blocked.barriers.discard(self)
        blocked.releasing -= self.is_answered_early
        if self.is_counted:
            self.is_counted = False
            blocked.in_flight -= 1
            if blocked.queued:
                (<Wait>blocked.queued.popleft()).start_counted()
        return 0

    # Blocked

    cdef int block(self) except -1:
        cdef BlockedClients blocked = self.blocked
        if self.timeout_ms and not self.has_blocked:
            blocked.timeouts.add(self.id, self.timeout_ms / 1000.0)
        if not self.has_blocked:
            self.publish(1, False)
        self.is_blocked = self.has_blocked = True
        self.queued_ns = self.queued_ns or clock_ns(CLOCK_MONOTONIC)
        blocked.count += 1
        self.session.begin_waiting()
        return self.review()

    cdef int publish(self, int change, bint has_moved) except -1:
        """Tell all workers that it has blocked (1) or ended (-1); see fences.pyx."""
        if change > 0 and self.is_parsed and self.strategy != CROSS_PER_STREAM:
            self.published = [key_slot(key, len(key)) for key in self.keys]
        if self.published is None:
            return 0
        if is_move(self.strategy):
            source, target = self.published
            if has_moved:
                self.blocked.fences.end_move(source, target)
            else:
                self.blocked.fences.count_move(source, target, change)
        else:
            count_links(self.dispatcher, self.published, change)
        return 0

    cdef int unblock(self) except -1:
        if self.is_blocked:
            self.is_blocked = self.session.waits_for_keys = False
            self.blocked.count -= 1
        if self.pause_timer is not None:
            self.pause_timer.cancel()
            self.pause_timer = None
        return 0

    cdef int review(self) except -1:
        """React to whatever has happened while it is blocked."""
        if not self.is_blocked:
            return 0
        cdef bint ends = self.is_lost or self.ending is not None or self.unblockers
        if (ends or self.is_woken or self.is_postponed()) and self.is_being_served():
            return 0
        if ends:
            self.blocked.call_soon(self._end_blocked)
            return 0
        self.hold()
        if not self.is_woken:
            return 0
        if self in self.blocked.displaced:
            self.is_woken = False
            self.decline()
        elif not self.is_postponed():
            if not self.yields():
                self.unblock()
                self.request_attempt()
        elif self.pause_timer is None:
            self.pause_timer = self.blocked.loop.call_later(
                PAUSED_RESERVATION_SECONDS, self._step_back)
        return 0

    cdef bint yields(self) except -1:
        """Whether a woken move must wait for those whose sources its EXEC has filled earlier."""
        cdef BlockedClients blocked = self.blocked
        if (is_move(self.strategy) and not self.has_yielded
                and blocked.fences.earlier_sources(*self.keys)):
            self.has_yielded = True
            self.yield_timer = blocked.loop.call_later(YIELD_SECONDS_MAX, self._end_yield)
            blocked.host.spawn(self._await_earlier_moves(self.yield_timer))
        return self.yield_timer is not None

    async def _await_earlier_moves(self, timer):
        fences, call = self.blocked.fences, self.blocked.host.shard_client.call
        with suppress(CommandError, ShardLost):
            for slot in fences.earlier_sources(*self.keys):
                ask = [b"SHARDIS.WAKING", b"%d" % slot]
                while self.yield_timer is timer and slot in fences.earlier_sources(*self.keys):
                    if await call(self.dispatcher.shard_of(slot), ask) != b":1\r\n":
                        break
        if self.yield_timer is timer:
            self._end_yield()

    def _end_yield(self):
        self.yield_timer.cancel()
        self.yield_timer = None
        self.review()
        self.blocked.host.schedule_flush()

    cdef bint is_being_served(self) except -1:
        """Revoke its delegation; True if that is too late."""
        return self.revoke() >= 0

    def _review(self):
        self.review()

    def _end_blocked(self):
        if not self.is_blocked:
            return
        if self.is_lost:
            return self.finish(None, ShardLost())
        if self.ending is not None:
            return self.finish(self.ending, None)
        while self.unblockers:
            reply, future = self.unblockers.pop(0)
            if not future.done():
                future.set_result(True)
                return self.finish(reply, None)
        self.review()

    def wake(self):
        """Try again, though no shard may have reserved keys for it."""
        self.is_woken = True
        self.review()
        self.blocked.host.schedule_flush()

    def put_off(self, seconds=ABSENCE_SECONDS):
        """Leave the queues, and try again a little later."""
        self.leave()
        self.is_woken = False
        self.blocked.loop.call_later(seconds, self.wake)

    def stop(self, bytes reply not None):
        """Answer this, unless an attempt in flight finds something."""
        self.ending = reply
        self.review()

    # Pauses and slot moves

    cdef bint is_postponed(self) noexcept:
        """A pause does not wait for blocked clients, so they must not write until it ends."""
        return self.blocked.is_paused and self.takes

    def _step_back(self):
        """The pause goes on: unlock the keys for readers, but stay in line."""
        self.pause_timer = None
        if self.is_woken and self.is_postponed():
            self.blocked.displaced.setdefault(self, True)
            self.is_woken = False
            self.decline()

    @property
    def is_held(self):
        held = self.blocked.held
        return held is not None and self.uses(held)

    cdef int hold(self) except -1:
        """Displace it if one of its slots is held. It keeps its places in shards that stay."""
        held = self.blocked.held
        if (held is not None and self.is_held and self not in self.blocked.displaced
                and not self.is_being_served()):
            self.blocked.displaced[self] = self.is_undisturbed = False
            if SHARD_AWAY in held and self.uses(held, SHARD_AWAY):
                self.leave()
                self.is_woken = False
        return 0

    def take_places(self):
        """The SHARDIS.REQUEUE for each shard, which the caller sends. It leaves other shards."""
        if self.has_open_slot():
            self.put_off(POLL_SECONDS)
            return {}
        places = self.places()
        self.shards = [shard for shard in self.shards if shard not in places]
        self.leave()
        self.shards, self.is_partial = sorted(places), False
        return {shard: self.requeue_command() + args for shard, args in places.items()}

    # The end

    cdef int answer_early(self, bytes reply) except -1:
        self.is_answered_early = True
        self.blocked.releasing += 1
        self.elapsed_ns += self.executed_ns()
        return self.answer(reply, None)

    cdef int finish(self, bytes reply, error) except -1:
        self.unblock()
        self.end()
        return 0 if self.is_answered_early else self.answer(reply, error)

    cdef int answer(self, bytes reply, error) except -1:
        cdef BlockedClients blocked = self.blocked
        cdef Session session = self.session
        del blocked.by_session[session]
        if self.has_blocked:
            self.publish(-1, reply is not None and reply.startswith((b"$", b"*"))
                         and not is_null(reply))
            if self.timeout_ms:
                blocked.timeouts.cancel(self.id)
        for _, future in self.unblockers or ():
            if not future.done():
                future.set_result(False)
        if error is not None:
            blocked.host.fail_barrier(session, self.command, self.original_args, error)
            return 0
        if reply is REROUTE:
            blocked.host.resubmit(session, self.original_args)
            return 0
        if self.gives_hint and self.has_blocked:
            blocked.hints.streak = 0
        elif self.gives_hint:
            blocked.hints.found_data(self.keys[0])
        self.dispatcher.count_call(
            session, self.command.id, self.elapsed_ns, self.original_args, reply)
        session.complete_barrier(reply)
        return 0

    cdef int end(self) except -1:
        cdef BlockedClients blocked = self.blocked
        del blocked.waits[self.id]
        blocked.displaced.pop(self, None)
        if self.is_postponed() and self.shards:     # a reservation may still be in flight
            self.decline()      # if it left now, a shard would serve the next client in line
            blocked.leaving[self.id] = self
            return 0
        self.leave()
        return self.end_delegation([])


@cython.final
cdef class BlockedClients:
    """All `Wait`s of a worker."""

    cdef readonly object host
    cdef object loop
    cdef WorkerDispatcher dispatcher
    cdef Pool pool
    cdef readonly object fences
    cdef readonly Cells cells
    cdef object timeouts
    cdef object hints
    cdef set barriers               # the host's
    cdef object run_stepwise
    cdef readonly dict waits        # by transaction ID
    cdef dict by_session
    cdef readonly Py_ssize_t count  # that are blocked now, rather than in an attempt
    cdef public Py_ssize_t attempts_max
    cdef Py_ssize_t in_flight       # attempts without a reservation
    cdef Py_ssize_t releasing       # attempts whose clients have their replies
    cdef object queued              # deque of waits whose attempts have yet to start
    cdef set valid_options          # see Wait.options
    cdef dict recording             # see attempts.attempt
    cdef dict probes                # likewise
    cdef public bytes held          # slots paused for a migration, a byte for each; or None
    cdef readonly dict displaced    # wait -> whether it has been requeued
    cdef public object on_released  # displaced waits may go on
    cdef bint is_paused             # writes are
    cdef dict leaving               # by ID: ended in this pause, and still in the shards' queues

    def __init__(self, host, run_stepwise):
        self.host = host
        self.loop = host.loop
        self.dispatcher = host.dispatcher
        self.pool = host.transactions.pool
        self.fences = Fences(self.pool)
        self.cells = Cells(self.dispatcher, self.loop)
        self.timeouts = Timeouts(self.loop, self._time_out)
        self.hints = host.batcher.hints
        self.barriers = host.barriers
        self.run_stepwise = run_stepwise
        self.waits, self.by_session, self.displaced, self.leaving = {}, {}, {}, {}
        self.attempts_max = ATTEMPTS_MAX
        self.queued = deque()
        self.valid_options = set()
        self.recording, self.probes = {}, {}

    def call_soon(self, function, *args):
        self.loop.call_soon(function, *args)
        self.loop.call_soon(self.host.schedule_flush)

    cdef Wait add(self, Session session, command, list args, list positions):
        cdef const CommandSpec *spec = &self.dispatcher.table.specs[command.id]
        cdef Wait wait = Wait.__new__(Wait)
        wait.blocked, wait.dispatcher, wait.pool = self, self.dispatcher, self.pool
        wait.session, wait.command, wait.cells = session, command, self.cells
        wait.args = wait.original_args = args
        wait.keys, wait.keys_at = [args[at] for at in positions], positions[0]
        wait.strategy, wait.takes = spec.strategy, spec.flags & FLAG_WRITE != 0
        wait.caller = Caller(
            False, False, session.database, session.resp, session.permissions.number, session.id,
            session.run_flags & RUN_NO_TOUCH, session.tracks and not wait.takes)
        wait.begin()
        self.host.paths.count(RequestPath.WAIT)
        self.waits[wait.id] = self.by_session[session] = wait
        try:
            wait.parse()
            wait.is_parsed = True
        except CommandError:
            pass        # the handler decides which error comes first
        watch_session(self.dispatcher.sequencer, session)
        if session.has_left:
            wait.ending = b""
        return wait

    def begin(self, Session session not None, command, list args not None):
        """Run a command that has the BLOCKING flag; False if these arguments never block."""
        positions = self.dispatcher.table.keys(command.id, args)
        if not positions or not timeout_index(command, args):
            return False
        cdef Wait wait = self.add(session, command, args, positions)
        # Outside a batch, a lone client's move is replicated as one command.
        wait.gives_hint = (
            len(self.barriers) > self.releasing or not self.dispatcher.coordinator.replicated)
        wait.request_attempt()
        return True

    def take_over(self, Session session not None, command, list args not None, int64_t queued_ns):
        """Queue a command that was blocked in a shard, once its slots are no longer held."""
        cdef Wait wait = self.add(
            session, command, args, self.dispatcher.table.keys(command.id, args))
        wait.is_returned = True
        wait.queued_ns = queued_ns
        self.displaced[wait] = False
        wait.block()
        if not wait.is_held:
            self.on_released()
        self.host.schedule_flush()
        return wait

    def claimed(self, int32_t shard, id):
        """A shard has reserved keys for a command, or for XREAD has new entries."""
        cdef Wait wait = self.waits.get(id)
        if wait is None:
            self.dispatcher.send_turn(shard, id, id not in self.leaving)
        elif wait.is_registering and not wait.is_answered():
            # Another shard may keep it waiting. It will try again with locks.
            wait.is_undisturbed = False
            self.dispatcher.send_turn(shard, id, True)
        else:
            wait.woken_by = shard if shard in wait.shards else -1
            wait.is_woken = True
            wait.review()

    def served(self, int32_t shard, id, bytes reply not None):
        """A shard has completed a delegated command."""
        cdef Wait wait = self.waits[id]
        self.host.paths.count(RequestPath.DELEGATED_WAIT)
        wait.shards.remove(shard)
        wait.end_delegation(wait.shards)
        wait.shards = []
        wait.finish(reply, None)

    def _time_out(self, id):
        cdef Wait wait = self.waits[id]
        wait.stop(null(wait.session.resp))

    def stop(self, Session session, bytes reply):
        self.by_session[session].stop(reply)

    def input_ended(self, Session session not None):
        """A client sends no more. As in Redis, it stops waiting."""
        wait = self.by_session.get(session)
        if wait is not None:
            note_departure(self.dispatcher.sequencer, session.id)
            if session.waits_for_keys:
                session.forget_input()
            wait.stop(b"")

    def unblock(self, Session session not None, bint error):
        """CLIENT UNBLOCK: a future that says whether it was what ended the wait."""
        cdef Wait wait = self.by_session[session]
        future = self.loop.create_future()
        reply = b"-%b\r\n" % UNBLOCKED if error else null(session.resp)
        wait.unblockers = [*(wait.unblockers or ()), (reply, future)]
        wait.review()
        return future

    def set_paused(self, bint is_paused):
        cdef bint has_ended = self.is_paused and not is_paused
        if is_paused and not self.is_paused:    # a transaction may push, and pause in the same step
            for wait in self.waits.values():
                (<Wait>wait).revoke()
        self.is_paused = is_paused
        if has_ended:
            while self.leaving:
                wait = self.leaving.popitem()[1]
                wait.leave()
                (<Wait>wait).end_delegation([])
            for wait in self.waits.values():
                if (<Wait>wait).is_woken:
                    self.call_soon((<Wait>wait)._review)
            if self.displaced:
                self.on_released()

    def update_slots(self):
        """Publish the slots of all blocked commands again, after the key groups have changed."""
        cdef Wait wait
        for wait in self.by_session.values():
            if wait.has_blocked:
                wait.publish(-1, False)
                wait.publish(1, False)
        publish_links(self.dispatcher)

    def awaited_slots(self, bytes slots not None):
        """All slots of the waits that use one of these. O(keys waited for)"""
        cdef bytearray found = bytearray(<int>SLOTS)
        cdef char *marks = found
        cdef Wait wait
        cdef bytes key
        cdef int slot
        for wait in self.waits.values():
            if wait.uses(slots):
                for key in wait.keys:
                    marks[key_slot(key, len(key))] = 1
        return [slot for slot in range(<int>SLOTS) if marks[slot]]

    def hold(self, bytes slots):
        """Displace the waits that use these slots, which change their shard."""
        cdef Wait wait
        self.held = slots
        for wait in self.waits.values() if slots is not None else ():
            if wait.is_blocked and wait.is_held:
                self.displaced.pop(wait, None)
                wait.hold()
        if self.displaced:
            self.on_released()

    def give_up(self):
        """Abort the uncommitted attempts that need a busy or stuck shard."""
        cdef Wait wait
        for wait in self.waits.values():
            if wait.steps is not None and not wait.is_committed:
                absence = self.dispatcher.absence_of(wait.participants)
                if absence is not None:
                    wait.abort_soon(ShardAbsent(absence))
        self.call_soon(self.fences.give_up)

    def lose(self, int32_t shard):
        """Fail the commands that are blocked on a shard that has died."""
        cdef Wait wait
        for wait in self.waits.values():
            if shard in wait.shards:
                wait.is_lost = True
                if wait.revoke() == shard:      # its reply will never come
                    wait.end_delegation([])
                wait.review()
        for wait in self.leaving.values():
            if shard in wait.shards:        # which may be gone when the pause ends
                wait.leave()
