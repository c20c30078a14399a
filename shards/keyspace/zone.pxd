"""A range of the malloc heap that is being emptied, so that its pages can return to the kernel.

malloc cannot be told where to allocate. A Zone therefore keeps every block that is moved out of its
range, and every gap in the range that malloc offers instead. The copies thus land in the gaps
elsewhere. When the Zone releases what it holds, the range becomes a few large free chunks.

Contract
1. Call `prepare` until it returns False, move the blocks, then call `release` until it does too.
2. A Zone is only a hint. With another allocator it is empty, and a block that stays costs a page.
"""

from libc.stdint cimport uint8_t, uint64_t, uintptr_t

from shards.memory.allocation cimport Pool


cdef class Zone:
    cdef uintptr_t heap_start       # page-aligned
    cdef size_t page_count
    cdef uint8_t *pages             # the PageState of each page of the heap
    cdef size_t surveyed            # pages whose state is known
    cdef size_t wanted_pages
    cdef readonly size_t first_page     # of the range; pass it as the next Zone's `end_page`
    cdef uintptr_t start            # the address of that page
    cdef size_t length              # no block beyond start + length is in the range
    cdef bint is_everything
    cdef Pool pool                  # of the blocks in the lists below
    cdef uint64_t pool_total
    # Blocks in the range, in one list per page so that they are freed in address order. The first
    # word of each links to the next. A last list has those outside the heap.
    cdef void ***held
    cdef size_t held_page           # the lists below this one are empty

    cdef size_t page_of(self, const void *address) noexcept
    cdef int state_of(self, const void *address) noexcept
    cdef bint contains(self, const void *block) noexcept
    # Copy `size` bytes of a block of `pool` to a new block outside the range, and keep the old one.
    cdef void *move(self, Pool *pool, void *block, size_t size) noexcept
