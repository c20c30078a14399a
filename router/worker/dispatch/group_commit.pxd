"""When a batch leaves for a shard that syncs its log before it answers (appendfsync always).

Clients that were just answered write again a moment later. If the batch leaves without them, they
wait for its sync and then for their own, and two groups of clients take turns for ever: each client
is answered once in two syncs. If it waits for them, that is once in a sync and the time in which
all of them come. So waiting is worth it when they come sooner than the shard answers: on a slow
disk. On a fast one the worker serves one group while the other's sync is under way.

Contract
1. A batch waits for as many runs as the last message has answered, besides those that were here by
   then. So a client with one message under way never waits.
2. It waits no longer than that is worth it (or a millisecond, which is as exact as timers are), nor
   than GROUP_WAIT_NS_MAX. Of the time for all, those that are here already have had their share.
3. After a wait in vain the next answer is not followed by one; then the next 3 are not, 7, up to
   GROUP_PAUSE_MAX. Each wait that was worth it halves that.
"""

from libc.stdint cimport int64_t, uint32_t

cdef enum:
    GROUP_WAIT_NS_MAX = 20_000_000      # a slow command is no slow disk
    GROUP_PAUSE_MAX = 63

cdef struct GroupCommit:
    int64_t sent_ns             # when the last batch left
    int64_t until_ns            # when the next one leaves at the latest
    uint32_t runs_awaited       # with so many it leaves; 0: it doesn't wait
    uint32_t pause              # answers without a wait after the last one in vain
    uint32_t pause_left
    bint waited


cdef inline void group_answered(GroupCommit *group, int64_t now_ns, uint32_t answered,
                                uint32_t runs) noexcept nogil:
    """A message has answered so many runs, and the next batch has so many."""
    group.runs_awaited = 0
    group.waited = False
    if answered == 0:           # its runs wait in the shard, for a large value, say
        return
    if group.pause_left:
        group.pause_left -= 1
        return
    group.runs_awaited = answered + runs
    group.until_ns = now_ns + min(
        (now_ns - group.sent_ns) * answered // group.runs_awaited, <int64_t>GROUP_WAIT_NS_MAX)


cdef inline bint group_waits(GroupCommit *group, int64_t now_ns, uint32_t runs) noexcept nogil:
    """Whether a batch of so many runs waits for more."""
    cdef bint late = now_ns >= group.until_ns
    if runs < group.runs_awaited and not late:
        group.waited = True
        return True
    if group.waited:
        if late:
            group.pause = min(2 * group.pause + 1, <uint32_t>GROUP_PAUSE_MAX)
        else:
            group.pause //= 2
        group.pause_left = group.pause
    group.runs_awaited = 0
    return False
