"""The process's malloc heap as a whole: tuning, stats, and returning free pages to the kernel."""

from shards.memory.allocation cimport (
    M_ARENA_MAX, M_MXFAST, M_TRIM_THRESHOLD, malloc_trim, mallinfo2, mallinfo2_t, mallopt,
)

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


def trim_memory() -> None:
    """Give free memory back to the system (MEMORY PURGE, an idle shard). O(free memory)"""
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
