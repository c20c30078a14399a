"""EVAL and its relatives over one interpreter: scripts by text and digest, what they may do."""

from libc.stdint cimport uint8_t, uint32_t, uint64_t

from lua.backoff cimport Backoff
from lua.interpreter cimport Caller, Interpreter
from protocol.buffer cimport Buffer
from protocol.table cimport NativeTable
from shards.lane.handler cimport Arg

cdef enum Evaluation:           # bits: how a script is called
    EVALUATE_DIGEST = 1         # EVALSHA: argument 1 is its digest
    EVALUATE_READ_ONLY = 2      # EVAL_RO, EVALSHA_RO, FCALL_RO
    EVALUATE_FUNCTION = 4       # FCALL: argument 1 is its name (lua/functions)

cdef class Script:
    cdef readonly bytes digest
    cdef readonly bytes text
    cdef readonly uint32_t flags        # lua.flags.ScriptFlags
    cdef int function
    cdef Backoff backoff
    cdef uint64_t used_at               # Scripts.uses at its last use

cdef class Scripts:
    cdef NativeTable table
    cdef Caller caller
    cdef size_t bytes_max
    cdef readonly Interpreter interpreter
    cdef dict by_digest
    cdef dict by_text
    cdef list recent                    # scripts by `place_of` how they were last called; or None
    cdef set evictable                  # those that SCRIPT LOAD has not asked for
    cdef uint64_t uses
    cdef public uint64_t evicted
    cdef readonly size_t text_bytes
    cdef public bint cluster            # no-cluster scripts are refused
    # A script that its caller ends is run elsewhere, and maybe its next calls: RUN_ENDED.
    cdef public bint may_move
    cdef public bint is_full            # memory is above maxmemory: some are refused

    cdef void touch(self, Script script) noexcept
    cdef int evict(self) except -1
    cdef Script script(self, const Arg *args, int how)
    cdef Script find(self, const Arg *args, int how)
    # A RunResult. Raises CommandError.
    cdef int evaluate(self, const Arg *args, uint32_t argc, int how, uint8_t resp,
                      Buffer *out) except -1
