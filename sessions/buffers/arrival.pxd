"""When the kernel has received what a client sent.

Clients of several processes are served in an order that is not always that in which they have sent.
Where that matters, as with SUBSCRIBE, the time of arrival tells it: see
sessions/push/subscriptions.

The kernel tells one time for what it hands over at once, that of its end, and may join what is not
acknowledged yet no more. So who wants to know it of each command reads these one by one, and has
acknowledgements wait for a reply.
"""

from libc.stdint cimport int64_t

cdef extern from *:
    """
    #include <netinet/in.h>
    #include <netinet/tcp.h>
    #include <stdint.h>
    #include <string.h>
    #include <sys/socket.h>
    #include <time.h>

    static inline int shardis_stamp_arrivals(int fd) {
        int on = 1;
        return setsockopt(fd, SOL_SOCKET, SO_TIMESTAMPNS, &on, sizeof on);
    }
    static inline void shardis_keep_arrivals_apart(int fd) {
        int off = 0;
        setsockopt(fd, IPPROTO_TCP, TCP_QUICKACK, &off, sizeof off);
    }
    static inline ssize_t shardis_stamped(int fd, void *data, size_t n, int64_t *arrived, int how) {
        union { char data[CMSG_SPACE(sizeof(struct timespec))]; struct cmsghdr align; } control;
        struct iovec part = {data, n};
        struct msghdr message = {0};
        struct cmsghdr *head;
        struct timespec time;
        ssize_t count;
        message.msg_iov = &part;
        message.msg_iovlen = 1;
        message.msg_control = &control;
        message.msg_controllen = sizeof control;
        count = recvmsg(fd, &message, how);
        *arrived = 0;
        if (count > 0 && (head = CMSG_FIRSTHDR(&message)) != NULL && head->cmsg_level == SOL_SOCKET
                && head->cmsg_type == SO_TIMESTAMPNS) {
            memcpy(&time, CMSG_DATA(head), sizeof time);
            *arrived = (int64_t)time.tv_sec * 1000000000 + time.tv_nsec;
        }
        return count;
    }
    static inline ssize_t shardis_receive_stamped(int fd, void *data, size_t n, int64_t *arrived) {
        return shardis_stamped(fd, data, n, arrived, 0);
    }
    static inline int64_t shardis_peek_arrival(int fd, void *data, size_t n) {
        int64_t arrived;
        shardis_stamped(fd, data, n, &arrived, MSG_PEEK);
        return arrived;
    }
    static inline int64_t shardis_monotonic_time(int64_t real) {
        struct timespec before, now, after;
        int64_t gap, shortest = INT64_MAX, time = 0;
        int i;
        for (i = 0; real && i < 3 && shortest > 2000; i++) {    /* something may come in between */
            clock_gettime(CLOCK_MONOTONIC, &before);
            clock_gettime(CLOCK_REALTIME, &now);
            clock_gettime(CLOCK_MONOTONIC, &after);
            gap = (after.tv_sec - before.tv_sec) * 1000000000 + after.tv_nsec - before.tv_nsec;
            if (gap < shortest) {
                shortest = gap;
                time = real - ((int64_t)now.tv_sec * 1000000000 + now.tv_nsec)
                    + (int64_t)before.tv_sec * 1000000000 + before.tv_nsec + gap / 2;
            }
        }
        return time;
    }
    """
    # Note from now on when something comes in by this TCP connection.
    int stamp_arrivals "shardis_stamp_arrivals"(int fd) noexcept nogil
    # Until something is sent, let the kernel not join what comes in.
    void keep_arrivals_apart "shardis_keep_arrivals_apart"(int fd) noexcept nogil
    # `recv`, and when the last byte came: ns of CLOCK_REALTIME; 0: not known.
    ssize_t receive_stamped "shardis_receive_stamped"(
        int fd, void *data, size_t n, int64_t *arrived) noexcept nogil
    # Only that time. The bytes stay in the socket.
    int64_t peek_arrival "shardis_peek_arrival"(int fd, void *data, size_t n) noexcept nogil
    # The same moment by CLOCK_MONOTONIC, mostly to a microsecond; 0 for 0.
    int64_t monotonic_time "shardis_monotonic_time"(int64_t real) noexcept nogil
