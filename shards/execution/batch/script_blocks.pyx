"""See script_blocks.pxd."""

from protocol.commands import F

from libc.stdint cimport uint32_t

from protocol.buffer cimport Buffer
from protocol.envelope cimport CommandHeader, RunHeader
from protocol.native_knobs cimport Knob, exceeds, knob
from shards.execution.call.runner cimport (
    GUARD_SLOTS, RAN_ELSEWHERE, Call, Runner, load_key, parse_command,
)
from shards.execution.state.waiting cimport headers_of
from shards.execution.undo.undo cimport Undo
from shards.lane.channels cimport Channels

# Held back for a rollback; with more, the worker runs the block.
cdef Knob REPLY_BYTES_MAX = knob("script-block-reply-bytes", 64 << 20, lowest=8)

cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS


cdef uint32_t tentative_count(Runner runner, const RunHeader *run) noexcept:
    cdef const CommandHeader *headers = headers_of(run)
    cdef uint32_t count = run.commands if runner.guards & GUARD_SLOTS else 0
    while count and not runner.table.specs[headers[count - 1].id].flags & FLAG_SCRIPT:
        count -= 1
    return count


cdef int run_tentatively(Runner runner, Call *call, const RunHeader *run, uint32_t count,
                         const char **raw, Buffer *out) except -1:
    if count == 1:                  # a script rolls itself back
        return run_commands(runner, call, run, count, raw, out)
    cdef dict stopped = runner.context.scripts.stopped
    cdef const char *first = raw[0]
    cdef Py_ssize_t known = -1
    cdef int ran = 0
    try:
        while known < len(stopped):     # rerun it without each script that was stopped
            known = len(stopped)
            raw[0] = first
            ran = run_with_undo(runner, call, run, count, raw, out)
        return ran
    finally:
        stopped.clear()


cdef int run_with_undo(Runner runner, Call *call, const RunHeader *run, uint32_t count,
                       const char **raw, Buffer *out) except -1:
    cdef Undo undo = runner.context.scripts.undo
    cdef Channels channels = runner.context.channels
    cdef list published = channels.mark()
    cdef tuple stats = runner.counts()
    cdef size_t start = out.used
    undo.begin()
    cdef int ran = run_commands(runner, call, run, count, raw, out)
    if not ran & RAN_ELSEWHERE:
        undo.forget()
        return ran
    undo.put_back()
    channels.take_since(published)
    runner.take_back_counts(stats)
    out.used = start
    return RAN_ELSEWHERE


cdef int run_commands(Runner runner, Call *call, const RunHeader *run, uint32_t count,
                      const char **raw, Buffer *out) except -1:
    cdef const CommandHeader *header = headers_of(run)
    cdef size_t start = out.used
    cdef int ran = 0
    for _ in range(count):
        if ran & RAN_ELSEWHERE or exceeds(out.used - start, REPLY_BYTES_MAX):
            return RAN_ELSEWHERE
        parse_command(&runner.args, raw[0], header.length, &call.argv)
        load_key(&call.argv.key, runner.shard.store, run.database, header, raw[0])
        call.id = header.id
        call.keyed = header.key_offset != 0
        ran |= runner.run_inline(call, out)
        raw[0] += header.length
        header += 1
    return ran
