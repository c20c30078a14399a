"""Lets any process see that a blocked client has disconnected, before it takes an element for it.

The client's worker may not have run since, and its cancellation is not ordered with other workers'
commands. So there are two records:

- One epoll set for the whole server holds the socket of each client that has ever blocked, and
  reports those whose peer has closed. The kernel removes a socket when its worker closes it.
- Before that, the worker adds the client's ID to a table in shared memory. An entry is needed only
  until the cancellation has arrived, so each bucket overwrites its oldest one.

A reader checks them in this order, and so cannot miss a client that passes from one to the other.
"""

from libc.stdint cimport uint64_t

from actors.ipc.rounds cimport Rounds

# The client may block. `fd` is its socket, or -1. Only the first call costs a system call.
cdef int watch_client(Rounds rounds, uint64_t client_id, int fd) except -1
# Call this before closing the socket of a blocked client.
cdef void note_departure(Rounds rounds, uint64_t client_id) noexcept
# One system call. O(closed sockets that their workers have yet to notice)
cdef bint has_departed(Rounds rounds, uint64_t client_id) noexcept
