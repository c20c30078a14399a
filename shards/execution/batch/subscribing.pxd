"""Applies a subscribe message (protocol/envelope.pxd), which came alone or in a client's run."""

from libc.stdint cimport uint32_t

from shards.execution.state.withheld cimport Withheld

# Count the changes for this link, replay what they have missed, and acknowledge them.
cdef int apply_subscriptions(Withheld withheld, uint32_t link, const char *data, size_t n) except -1
