"""Lets a script run ahead of its calls, by guessing their replies.

A run is *wrong* once a real reply differs from its guess. It continues for a while, which collects
more real replies, and is then discarded. The next run gets its replies from the log for as long as
it makes the same calls. Where it diverges, the log is truncated, and the replies that are cut off
become guesses. Only a run that has seen nothing but real replies is accepted.
"""

from protocol.commands import Place, is_reversible
from protocol.knobs import knob

cimport cython
from libc.stdint cimport int32_t, uint8_t

from protocol.cross cimport CROSS_IN_PLACE
from router.worker.calls.log cimport CallLog
from router.worker.calls.pipeline cimport (
    ERROR_COUNTED, EXTERNAL, FAN_OUT, MESSAGE, SCRIPTED, STEPWISE, UNCOUNTED,
)
from router.worker.calls.transport cimport Call
from sessions.buffers.queue cimport split_command

# Unverified calls.
WINDOW_MAX = knob("guess-window", 1024, lowest=2)
# Round trips after which a script counts as a loop, for which any reply is worth guessing.
WARM_UP_TRIPS = knob("guess-warm-up", 12, lowest=0)

cdef enum:
    HORIZON_MIN = 64            # a run may make so many calls,
    HORIZON_FACTOR = 8          # or this multiple of those that are confirmed
    STRIKES_MAX = 3             # runs that fail to double these, before a command is banned
    BANS_MAX = 4                # commands, before all guessing stops
    GUESS_BYTES_MAX = 16 << 10
    GROUP_TICKS_MAX = 4
    GROUP_BYTES_MAX = 2 << 20
    REPEATS_FACTOR = 8          # of the log's length, that rollbacks may execute again,
    REPEATS_MIN = 4096          # plus so many calls
    TIMED_WINDOW_NS = 20_000_000    # with a time limit: calls in flight cannot be stopped

cdef uint8_t PLACE_SESSION = Place.SESSION.value, PLACE_SHARD = Place.SHARD.value
cdef bytes OK = b"+OK\r\n", ZERO = b":0\r\n", ONE = b":1\r\n"


class Ungroup(Exception):
    """The scripts that share a transaction have to run one at a time."""


