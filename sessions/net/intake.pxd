"""While memory is short, a process reads large requests in turn. The others wait in their sockets.

An *upload* is a large request that is still arriving: one command, an open MULTI block, or input
behind a command that waits. Small requests never wait here, and neither do replication links.

Contract
1. Uploads are read, oldest first, as long as they fit in the budget. The budget also covers the
   finished ones until they are answered, unless they are waiting for some client.
2. The oldest upload that is not slow is read even if it does not fit, so any size gets through.
   So is the next one of at most a quarter its size, and so on, which adds a third at most.
3. A slow upload keeps its share but holds nobody up, and a silent one loses its turn. So a client
   that waits for another connection before it sends the rest causes no deadlock.
4. A client's next upload joins the end of the line.
5. The budget allows for uploads that grow faster than memory is measured. Whenever the line has
   not moved for SLOW_MS, one more is read, if there is room for all of them to finish.
6. A waiting socket takes kernel memory too. As a last resort, the newest waiting writes are
   discarded (discard.pxd).

The driver asks `allowance` before each read, lets `skip` see what it has read, and does not poll a
session for input while it `is_waiting`. It calls `advance` after each tick, and several times a
second after `on_waiting`.
"""

cimport cython
from libc.stdint cimport int64_t

from sessions.core.session cimport Session


@cython.final
cdef class Intake:
    cdef readonly bint is_on            # False: nothing else needs to be called
    cdef readonly size_t waiting        # the number of sessions that wait
    cdef public object on_waiting       # called when that is no longer 0; or None
    cdef dict uploads                   # session -> Upload, oldest first
    cdef dict discards                  # session -> Discard
    cdef size_t budget
    cdef size_t used
    cdef size_t room                    # see `limit`
    cdef bint must_discard
    cdef bint has_leader                # see 2
    cdef int64_t led_ms                 # when there last was one
    cdef int64_t moved_ms               # when the last turn began

    # How many bytes may be read from it now. 0: it waits.
    cpdef size_t allowance(self, Session session, int64_t now_ms) except? 0
    # How many of these bytes are discarded instead of parsed.
    cpdef ssize_t skip(self, Session session, const char *data, size_t n) except -1
    cpdef bint is_waiting(self, Session session) except -1
    # Return the sessions whose wait has ended. O(uploads)
    cpdef list advance(self, int64_t now_ms)
