"""See scan_pages.pyx."""

from libc.stdint cimport uint32_t

cdef struct Window:             # the slots whose owners were asked for a page
    uint32_t first
    uint32_t end                # exclusive
    uint32_t reached            # out: the slot at which the reply ends
    bint is_short               # out: the window has fewer than COUNT keys

# SCAN's reply, given a page of each owner of the window's slots. Raises ReplyError. O(bytes)
cdef bytes merge_window(list replies, Window *window)
