"""FUNCTION's libraries, and FCALL over them, in an interpreter of their own.

The interpreter is created with the first library. All shards have the same libraries, as each is
told of every change.
"""

from libc.stdint cimport uint8_t, uint32_t, uint64_t

from lua.backoff cimport Backoff
from lua.interpreter cimport Caller, Interpreter, Registrar
from protocol.buffer cimport Buffer
from protocol.table cimport NativeTable
from shards.lane.handler cimport Arg

cdef class Function:
    cdef readonly bytes name
    cdef readonly bytes description     # or None
    cdef readonly uint32_t flags        # lua.flags.ScriptFlags
    cdef readonly bytes code            # its library's
    cdef int reference
    cdef bytes library                  # its name
    cdef bint is_suspect                # a discarded run may have changed its library's variables
    cdef Backoff backoff

cdef class Functions(Registrar):
    cdef NativeTable table
    cdef Caller caller
    cdef size_t bytes_max
    cdef readonly Interpreter interpreter
    cdef readonly dict libraries        # name -> Library
    cdef dict by_name                   # lower case -> Function
    cdef dict registered                # of the library that is loaded now: name -> Function
    cdef public bint cluster
    cdef public bint may_move
    cdef public bint is_full
    cdef public bint limited            # a library may take only so long: it comes from a client

    cdef object compile(self, bytes code)
    cdef int release(self, functions) except -1
    cdef int join(self, list libraries, bint replace) except -1
    # A RunResult. Raises CommandError.
    cdef int evaluate(self, const Arg *args, uint32_t argc, bint read_only, uint8_t resp,
                      Buffer *out) except -1
