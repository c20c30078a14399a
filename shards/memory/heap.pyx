"""The process's malloc heap as a whole: tuning, stats, and returning free pages to the kernel."""

cimport cython
from libc.stdint cimport intptr_t, uintptr_t
from libc.stdlib cimport free, malloc

from shards.memory.allocation cimport (
    M_ARENA_MAX, M_MXFAST, M_TRIM_THRESHOLD, drop_pages, malloc_trim, mallinfo2, mallinfo2_t,
    mallopt,
)

from actors.system.proc_stat import Field, read_stat

cdef extern from "<malloc.h>":
    const int M_MMAP_THRESHOLD

cdef enum:
    # Above the chunks that shards exchange, which would otherwise page-fault each time.
    MAPPED_BYTES_MIN = 256 << 10

cdef extern from *:
    """
    #include <dlfcn.h>
    #include <malloc.h>
    #if !__GLIBC_PREREQ(2, 33)
    /* Wheels are built against an old glibc but usually run on a newer one, so look mallinfo2 up
       at run time. Without it, use mallinfo, whose counters wrap at 4 GiB. */
    struct mallinfo2 {
        size_t arena, ordblks, smblks, hblks, hblkhd;
        size_t usmblks, fsmblks, uordblks, fordblks, keepcost;
    };
    static struct mallinfo2 mallinfo2(void) {
        struct mallinfo2 (*wide)(void) = dlsym(RTLD_DEFAULT, "mallinfo2");
        if (wide != NULL) return wide();
        struct mallinfo info = mallinfo();
        return (struct mallinfo2){
            .arena = (unsigned)info.arena, .ordblks = (unsigned)info.ordblks,
            .hblkhd = (unsigned)info.hblkhd, .uordblks = (unsigned)info.uordblks,
            .fordblks = (unsigned)info.fordblks, .keepcost = (unsigned)info.keepcost,
        };
    }
    #endif
    """

cdef extern from "<unistd.h>":
    void *sbrk(intptr_t)

cdef enum:
    BLOCK_BYTES_MAX = 64 << 20
    BLOCK_BYTES_MIN = 8 << 10       # smaller free chunks contain hardly a whole page
    DROP_BYTES_MAX = 1 << 20        # per system call


def tune_allocator() -> None:
    """Make malloc's stalls go away; a shard process calls it once, before it has data.

    glibc puts small freed blocks aside (fastbins) and merges them all in one go, and gives the
    top of the heap back within one free(): with a million deleted keys each takes a command 3 to
    6 ms. Without both, no operation takes more than 0.3 ms (bench/micro/bench_keyspace.py).
    One arena for all threads lets the reaper sort what it frees (shards/memory/allocation.pxd),
    instead of leaving that to the next commands.
    """
    mallopt(M_MXFAST, 0)
    mallopt(M_TRIM_THRESHOLD, -1)
    mallopt(M_ARENA_MAX, 1)
    mallopt(M_MMAP_THRESHOLD, MAPPED_BYTES_MIN)


def map_large_buffers(int size) -> None:
    """Keep buffers of `size` bytes or more out of the heap, so that their pages always return.

    Otherwise glibc raises that threshold with each one that is freed, up to 32 MiB.
    """
    mallopt(M_MMAP_THRESHOLD, size)
    mallopt(M_TRIM_THRESHOLD, 2 * size)


def trim_memory() -> None:
    """Give free memory back to the system at once, for MEMORY PURGE. O(free memory)"""
    with nogil:
        malloc_trim(0)


def allocator_figures() -> dict[str, int]:
    """What glibc's malloc says of this process, in bytes. O(free chunks)"""
    cdef mallinfo2_t info
    with nogil:
        info = mallinfo2()
    return {
        "arena": info.arena, "mapped": info.hblkhd, "in_use": info.uordblks, "free": info.fordblks,
        "trimmable": info.keepcost, "chunks_free": info.ordblks,
    }


def heap_start() -> int:
    """The lowest address of the heap. If /proc does not tell, its end, so nothing is reclaimed."""
    return read_stat(Field.START_BRK)[0] or <uintptr_t>sbrk(0)


@cython.final
cdef class HeapSweep:
    """An incremental `trim_memory`, which would lock the heap until it has released everything.

    malloc does not list its free chunks, so the sweep allocates them, largest first, and drops
    their pages. It holds each block until the end, so that malloc hands out a different one next.

    Allocating a block touches a page. So a large chunk that becomes free meanwhile must not be cut
    into small blocks, and each success is followed by an attempt at twice the size.
    """

    cdef uintptr_t heap_start
    cdef uintptr_t heap_end
    cdef size_t block_bytes     # the size being allocated
    cdef void **held            # the newest block; the first word of each links to the previous one
    cdef char *undropped_end    # the newest block still has its pages below this; NULL: none

    def __cinit__(self):
        self.heap_start = heap_start()
        self.heap_end = <uintptr_t>sbrk(0)
        self.block_bytes = BLOCK_BYTES_MAX

    def __dealloc__(self):
        while self.held != NULL:
            self._free_block()

    def step(self) -> bool:
        """Do one malloc, madvise or free. Returns False when the sweep is complete."""
        if self.undropped_end != NULL:
            self._drop_some()
        elif self.block_bytes >= BLOCK_BYTES_MIN:
            self._take_block()
        elif self.held != NULL:
            self._free_block()
        else:
            return False
        return True

    cdef void _take_block(self) noexcept:
        cdef void **block = <void **>malloc(self.block_bytes)
        cdef uintptr_t address = <uintptr_t>block
        if address <= self.heap_start or address + self.block_bytes > self.heap_end:
            free(block)         # new memory: no free chunk of this size is left
            self.block_bytes //= 2
            return
        block[0] = self.held
        self.held = block
        self.undropped_end = <char *>block + self.block_bytes
        self.block_bytes = min(2 * self.block_bytes, <size_t>BLOCK_BYTES_MAX)

    cdef void _drop_some(self) noexcept:
        cdef char *first = <char *>(self.held + 1)
        cdef char *cut = <char *>(<uintptr_t>(self.undropped_end - 1) & -<intptr_t>DROP_BYTES_MAX)
        drop_pages(cut if cut > first else first, self.undropped_end)
        self.undropped_end = cut if cut > first else NULL

    cdef void _free_block(self) noexcept:
        cdef void **block = self.held
        self.held = <void **>block[0]
        free(block)
