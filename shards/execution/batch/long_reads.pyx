"""See long_reads.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memset

from protocol.buffer cimport buffer_append, buffer_free
from protocol.envelope cimport PART_DONE, RUN_NO_TOUCH, RUN_WAIT, RunHeader
from protocol.native cimport ticks
from sessions.buffers.queue cimport split_command
from shards.execution.batch.answers cimport Answers, append_owned, peer_of
from shards.execution.call.runner cimport GUARD_LAST_USE, Call, Runner
from shards.execution.state.waiting cimport headers_of
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.reaper cimport let_database_go
from shards.keyspace.store cimport LISTEN_BEFORE, LISTEN_LENT, Key, Store
from shards.lane.effects cimport effects_attach, effects_detach
from shards.lane.events cimport Event

cdef enum:
    SLICE_MS_MAX = 10
    STEPS_PER_MS = 3


cdef void ignore_node(void *owner, const void *structure, const void *node) noexcept nogil:
    """Having this hook keeps entries in their slots: see shards/keyspace/relinking."""


cdef void ignore_change(void *owner, Store *store, const Key *key, Event event,
                        int64_t count) noexcept nogil:
    pass


@cython.no_gc_clear
cdef class Reader:
    def __dealloc__(self):
        Reader.close(self)
        buffer_free(&self.head)
        buffer_free(&self.body)

    cdef void observe(self, Keyspace keyspace, uint32_t number, ChangeHook before_change) noexcept:
        self.keyspace, self.now_ms = keyspace, keyspace.store.now_ms
        self.database = keyspace.store.databases[number]
        self.database.holders += 1
        self.consumer.owner = <void *>self
        self.consumer.wants = LISTEN_BEFORE | LISTEN_LENT   # a slot may move away meanwhile
        self.consumer.before_change = before_change
        self.consumer.before_node = ignore_node
        self.consumer.changed = ignore_change
        effects_attach(keyspace.store, &self.consumer)

    cdef bint step(self) except -1:
        raise NotImplementedError

    cdef void close(self) noexcept:
        if self.database != NULL:
            if self.keyspace.store.hooks.effects != NULL:
                effects_detach(self.keyspace.store, &self.consumer)
            let_database_go(self.keyspace.reaper, self.database)
            self.database = NULL


cdef int answer(Answers answers, Reader reader) except -1:
    answers.send()
    answers.out_link = reader.peer.outlet.number
    answers.open_part(&reader.run)
    buffer_append(&answers.out, reader.head.data, reader.head.used)
    append_owned(answers, &reader.body)
    answers.part_commands = 1
    answers.part_ticks = reader.spent
    answers.close_part(PART_DONE, False)
    return answers.send()


@cython.final
cdef class LongReads:
    def __cinit__(self, Answers answers not None, dict starters not None):
        table = answers.runner.table.table
        self.answers = answers
        self.readers = []
        self.starters = {table[name].id: start for name, start in starters.items() if name in table}

    cdef bint begin(self, const RunHeader *run, const char *raw) except -1:
        cdef Runner runner = self.answers.runner
        cdef Call call
        if not run.flags & RUN_WAIT:
            return False
        if runner.begun >= runner.next_ms_ticks:
            runner.tick(runner.begun)
        runner.user, runner.shard.resp = run.user, run.resp
        runner.context.database, runner.context.cluster = run.database, runner.gate is not None
        runner.shard.store.no_touch = run.flags & RUN_NO_TOUCH != 0
        cdef Reader reader = self.starters[headers_of(run).id](runner, split_command(raw))
        if reader is None:
            return False
        reader.run = run[0]
        reader.peer = peer_of(self.answers, self.answers.out_link)
        if runner.guards & GUARD_LAST_USE:
            memset(&call, 0, sizeof(call))
            call.id = headers_of(run).id
            runner.note_use(&call)
        if not self.readers:
            self.paused_ms = runner.system_ms()
        self.readers.append(reader)
        runner.begun = ticks()
        return True

    cdef int cancel(self, uint32_t client) except -1:
        cdef Reader reader
        for reader in self.readers:
            if reader.run.client == client and (
                    reader.peer is peer_of(self.answers, self.answers.out_link)):
                self.readers.remove(reader)
                reader.close()
                self.answers.open_part(&reader.run)
                return self.answers.finish_part(b"", 0)
        return 0

    cdef int run_slice(self) except -1:
        cdef Runner runner = self.answers.runner
        cdef Reader reader
        for reader in self.readers:
            if reader.spent == 0:
                break
        else:
            reader = self.readers[0]
        cdef int64_t began_ms = runner.system_ms()
        cdef int64_t share_ms = min(max(began_ms - self.paused_ms, 0), <int64_t>SLICE_MS_MAX)
        cdef uint64_t began = ticks()
        cdef bint is_done = reader.peer.link is None
        for _ in range(1 + share_ms * STEPS_PER_MS):
            is_done = is_done or reader.step()
            if is_done or runner.system_ms() - began_ms > share_ms:
                break
        reader.spent += max(ticks() - began, <uint64_t>1)
        if is_done:
            self.readers.remove(reader)
            reader.close()
            if reader.peer.link is not None:
                answer(self.answers, reader)
        self.paused_ms = runner.system_ms()
        return 0
