"""See script_stats.pxd."""

from protocol.introspection import error_stats

cimport cython
from libc.stdint cimport int32_t, uint32_t
from libc.stdlib cimport calloc, free
from libc.string cimport memset

from shards.execution.call.runner cimport Runner


cdef bytes error_code(bytes reply):
    return error_stats.error_code(reply[1:])


@cython.final
cdef class ScriptStats:
    def __cinit__(self, Runner runner not None):
        self.runner = runner
        self.failures = []
        self.calls = <uint32_t *>calloc(runner.table.count, sizeof(uint32_t))
        if self.calls == NULL:
            raise MemoryError

    def __dealloc__(self):
        free(self.calls)

    cdef int reject(self, int32_t id, bytes error, bint may_roll_back) except -1:
        code = error_code(error) if error.startswith(b"-") else b"ERR"
        error_stats.add_error(self.runner.errors, code)
        if id >= 0:
            self.runner.rejected[id] += 1
        if may_roll_back:
            self.failures.append((id, code, True))
        return 0

    cdef int commit(self) except -1:
        if self.call_count or self.failures:
            memset(self.calls, 0, self.runner.table.count * sizeof(uint32_t))
            self.call_count = self.slow_count = 0
            if self.failures:
                self.failures.clear()
        return 0

    cdef int rollback(self) except -1:
        cdef Runner runner = self.runner
        cdef int32_t id
        if not (self.call_count or self.failures):
            return 0
        runner.commands_processed -= self.call_count
        runner.truncate_slow_log(runner.slow_count - self.slow_count)
        for id in range(<int32_t>runner.table.count):
            runner.calls[id] -= self.calls[id]
        for id, code, is_rejected in self.failures:
            self.subtract_error(code)
            if not is_rejected:
                runner.failed[id] -= 1
            elif id >= 0:
                runner.rejected[id] -= 1
        return self.commit()

    cdef int subtract_error(self, bytes code) except -1:
        error_stats.remove_error(self.runner.errors, code)
        return 0
