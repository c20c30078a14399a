"""Waiting for clients before a sync; see group_commit.pxd."""

from libc.stdint cimport int64_t, uint32_t


cdef void group_answered(GroupCommit *group, int64_t now_ns, uint32_t answered,
                         uint32_t runs) noexcept nogil:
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


cdef bint group_waits(GroupCommit *group, int64_t now_ns, uint32_t runs) noexcept nogil:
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