@cython.final
cdef class Guesser:
    """Answers the calls of one script, in all its runs, from a fiber (see lua.hosted).

    `habits` outlives the script. By command id it has OK, 0 or 1, or None where a wrong guess has
    caused a rollback. It never holds one client's data for another to see.
    """

    cdef CallLog log
    cdef object script          # scripts.Attempt
    cdef dict habits
    cdef dict last              # reply by command id
    cdef dict earlier           # by RESP, the replies that were cut off the log, last first
    cdef set banned             # command ids
    cdef int group_size         # scripts that make up one run
    cdef int ticks
    cdef bint is_gated
    cdef bint has_called        # since the last `tick`
    cdef bint is_wrong
    cdef int database
    cdef int strikes
    cdef Py_ssize_t trips
    cdef Py_ssize_t window      # the limit on unverified calls
    cdef public bint is_timed   # script-time-limit applies
    cdef int32_t culprit        # the command of this run's first wrong guess
    cdef int32_t surprise       # that of the last replayed call that had a wrong one; or -1
    # Indexes into the log
    cdef Py_ssize_t start, position, verified, confirmed
    cdef Py_ssize_t milestone   # the number of confirmed calls to double

    def __cinit__(self, CallLog log not None, script, dict habits not None, int group_size):
        self.group_size = group_size
        self.log = log
        self.script = script
        self.habits = habits
        self.last = dict(habits)
        self.earlier = {}
        self.banned = set()
        self.window = WINDOW_MAX
        self.is_gated = log.pipeline.dispatcher.gate is not None
        self.start = len(log.calls)

    @property
    def is_exact(self):
        return self.confirmed == self.position

    def begin_run(self):
        self.position = self.verified = self.confirmed = self.start
        self.is_wrong = False
        self.has_called = True
        self.surprise = -1
        self.ticks = 0

    def begin_script(self):
        self.database = self.script.session.database = self.log.shards.database

    def end_run(self, bytes counted_error not None):
        """Whether the run is accepted. counted_error: its reply, if that is a call's error."""
        cdef Call call
        if self.position < len(self.log.calls):
            self._diverge()
        self._verify()
        if self.is_wrong:
            self._note_failure()
            return False
        if self.group_size > 1 and self.log.pipeline.transport.wakes:
            raise Ungroup       # blocked clients must be served between the scripts
        for id, reply in self.last.items():
            if self.habits.get(id, OK) is not None and is_trivial(reply):
                self.habits[id] = reply if reply == OK or reply == ZERO else ONE
        if counted_error.startswith(b"-"):
            code = counted_error.partition(b" ")[0]
            for call in self.log.calls[self.start:]:
                if call.reply.startswith(code) and not call.traits & UNCOUNTED:
                    call.traits |= ERROR_COUNTED
                    break
        return True

    def tick(self):
        """From the instruction hook; whether the run continues."""
        self._verify()
        if self.is_wrong and not self.has_called:   # a guess may have caused an endless loop
            return False
        self.has_called = False
        self.ticks += self.group_size > 1
        if self.ticks > GROUP_TICKS_MAX:
            raise Ungroup
        self.script.pause()
        return True

    def call(self, int32_t id, bytes raw not None, uint8_t resp, uint8_t audience):
        """A reply, real or guessed. None ends a wrong run."""
        cdef CallLog log = self.log
        cdef Call logged, call = log.new_call(id, raw, self.database, resp)
        call.audience = audience
        call.traits = SCRIPTED
        self.has_called = True
        if log.pipeline.table.specs[id].place == PLACE_SESSION:
            call.reply, call.nanoseconds = self.script.run_locally(id, split_command(raw), resp)
            call.database = self.database = self.script.session.database
        elif self.is_gated:
            call.reply = self.script.refusal(id, split_command(raw))
            if call.reply is not None:
                call.traits |= UNCOUNTED
        if self.position < len(log.calls):
            logged = <Call>log.calls[self.position]
            if (logged.raw == raw and logged.database == call.database and logged.resp == resp
                    and logged.audience == audience):
                if logged.guess is not None:
                    self.surprise = id
                self.position = self.verified = self.confirmed = self.position + 1
                return logged.reply
            self._diverge()
        return self._new_call(call)

    cdef bytes _new_call(self, Call call):
        cdef CallLog log = self.log
        cdef bint is_far = log.is_full() or self.position - self.start >= max(
            HORIZON_MIN * self.group_size, HORIZON_FACTOR * (self.confirmed - self.start))
        if call.reply is None:
            log.pipeline.classify(call, not log.needs_server)
        if self.group_size > 1 and (call.kind in (STEPWISE, FAN_OUT) or log.is_full()
                                    or log.size > GROUP_BYTES_MAX):
            raise Ungroup
        if is_far or self._needs_certainty(call):
            if self.verified < self.position:
                self._verify()
            if self.is_wrong:
                return None
            if log.is_full():
                self._forget()
        log.append(call)
        self.position += 1
        if call.kind == EXTERNAL:
            if self.confirmed == self.position - 1:
                self.verified = self.confirmed = self.position
            return call.reply
        guess = self._guess(call)
        if guess is None or self.position - self.verified >= self.window:
            self.trips += 1
            self._verify()
            return call.reply
        call.guess = guess
        log.pipeline.transport.has_guesses = True
        return guess

    cdef bint _needs_certainty(self, Call call) except -1:
        """Whether a call cannot be rolled back, or would lock the whole server."""
        if call.kind == STEPWISE and (
                self.log.pipeline.table.specs[call.id].place != PLACE_SHARD
                or not is_reversible(self.log.pipeline.commands[call.id])):
            return True
        return not self.log.has_server and call.keys is None and call.kind not in (
            MESSAGE, EXTERNAL)

    cdef bytes _guess(self, Call call):
        cdef CallLog log = self.log
        if (call.kind == STEPWISE or call.kind == FAN_OUT or not log.shards.may_guess
                or log.repeated > REPEATS_FACTOR * len(log.calls) + REPEATS_MIN
                or len(self.banned) >= BANS_MAX or call.id in self.banned):
            return None
        cdef list replies = self.earlier.get(call.raw) if self.earlier else None
        if replies:
            return replies.pop()
        cdef bytes reply = self.last.get(call.id)
        if reply is None:
            return None
        if self.trips // self.group_size < WARM_UP_TRIPS:
            return reply if is_trivial(reply) and self.habits.get(call.id, OK) else None
        if log.pipeline.table.specs[call.id].strategy == CROSS_IN_PLACE and not is_trivial(reply):
            return None     # a cursor never repeats
        return reply if len(reply) <= GUESS_BYTES_MAX else None

    cdef int _verify(self) except -1:
        """Execute the queued calls, and compare their replies with the guesses."""
        cdef Call call
        self.log.pipeline.transport.has_guesses |= self.is_wrong
        self.log.flush()
        if self.is_timed and self.verified < self.position:
            self.window = min(WINDOW_MAX, (self.position - self.verified) * TIMED_WINDOW_NS
                              // max(self.log.nanoseconds(self.verified), 1))
        while self.verified < self.position:
            call = <Call>self.log.calls[self.verified]
            self.verified += 1
            if call.guess is not None and call.guess == call.reply:
                call.reply, call.guess = call.guess, None       # one copy serves all
            elif call.guess is not None and not self.is_wrong:
                self.is_wrong = True
                self.culprit = call.id
            if not self.is_wrong:
                self.confirmed = self.verified
            if not call.reply.startswith(b"-"):
                self.last[call.id] = call.reply
        return 0

    cdef int _diverge(self) except -1:
        cdef Call call
        self.earlier = {}
        for call in reversed(self.log.calls[self.position:]):
            self.earlier.setdefault(call.raw, []).append(call.reply)
        if self.surprise >= 0:
            self.habits[self.surprise] = None
        return self.log.truncate(self.position)

    cdef int _note_failure(self) except -1:
        if self.confirmed - self.start > 2 * self.milestone:
            self.milestone = self.confirmed - self.start
            self.strikes = 0
            return 0
        self.strikes += 1
        if self.strikes == STRIKES_MAX:
            self.strikes = 0
            self.banned.add(self.culprit)
        return 0

    cdef int _forget(self) except -1:
        """Empty a full log. Without it nothing can be rerun, so nothing more is guessed."""
        self.log.shards.may_guess = False
        self.log.flush()
        self.log.report()
        self.earlier = {}
        self.start = self.position = self.verified = self.confirmed = 0
        return 0


cdef inline bint is_trivial(bytes reply) except -1:
    return reply is not None and (reply.startswith(b":") or reply == OK)
