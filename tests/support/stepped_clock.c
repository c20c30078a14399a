/* An LD_PRELOAD library that adds an offset to the wall clock and another to the monotonic one.
 * STEPPED_CLOCK names a file that holds both, as 64-bit counts of seconds. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *offsets;

__attribute__((constructor)) static void configure(void) {
    int fd = open(getenv("STEPPED_CLOCK"), O_RDONLY);
    offsets = mmap(NULL, 2 * sizeof *offsets, PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result != 0 || !offsets) return result;
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) now->tv_sec += offsets[0];
    if (clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE) now->tv_sec += offsets[1];
    return 0;
}

/* Python's time.sleep passes a deadline, which the kernel compares with the true time. */
int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    struct timespec adjusted = *time;
    if (flags & TIMER_ABSTIME) adjusted.tv_sec -= offsets[clock == CLOCK_MONOTONIC];
    return syscall(SYS_clock_nanosleep, clock, flags, &adjusted, left) == 0 ? 0 : errno;
}
