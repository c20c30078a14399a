/* A relay that only copies bytes between each TCP client and a Unix socket of its own. A server with
 * one hop between processes needs at least this much CPU time beside its backend's.
 *
 *     byte_relay PORT SOCKET
 *
 * Writes block, so it suits only clients that read each reply before they send more.
 */
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

enum { EVENTS_MAX = 512, READ_BYTES = 1 << 18 };

static void watch(int poll, int source, int target) {
    struct epoll_event event = {.events = EPOLLIN, .data.u64 = (uint64_t)source << 32 | target};
    if (epoll_ctl(poll, EPOLL_CTL_ADD, source, &event) < 0) {
        perror("epoll_ctl");
        exit(1);
    }
}

static void pair_up(int poll, int client, const char *path) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    int on = 1, backend = socket(AF_UNIX, SOCK_STREAM, 0);
    strncpy(address.sun_path, path, sizeof address.sun_path - 1);
    if (connect(backend, (struct sockaddr *)&address, sizeof address) < 0) {
        close(backend);
        close(client);
        return;
    }
    setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    watch(poll, client, backend);
    watch(poll, backend, client);
}

int main(int argc, char **argv) {
    static char buffer[READ_BYTES];
    struct epoll_event events[EVENTS_MAX];
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int listener = socket(AF_INET, SOCK_STREAM, 0), poll = epoll_create1(0);
    if (argc != 3) return 2;
    address.sin_port = htons(atoi(argv[1]));
    if (bind(listener, (struct sockaddr *)&address, sizeof address) < 0 || listen(listener, 511) < 0) {
        perror("listen");
        return 1;
    }
    watch(poll, listener, 0);
    for (;;) {
        int count = epoll_wait(poll, events, EVENTS_MAX, -1);
        for (int i = 0; i < count; i++) {
            int source = events[i].data.u64 >> 32, target = (uint32_t)events[i].data.u64;
            if (source == listener) {
                pair_up(poll, accept(listener, NULL, NULL), argv[2]);
                continue;
            }
            ssize_t n = recv(source, buffer, sizeof buffer, 0);
            if (n <= 0 || send(target, buffer, n, MSG_NOSIGNAL) != n) {
                close(source);
                close(target);
                break; /* later events may name these descriptors */
            }
        }
    }
}
