"""Times an EXEC that runs entirely on one shard."""

from libc.stdint cimport int32_t, uint64_t

from protocol.histogram cimport histogram_record
from shards.execution.call.runner cimport Runner


cdef inline void time_exec(Runner runner, uint64_t elapsed_ticks) noexcept:
    """Add the time of an EXEC to the stats. Its session counts the call."""
    cdef int32_t id = runner.table.find(b"exec", 4)
    if id >= 0:
        runner.command_ticks[id] += elapsed_ticks
        if runner.latency_tracking:
            histogram_record(runner.histograms, id, <uint64_t>(elapsed_ticks * runner.ns_per_tick))
