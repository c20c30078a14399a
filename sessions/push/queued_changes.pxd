"""Changes of subscriptions that do not stop their session, on a server with one shard.

Such a change travels in a run, so the shard applies it in order with the client's other commands.
The shard acknowledges it among the published messages. Until then, an open ring entry holds back
the replies behind it. Several shards would each reach the change at another time: a read that
waits for a transaction on one of them could see its writes, and yet miss its message on another.

Contract
1. `Subscribed.by_kind` follows the commands as they are parsed. The receivers follow the
   acknowledgements, so a message reaches exactly the clients that the shard has counted.
2. A message goes in front of the client's oldest open change, which the shard applied later. The
   exception is one that was published after that SUBSCRIBE arrived: it follows the confirmation,
   in publication order with the replayed messages.
3. Commands that change the connection's state, such as RESET and HELLO, wait for its changes.
4. A closed session keeps its subscriptions until its last change is acknowledged.
"""

from libc.stdint cimport int64_t

from sessions.buffers.output cimport Output
from sessions.push.subscribers cimport Change, Subscribers

# Reserve the place of a change's confirmations, behind the run that carries it.
cdef int enqueue(Subscribers subscribers, Change change) except -1
# As `Session.push_output`, but in front of the client's oldest change. O(runs in flight)
cdef Output *output_before(Change change) noexcept
# Send the oldest change's confirmations, and then these (time, push). The session may continue.
cdef int confirm_queued(Change change, list pushes) except -1


cdef inline bint must_hold(Change change, int64_t time_ns) noexcept:
    """Whether a message has to wait for the client's oldest change: contract 2."""
    return change.held is not None or 0 < change.since_ns <= time_ns
