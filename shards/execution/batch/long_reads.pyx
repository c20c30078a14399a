"""See long_reads.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memset

from protocol.buffer cimport buffer_append, buffer_free
from protocol.envelope cimport PART_DONE, RUN_INTERNAL, RUN_MULTI, RunHeader
from protocol.native cimport ticks
from sessions.buffers.queue cimport split_command
from shards.execution.batch.answers cimport Answers, append_owned, peer_of
from shards.execution.call.runner cimport GUARD_LAST_USE, Call, Runner
from shards.execution.state.waiting cimport headers_of

cdef enum:
    SLICE_MS_MAX = 10
    STEPS_PER_MS = 3


cdef class Reader:
    def __dealloc__(self):
        buffer_free(&self.head)
        buffer_free(&self.body)

    cdef bint step(self) except -1:
        raise NotImplementedError

    cdef void close(self) noexcept:
        pass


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
        if (run.flags & (RUN_INTERNAL | RUN_MULTI) != RUN_INTERNAL or run.commands != 1
                or headers_of(run).key_offset or headers_of(run).id not in self.starters):
            return False
        if runner.begun >= runner.next_ms_ticks:
            runner.tick(runner.begun)
        cdef Reader reader = self.starters[headers_of(run).id](
            runner, run.database, split_command(raw))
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
        cdef Reader reader = self.readers[0]
        cdef int64_t began_ms = runner.system_ms()
        cdef int64_t share_ms = min(max(began_ms - self.paused_ms, 0), <int64_t>SLICE_MS_MAX)
        cdef uint64_t began = ticks()
        cdef bint is_done = reader.peer.link is None
        for _ in range(1 + share_ms * STEPS_PER_MS):
            is_done = is_done or reader.step()
            if is_done or runner.system_ms() - began_ms > share_ms:
                break
        reader.spent += ticks() - began
        if is_done:
            del self.readers[0]
            reader.close()
            if reader.peer.link is not None:
                answer(self.answers, reader)
        self.paused_ms = runner.system_ms()
        return 0
