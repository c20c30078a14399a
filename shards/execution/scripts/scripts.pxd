"""Scripts in a shard: `redis.call` straight into run_one.

A script runs inside the `run_one` of its EVAL. What it calls are commands like any other: counted,
timed and logged one by one; their records go as one (shards/lane/effects), and whoever waits for a key
that it has made is served after it. Its clock stands still.

With other shards beside this one, a script may come to need a key that is there, or one that is locked for a
transaction. Then all it has done is put back (shards/execution/undo/undo), and its worker runs it (router/worker/scripts/scripts).

`rehearse` executes a batch speculatively and rolls it back (router/worker/batching/batch).
"""

from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t, uint64_t

from lua.functions cimport Functions
from lua.interpreter cimport Caller
from lua.machine cimport Machine
from lua.scripts cimport Scripts
from protocol.buffer cimport Buffer
from protocol.resp cimport Scan
from protocol.table cimport CommandSpec
from sessions.stats.feed cimport Feed
from shards.execution.batch.parked cimport ParkedRuns
from shards.execution.scripts.rehearsals cimport Rehearsal
from shards.execution.call.runner cimport Call, Runner
from shards.execution.undo.undo cimport Undo
from shards.lane.handler cimport Arg

cdef class ShardScripts(Caller):
    cdef Runner runner
    cdef readonly Scripts scripts
    cdef readonly Functions functions
    cdef Machine *machine               # of the script that runs, once it has called something
    cdef bint may_move                  # it may be run elsewhere
    cdef bint is_full                   # memory was above maxmemory when it began
    cdef Call inner                     # what the script calls
    cdef Arg *args
    cdef uint32_t args_size
    # (arguments, database, RESP version, client's id) -> the raw reply of a command for the router; or None
    cdef public object ask_router
    cdef object session                 # stands for the client where a command wants one
    cdef uint64_t turn                  # counts scripts;
    cdef uint64_t session_turn          # the last one for which that was wanted
    cdef int32_t slot                   # of the script's keys, at a shard's own port; -1: none yet
    cdef bint down                      # the cluster is, which concerns only that port:
    cdef bint reads_when_down           # cluster-allow-reads-when-down
    cdef ParkedRuns parked              # whose locks hold for scripts, too
    cdef list published                 # what was to be sent to subscribers before it began
    cdef Feed feed                      # None: nobody monitors
    cdef Undo undo                      # of the script that runs, if it may have to be run elsewhere
    cdef Rehearsal rehearsal            # to which it belongs; or None
    cdef uint8_t *how                   # owned, by command id: lua.scripts.Evaluation
    cdef Scan scan                      # of a script that is rehearsed,
    cdef Arg *words                     # and its arguments; owned
    cdef uint32_t words_size
    cdef bint is_unknown                # the last script is
    # What has been counted of it so far, to be taken back then:
    cdef uint32_t *calls                # owned, by command id
    cdef uint16_t *called               # owned: the ids of which there are any,
    cdef uint32_t called_count
    cdef list failures                  # (command id, code of its error, whether it was refused)

    # Run EVAL or one of its relatives; `how`: lua.scripts.Evaluation. NATIVE_ELSEWHERE: nothing has
    # happened, as it needs keys that are not here, or locked; else its reply, maybe an error.
    cdef int evaluate(self, const Call *outer, int how, Buffer *out) noexcept
    cdef bint _run(self, list arguments, int how, uint8_t resp, Buffer *out) except -1
    cdef int _settle_denials(self, bint ended) except -1
    cdef uint32_t _split(self, const char *raw, size_t n) except 0
    cdef uint32_t _run_all(self, bytes headers, bytes raw, bytes roles, uint8_t resp,
                           Buffer *out) except? 0xFFFFFFFF
    cdef int _call(self, int32_t id) except -1
    cdef int _call_session(self, int32_t id) except -1
    cdef int _call_router(self, int32_t id) except -1
    cdef int _note(self, int32_t id) except -1
    cdef void _count_call(self, int32_t id) noexcept
    cdef int _count_failure(self, int32_t id, const Buffer *reply) except -1
    cdef int _end_counting(self, bint ended) except -1
    cdef int _take_back_error(self, bytes code) except -1
    cdef int _call_elsewhere(self) except -1
    cdef list _keys_of(self, const Call *call)
    cdef bint _is_down(self) noexcept
    cdef bint _leaves_slot(self, const Call *call) except -1
    cdef bint _is_locked(self, const CommandSpec *spec, const Call *call) except -1
