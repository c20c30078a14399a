/* The LD_PRELOAD library behind faulty_disk.py. FAULTY_DISK names a directory with these files:
 *
 *   delay     "MICROSECONDS TEXT": syncs of paths that contain TEXT take that long
 *   boot_id   opened instead of the kernel's
 *   journal   gets a line for each event: kind, file id, size, pid, thread id and path
 */
#define _GNU_SOURCE
#undef _FORTIFY_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define POLL_US 10000

struct file {
    unsigned long long id, size;
    char path[PATH_MAX];
};

static char control[PATH_MAX];

/* fork_server.py calls this again in each server that it forks. */
__attribute__((constructor)) void faulty_disk_configure(void) {
    snprintf(control, sizeof control, "%s", getenv("FAULTY_DISK") ?: "");
}

/* Opened for each use, because the server closes inherited descriptors after a fork. */
static int open_control(const char *name, int flags) {
    char path[PATH_MAX + 16];
    if (!*control) return -1;
    snprintf(path, sizeof path, "%s/%s", control, name);
    return syscall(SYS_openat, AT_FDCWD, path, flags | O_CLOEXEC, 0);
}

/* Survives a rename. The birth time tells apart the files that reuse an inode. */
unsigned long long faulty_disk_file_id(int fd) {
    struct statx status = {0};
    statx(fd, "", AT_EMPTY_PATH, STATX_INO | STATX_BTIME, &status);
    return status.stx_ino << 30 ^ status.stx_btime.tv_nsec;
}

static void describe(int fd, struct file *file) {
    char link[32];
    struct stat status = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, file->path, sizeof file->path - 1);
    file->path[length < 0 ? 0 : length] = 0;
    fstat(fd, &status);
    file->size = status.st_size;
    file->id = faulty_disk_file_id(fd);
}

static void record(const char *kind, const struct file *file) {
    char line[PATH_MAX + 128];
    int journal = open_control("journal", O_WRONLY | O_APPEND);
    if (journal < 0) return;
    int length = snprintf(line, sizeof line, "%s %llu %llu %d %ld %s\n", kind, file->id, file->size,
                          getpid(), syscall(SYS_gettid), file->path);
    syscall(SYS_write, journal, line, length);
    close(journal);
}

static void record_size(int fd) {
    struct file file;
    describe(fd, &file);
    record("size", &file);
}

static long long delay_us(const char *path) {
    char text[PATH_MAX] = {0}, *rest;
    int fd = open_control("delay", O_RDONLY);
    if (fd < 0) return 0;
    ssize_t length = read(fd, text, sizeof text - 1);
    close(fd);
    long long delay = strtoll(text, &rest, 10);
    return length > 0 && strstr(path, rest + 1) ? delay : 0;
}

static long long now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000LL + now.tv_nsec / 1000;
}

static int is_instant(void) {
    int fd = open_control("instant", O_RDONLY);
    if (fd >= 0) close(fd);
    return fd >= 0;
}

/* A sync covers only what was written before it began. */
static int sync_file(long call, int fd) {
    struct file file;
    long long began = now_us(), left;
    describe(fd, &file);
    record("begin", &file);
    while ((left = began + delay_us(file.path) - now_us()) > 0)
        usleep(left < POLL_US ? left : POLL_US);
    int result = is_instant() ? 0 : syscall(call, fd), error = errno;
    record(result == 0 ? "synced" : "failed", &file);
    errno = error;
    return result;
}

int fsync(int fd) { return sync_file(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_file(SYS_fdatasync, fd); }

int ftruncate64(int fd, off64_t length) {
    int result = syscall(SYS_ftruncate, fd, length);
    if (result == 0) record_size(fd);
    return result;
}

int ftruncate(int fd, off_t length) { return ftruncate64(fd, length); }

static int open_file(int directory, const char *path, int flags, va_list rest) {
    int mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, int) : 0;
    if (*control && strcmp(path, "/proc/sys/kernel/random/boot_id") == 0)
        return open_control("boot_id", O_RDONLY);
    int fd = syscall(SYS_openat, directory, path, flags, mode);
    if (fd >= 0 && (flags & O_ACCMODE) != O_RDONLY) record_size(fd);
    return fd;
}

#define OPEN(directory)                               \
    va_list rest;                                     \
    va_start(rest, flags);                            \
    int fd = open_file(directory, path, flags, rest); \
    va_end(rest);                                     \
    return fd

int open(const char *path, int flags, ...) { OPEN(AT_FDCWD); }
int open64(const char *path, int flags, ...) { OPEN(AT_FDCWD); }
int openat(int directory, const char *path, int flags, ...) { OPEN(directory); }
int openat64(int directory, const char *path, int flags, ...) { OPEN(directory); }
