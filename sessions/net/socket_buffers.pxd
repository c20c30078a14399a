"""Measures and limits a socket's buffers, for which the kernel charges the container.

Errors are ignored, because old kernels lack some options.
"""

cdef extern from *:
    """
    #include <errno.h>
    #include <linux/sock_diag.h>
    #include <netinet/in.h>
    #include <netinet/tcp.h>
    #include <stdint.h>
    #include <sys/param.h>
    #include <sys/socket.h>
    #include <unistd.h>

    #ifndef SO_BUF_LOCK
    #define SO_BUF_LOCK 72      /* since Linux 5.15 */
    #endif

    static inline size_t shardis_socket_bytes(int fd) {
        uint32_t figures[SK_MEMINFO_VARS] = {0};
        socklen_t size = sizeof figures;
        getsockopt(fd, SOL_SOCKET, SO_MEMINFO, figures, &size);
        /* TCP's output is in the first, and a Unix socket's in the second. */
        uint32_t queued = figures[SK_MEMINFO_WMEM_QUEUED], sent = figures[SK_MEMINFO_WMEM_ALLOC];
        return (size_t)figures[SK_MEMINFO_RMEM_ALLOC] + (queued ? queued : sent);
    }
    static inline int shardis_default_unix_buffer(void) {
        static int size;
        socklen_t length = sizeof size;
        int fd = size ? -1 : socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
        if (fd >= 0) {
            getsockopt(fd, SOL_SOCKET, SO_SNDBUF, &size, &length);
            close(fd);
        }
        return size;
    }
    static inline void shardis_limit_unsent(int fd, int size) {
        int is_unix = setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &size, sizeof size) != 0
            && errno == EOPNOTSUPP;
        if (is_unix && shardis_default_unix_buffer()) {
            size = (size ? size : shardis_default_unix_buffer()) / 2;   /* the kernel doubles it */
            setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &size, sizeof size);
        }
    }
    static inline void shardis_limit_received(int fd, int size) {
        struct tcp_info info = {0};
        int least = 0;
        socklen_t info_length = sizeof info, length = sizeof least;
        if (size) {
            getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &info_length);
            getsockopt(fd, SOL_SOCKET, SO_RCVBUF, &least, &length);
            least = MIN(least, 2 * (int)info.tcpi_advmss);
        }
        /* The kernel doubles SO_RCVBUF and locks it. With no lock, autotuning resumes. */
        size = MAX(size, least) / 2;
        setsockopt(fd, SOL_SOCKET, size ? SO_RCVBUF : SO_BUF_LOCK, &size, sizeof size);
    }
    static inline void shardis_reset_on_close(int fd) {
        struct linger none = {1, 0};
        setsockopt(fd, SOL_SOCKET, SO_LINGER, &none, sizeof none);
    }
    """
    # The kernel memory of what it has received, and of what the peer has yet to acknowledge.
    size_t socket_bytes "shardis_socket_bytes"(int fd) noexcept nogil
    # Accept only about `size` bytes beyond those in flight. 0 restores the system's default.
    void limit_unsent "shardis_limit_unsent"(int fd, int size) noexcept nogil
    # Fix the receive buffer at `size` bytes. 0 lets the kernel enlarge it again. It does not shrink
    # below two segments, which are 64 KiB each on loopback, or the sender would stall.
    void limit_received "shardis_limit_received"(int fd, int size) noexcept nogil
    # After an ordinary close, the kernel keeps the unsent output for minutes.
    void reset_on_close "shardis_reset_on_close"(int fd) noexcept nogil
