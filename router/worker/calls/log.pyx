"""See log.pxd."""

from protocol.commands import F
from protocol.knobs import knob
from router.worker.transactions.async_transaction import EXCLUSIVE
from router.worker.transactions.needs import NeedsMore

cimport cython
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from lua.machine cimport REPL_AOF, REPL_REPLICA
from protocol.table cimport CommandSpec, NativeTable, has_one_key
from router.worker.calls.pipeline cimport (
    ERROR_COUNTED, EXTERNAL, MESSAGE, SCRIPTED, UNCOUNTED, UNMONITORED,
)
from router.worker.calls.transport cimport encode
from router.worker.dispatch.dispatch cimport WorkerDispatcher
from sessions.buffers.queue cimport split_command

# Beyond the number that was declared. For more, the whole server is locked.
UNDECLARED_KEYS_MAX = knob("script-undeclared-keys", 256, lowest=1)
# Including what the calls add to the shards' memory. A script with more stops guessing.
LOG_BYTES_MAX = knob("call-log-bytes", 256 << 20, lowest=2048)

cdef enum:
    CALL_BYTES = 176            # the overhead of a Call and its strings

cdef uint32_t FLAGS_EXCLUSIVE = F.WRITE | F.NO_MANDATORY_KEYS


def declared_keys(NativeTable table not None, list queued not None):
    """Whether each key of these commands needs an exclusive lock; the ids of those without keys."""
    cdef dict keys = {}
    cdef set keyless = set()
    cdef const CommandSpec *spec
    cdef list args
    for id, args in queued:
        spec = &table.specs[<int32_t>id]
        if has_one_key(spec) and spec.key_first < len(args):
            positions = (spec.key_first,)
        else:
            positions = table.keys(id, args) or ()
        if not positions:
            keyless.add(id)
        for at in positions:
            keys[args[at]] = spec.flags & FLAGS_EXCLUSIVE != 0 or keys.get(args[at], False)
    return keys, keyless


def arguments_of(Call call not None):
    return split_command(call.raw)


cdef int note_keys(CallLog self, Call call) except -1:
    for key in call.keys or ():
        if key not in self.found:
            self.found.add(key)
            if not (self.has_server or self.shards.needs.keys.get(key)):
                self.unlocked.append(key)
    if call.keys is None or len(self.found) - self.declared > UNDECLARED_KEYS_MAX:
        self.needs_server = True
        if not self.has_server:
            raise NeedsMore(None)
    return 0


@cython.final
cdef class CallLog:
    def __cinit__(self, shards, run_stepwise, Py_ssize_t declared):
        self.shards = shards
        self.pipeline = Pipeline(shards, run_stepwise)
        self.calls = []
        self.has_server = shards.needs.mode == EXCLUSIVE
        self.found = set()
        self.declared = declared
        self.unlocked = []
        self.on_report = []
        self.sources = {}

    cdef Call new_call(self, int32_t id, bytes raw, uint16_t database, uint8_t resp):
        cdef Call call = Call.__new__(Call)
        call.id, call.raw, call.database, call.resp = id, raw, database, resp
        call.audience = REPL_AOF | REPL_REPLICA
        call.kind = EXTERNAL
        return call

    cdef int append(self, Call call) except -1:
        if not self.needs_server and call.traits & SCRIPTED and call.kind not in (
                MESSAGE, EXTERNAL):
            note_keys(self, call)
        self.calls.append(call)
        self.size += CALL_BYTES + len(call.raw)
        return 0

    @property
    def cost(self):
        """The number of calls, their bytes, and the bytes of the scripts' keys."""
        return len(self.calls), self.size, sum([len(key) for key in self.found])

    @property
    def length(self):
        return len(self.calls)

    def keys(self):
        """The keys that scripts have used, until one needed the whole server. O(keys)"""
        return frozenset(self.found)

    def nanoseconds(self, Py_ssize_t start):
        """The execution time of the calls from this index on."""
        return sum([(<Call>call).nanoseconds for call in self.calls[start:]])

    def queue(self, int32_t id, list args not None):
        """Add a command of an EXEC. The result has its `reply` after the next `flush`."""
        cdef Call call = self.new_call(id, encode(args), self.shards.database, self.shards.resp)
        self.pipeline.classify(call, False)
        self.append(call)
        return call

    def show(self, int32_t id, list args not None):
        """Add a command of an EXEC that runs elsewhere, for MONITOR."""
        cdef Call call = self.new_call(id, encode(args), self.shards.database, self.shards.resp)
        call.reply = b""
        call.traits = UNCOUNTED
        self.append(call)

    def count(self, int32_t id, list args not None, bytes reply not None, uint64_t nanoseconds):
        """The same, for the stats."""
        cdef Call call = self.new_call(id, encode(args), self.shards.database, self.shards.resp)
        call.reply, call.nanoseconds = reply, nanoseconds
        call.traits = UNMONITORED
        self.append(call)

    def note_remote_script(self, int32_t id, list calls not None, uint64_t nanoseconds):
        """Add the time of a script that a shard has run, and its (id, database, RESP) calls."""
        cdef Call call
        for called, database, raw in calls:
            call = self.new_call(called, raw, database, 2)
            call.reply, call.traits = b"", SCRIPTED | UNCOUNTED
            self.append(call)
        call = self.new_call(id, b"", 0, 2)
        call.reply, call.traits, call.nanoseconds = b"", UNMONITORED | UNCOUNTED, nanoseconds
        self.append(call)

    cpdef int flush(self) except -1:
        cdef list calls = self.calls[self.executed:]
        if self.unlocked:
            self.pipeline.transport.lock(self.unlocked)
            self.unlocked = []
        self.pipeline.execute(calls)
        self.pipeline.transport.has_guesses = False
        self.executed = len(self.calls)
        for call in calls:
            self.size += len((<Call>call).reply)
        return 0

    cdef int truncate(self, Py_ssize_t count) except -1:
        del self.calls[count:]
        self.pipeline.transport.rollback()
        self.pipeline.flow = None
        self.repeated += count
        self.executed = self.size = 0
        for call in self.calls:
            self.size += CALL_BYTES + len((<Call>call).raw)
        return 0

    cdef bint is_full(self) except -1:
        return <int64_t>self.size + max(self.pipeline.transport.growth, 0) > LOG_BYTES_MAX

    def report(self):
        """Count the calls, show them to MONITOR and forget them. All must have been executed."""
        cdef WorkerDispatcher dispatcher = self.pipeline.dispatcher
        cdef Call call
        session, monitors = self.shards.session, self.shards.host.monitors
        for call in self.calls:
            if dispatcher.feed.on and not call.traits & UNMONITORED:
                if call.traits & SCRIPTED:
                    monitors.note_script([(call.id, call.database, split_command(call.raw))])
                else:
                    monitors.note(session, call.id, call.database, split_command(call.raw))
            if call.traits & UNCOUNTED:
                continue
            if call.traits & ERROR_COUNTED:
                dispatcher.count_call(
                    session, call.id, call.nanoseconds, split_command(call.raw), call.reply, True)
            else:
                dispatcher.record(
                    session, call.id, call.raw, call.reply, len(call.reply), call.nanoseconds)
        for function in self.on_report:
            function()
        self.on_report.clear()
        self.calls.clear()
        self.executed = self.size = self.pipeline.transport.growth = 0
