// Preloaded by bench/cache.py. From FAST_CLOCK_START on, the wall clock runs FAST_CLOCK_RATE times
// as fast. Monotonic clocks are unchanged.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/time.h>
#include <time.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    static int (*real)(clockid_t, struct timespec *);
    static int64_t start, rate;
    if (!real) {
        start = atoll(getenv("FAST_CLOCK_START")) * 1000000000, rate = atoll(getenv("FAST_CLOCK_RATE"));
        real = dlsym(RTLD_NEXT, "clock_gettime");
    }
    if (clock != CLOCK_REALTIME && clock != CLOCK_REALTIME_COARSE) return real(clock, now);
    real(CLOCK_REALTIME, now);
    int64_t ns = start + (now->tv_sec * 1000000000 + now->tv_nsec - start) * rate;
    now->tv_sec = ns / 1000000000, now->tv_nsec = ns % 1000000000;
    return 0;
}

int gettimeofday(struct timeval *now, void *zone) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    now->tv_sec = exact.tv_sec, now->tv_usec = exact.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *out) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    return out ? *out = exact.tv_sec : exact.tv_sec;
}
