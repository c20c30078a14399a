"""See zone.pxd."""

cimport cython
from libc.stdint cimport intptr_t, uint8_t, uintptr_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy

from shards.memory.allocation cimport (
    Pool, malloc_usable_size, page_bytes, pool_alloc, pool_charge, pool_discharge, pool_free,
    pool_resize,
)

from shards.memory.heap import heap_start

cdef extern from "<unistd.h>":
    void *sbrk(intptr_t)

cdef extern from "<sys/mman.h>":
    int mincore(void *, size_t, unsigned char *)

cdef enum PageState:
    RELEASED = 0
    RESIDENT = 1
    IN_ZONE = 2

cdef enum:
    SURVEY_PAGES = 8192             # per step
    BLOCKS_PER_STEP = 128
    SPLIT_BYTES = 32                # glibc splits a chunk only if this much remains
    RETRIES_MAX = 1024              # gaps in the range that one move may use up
    LISTS_PER_STEP = 4096


cdef inline void push(void ***head, void *block) noexcept:
    (<void **>block)[0] = head[0]
    head[0] = <void **>block


cdef bint free_some(Pool *pool, void ***head) noexcept:
    """Free the first blocks of a list. False if it was empty."""
    cdef void **block = NULL
    for _ in range(<int>BLOCKS_PER_STEP):
        if head[0] == NULL:
            break
        block = head[0]
        head[0] = <void **>block[0]
        pool_free(pool, block)
    return block != NULL


cdef uint64_t list_bytes(void **block) noexcept:
    cdef uint64_t size = 0
    while block != NULL:
        size += malloc_usable_size(block)
        block = <void **>block[0]
    return size


@cython.final
cdef class Zone:
    def __cinit__(self, size_t size, end_page=None, bint is_everything=False):
        self.pool.total = &self.pool_total
        self.heap_start = <uintptr_t>heap_start() & ~(page_bytes() - 1)
        self.page_count = (<uintptr_t>sbrk(0) - self.heap_start) // page_bytes()
        self.pages = <uint8_t *>calloc(self.page_count + 1, 1)
        self.held = <void ***>calloc(self.page_count + 1, sizeof(void **))
        self.held_page = self.page_count + 1
        if self.pages == NULL or self.held == NULL:
            raise MemoryError
        self.wanted_pages = size // page_bytes()
        self.first_page = self.page_count if end_page is None else min(end_page, self.page_count)
        self.is_everything = is_everything
        self.length = <size_t>-1 if is_everything else 0

    def __dealloc__(self):
        while free_held(self):
            pass
        free(self.pages)
        free(self.held)

    def prepare(self) -> bool:
        if self.surveyed < self.page_count:
            survey(self)
        elif self.wanted_pages and self.first_page and not self.is_everything:
            choose(self)
        else:
            return False
        return True

    def release(self) -> bool:
        return free_held(self)

    def check(self) -> None:
        cdef size_t page
        cdef uint64_t size = 0
        cdef void **block
        assert self.pages[self.page_count] == RELEASED, "a page beyond the heap"
        for page in range(self.page_count + 1):
            assert self.pages[page] <= IN_ZONE, "an unknown page state"
            if self.pages[page] == IN_ZONE:
                assert page >= self.first_page, "a page below the range"
                assert self.contains(<void *>(self.heap_start + page * page_bytes())), "the bounds"
            block = self.held[page]
            assert block == NULL or page >= self.held_page, "a list that would not be released"
            size += list_bytes(block)
            while block != NULL:
                assert self.page_of(block) == page, "a block in another page's list"
                assert self.contains(block), "a held block outside the range"
                block = <void **>block[0]
        assert size == self.pool.bytes == self.pool_total, "the held bytes"

    cdef size_t page_of(self, const void *address) noexcept:
        return min((<uintptr_t>address - self.heap_start) // page_bytes(), self.page_count)

    cdef int state_of(self, const void *address) noexcept:
        return self.pages[self.page_of(address)]

    cdef bint contains(self, const void *block) noexcept:
        # Most blocks lie below the range, and are not worth a lookup.
        return <uintptr_t>block - self.start < self.length and (
            self.is_everything or self.state_of(block) == IN_ZONE)

    cdef void *move(self, Pool *pool, void *block, size_t size) noexcept:
        cdef size_t usable = malloc_usable_size(block)
        cdef void *copy = pool_alloc(pool, size)
        for _ in range(<int>RETRIES_MAX):
            if self.state_of(copy) != IN_ZONE and malloc_usable_size(copy) > usable:
                # An unsplit chunk would raise used_memory, and a full cache would evict for it.
                pool_free(pool, copy)
                copy = pool_resize(pool, pool_alloc(pool, usable + SPLIT_BYTES), size)
            if self.state_of(copy) != IN_ZONE:
                break
            hold(self, pool, copy)
            copy = pool_alloc(pool, size)
        memcpy(copy, block, size)
        if usable < sizeof(void *):     # no room for its link; glibc has no such blocks
            block = pool_resize(pool, block, sizeof(void *))
        hold(self, pool, block)
        return copy


cdef void hold(Zone zone, Pool *pool, void *block) noexcept:
    cdef size_t size = malloc_usable_size(block), page = zone.page_of(block)
    pool_discharge(pool, size)
    pool_charge(&zone.pool, size)
    push(&zone.held[page], block)
    zone.held_page = min(zone.held_page, page)


cdef void survey(Zone zone) noexcept:
    """Find out which of the next pages are resident. If mincore fails, none is."""
    cdef size_t page, count = min(<size_t>SURVEY_PAGES, zone.page_count - zone.surveyed)
    mincore(<void *>(zone.heap_start + zone.surveyed * page_bytes()), count * page_bytes(),
            zone.pages + zone.surveyed)
    for page in range(zone.surveyed, zone.surveyed + count):
        zone.pages[page] &= RESIDENT
    zone.surveyed += count


cdef void choose(Zone zone) noexcept:
    """Extend the range downwards until it has enough resident pages."""
    while zone.wanted_pages and zone.first_page:
        zone.first_page -= 1
        if zone.pages[zone.first_page] == RESIDENT:
            zone.pages[zone.first_page] = IN_ZONE
            zone.wanted_pages -= 1
    zone.start = zone.heap_start + zone.first_page * page_bytes()
    zone.length = (zone.page_count - zone.first_page) * page_bytes()


cdef bint free_held(Zone zone) noexcept:
    """Free some blocks of the lowest page that has any. False if no page is left."""
    for _ in range(<int>LISTS_PER_STEP):
        if zone.held == NULL or zone.held_page > zone.page_count:
            return False
        if free_some(&zone.pool, &zone.held[zone.held_page]):
            break
        zone.held_page += 1
    return True
