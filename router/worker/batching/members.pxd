"""One client's share of a batch: an EXEC, or consecutive commands of a pipeline."""

from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t, uint64_t

from protocol.envelope cimport CommandHeader
from protocol.slots cimport key_slot
from router.worker.transactions.transaction cimport Caller
from router.worker.dispatch.batches cimport Batches
from sessions.core.session cimport Session

cdef enum:
    BYTES_MAX = 48 << 10        # of a batch's commands, which then fit on the main link
    KEY_BYTES_MAX = 16 << 10

cdef class Command:
    cdef CommandHeader header
    cdef bytes raw              # in RESP
    cdef bytes script           # its text, digest or function name; None for other commands
    cdef uint8_t role           # see protocol/probes
    cdef bint spans_shards

cdef class Member:
    cdef Batches dispatcher
    cdef Session session
    cdef Caller caller
    cdef uint16_t id            # of the command that the session waits for
    cdef list args
    cdef bint is_exec           # the commands are the session's MULTI queue
    cdef bint watches           # an EXEC after WATCH
    cdef bint has_shard         # a script that one shard could run
    cdef bint has_scripts
    cdef bint may_block
    cdef bytes name             # what similar requests share: the script, or else the first key
    cdef list keys              # may repeat
    cdef list unread            # indexes in `keys` of those whose values are not read; or None
    cdef bytes value_rules      # see protocol/value_use
    cdef size_t key_bytes
    cdef list commands
    cdef size_t size            # of the commands in RESP

    # These two return False if the request exceeds a limit, or one of its shards is down.
    cdef bint take_command(self) except -1
    cdef bint take_exec(self) except -1
    # Also take the session's next commands, up to the last that needs a batch or is a script, and
    # those right after it that use the same keys.
    # Beyond `count_max`, only reads of keys that it has already, which share their copies.
    # skips: tells by a script's text, digest or name that it cannot be batched; or None.
    cdef int take_pipeline(self, uint32_t count_max, skips) except -1
    # False if a watched key has moved or its shard has restarted.
    cdef bint watches_are_in_place(self) except -1
    # Return the commands after the first `done` to the session's input.
    cdef int put_back(self, Py_ssize_t done) except -1
    # Give the client its replies. Commands without one return to its input.
    cdef int answer(self, list replies, const uint64_t *nanoseconds) except -1

cdef Py_ssize_t command_count(list members) noexcept
# The keys whose values none of their commands reads.
cdef set unread_keys(list members)
# The headers, the RESP and the roles of all their commands.
cdef list joined(list members)
# Group members that need the same shards and share keys, directly or through others.
cdef list independent_groups(list members)


cdef inline int32_t shard_of(Batches dispatcher, bytes key) noexcept:
    return dispatcher.owner[key_slot(key, len(key))]
