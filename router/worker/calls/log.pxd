"""The calls of one transaction, in order, with their real replies.

Nothing shows in the stats or in MONITOR before `report`.
"""

from libc.stdint cimport int32_t, uint8_t, uint16_t

from router.worker.calls.pipeline cimport Pipeline
from router.worker.calls.transport cimport Call

cdef class CallLog:
    cdef object shards                  # scope.Shards
    cdef Pipeline pipeline
    cdef list calls
    cdef Py_ssize_t executed            # the shards have run so many of them
    cdef size_t size                    # of the calls, and the replies of the executed ones
    cdef Py_ssize_t repeated            # calls that rollbacks have made it execute again
    cdef bint has_server                # the transaction locks the whole server
    cdef readonly bint needs_server     # its scripts could not have done with less
    cdef set found                      # the keys that scripts use, until `needs_server`
    cdef Py_ssize_t declared            # the number of keys
    cdef list unlocked                  # those that the transport has yet to be told of
    cdef readonly list on_report        # functions
    cdef readonly dict sources          # of the scripts that an EXEC has looked up

    cdef Call new_call(self, int32_t id, bytes raw, uint16_t database, uint8_t resp)
    # Raises NeedsMore if a script's call needs the whole server.
    cdef int append(self, Call call) except -1
    # Execute the remaining calls, in a fiber.
    cpdef int flush(self) except -1
    # Drop the calls from an index on. After this rollback, `flush` repeats the others.
    cdef int truncate(self, Py_ssize_t count) except -1
    cdef bint is_full(self) except -1
