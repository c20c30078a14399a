"""Splits the MSET, DEL and MGET commands of an EXEC by shard, and merges their replies again.

Such a command is *spread*: it becomes one command for each shard that has some of its keys. The
block then consists of single-shard commands, like any other that the coordinator runs.
"""

from libc.stdint cimport uint32_t

from protocol.buffer cimport Buffer
from protocol.table cimport CommandSpec
from router.worker.dispatch.batches cimport Batches
from router.worker.dispatch.keyless cimport Item
from sessions.buffers.queue cimport CommandQueue

cdef class Spreader:
    cdef Batches batches
    cdef bytes merges           # by command ID
    cdef CommandQueue block     # the result of `spread`
    cdef Buffer keys            # of the command being spread
    cdef Buffer pieces          # likewise

    cdef bint can_spread(self, const CommandSpec *spec, uint32_t argc) noexcept
    # The block with its commands spread, valid until the next call. The originals follow in its
    # `raw`, for the slow log. `layout` receives what `merge` needs. O(bytes)
    cdef CommandQueue spread(self, CommandQueue queue, Buffer *layout)
    # Leave one item for each original command, and update `count`. `slow` has times by offset, or
    # is None. Returns the owner of the new replies. O(reply bytes)
    cdef bytes merge(self, const Buffer *layout, Item *items, uint32_t *count, dict slow)
    # Free the buffers, and return their size.
    cdef size_t trim(self) noexcept

# Append a SharedCommand (protocol/bundles) for each spread command among one shard's items.
cdef void append_shares(Buffer *out, const Buffer *layout, const Item *items,
                        const Item *first) noexcept
