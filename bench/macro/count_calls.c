/* LD_PRELOAD library that counts the read, write and wait system calls of a process tree.
 *
 * CALL_COUNTS names a file of SLOTS cache lines. The first word of each line is a counter, and each
 * CPU uses its own. Unlike strace, this needs no privileges and does not slow the server down, which
 * would make it batch more. Calls that libc makes internally, such as futex, are not counted.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <sched.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>

enum { SLOTS = 1024, WORDS_PER_SLOT = 8 };

int close(int); /* <unistd.h> would conflict with the wrappers */

static uint64_t *counts;

__attribute__((constructor)) static void map_counts(void) {
    const char *path = getenv("CALL_COUNTS");
    int fd = path ? open(path, O_RDWR) : -1;
    if (fd < 0) return;
    size_t size = SLOTS * WORDS_PER_SLOT * sizeof *counts;
    void *mapped = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (mapped != MAP_FAILED) counts = mapped;
    close(fd);
}

static void count(void) {
    if (counts == NULL) return;
    unsigned slot = (unsigned)sched_getcpu() % SLOTS;
    __atomic_fetch_add(&counts[slot * WORDS_PER_SLOT], 1, __ATOMIC_RELAXED);
}

/* Each of these functions takes at most six integers or pointers. */
#define COUNTED(name)                                                  \
    long name(long a, long b, long c, long d, long e, long f) {        \
        static long (*next)(long, long, long, long, long, long);       \
        if (next == NULL) next = dlsym(RTLD_NEXT, #name);              \
        count();                                                       \
        return next(a, b, c, d, e, f);                                 \
    }

COUNTED(read) COUNTED(readv) COUNTED(recv) COUNTED(recvfrom) COUNTED(recvmsg)
COUNTED(write) COUNTED(writev) COUNTED(send) COUNTED(sendto) COUNTED(sendmsg)
COUNTED(epoll_wait) COUNTED(epoll_pwait) COUNTED(epoll_ctl) COUNTED(poll) COUNTED(ppoll)
COUNTED(__read_chk) COUNTED(__recv_chk) COUNTED(__recvfrom_chk) COUNTED(__poll_chk)
