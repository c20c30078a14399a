"""For a host that can answer a barrier from memory, without stopping the session's pipeline."""

from libc.stdint cimport uint32_t

from protocol.counters cimport COUNTER_START
from sessions.core.session cimport Session
from sessions.core.state cimport STATE_BARRIER
from sessions.stats.counts cimport CommandCounts


def answer_now(Session session not None, bytes reply not None):
    """Inside `run_barrier`, in place of a later `complete_barrier`."""
    session.state &= ~STATE_BARRIER
    session.running_bytes = session.argument_bytes = 0
    session.reply_here(reply, len(reply))
    session._check_output()


def requests_of(Session session not None):
    """A number that starts at 0, and changes whenever the session sends something to a shard."""
    return <uint32_t>(session.ring.tail - COUNTER_START)


def calls_of(CommandCounts counts not None, unsigned int id):
    """How often a command has run in this process."""
    if id >= counts.table.count:
        raise IndexError("no such command")
    return counts.calls[id]
