/* Closed-loop RESP2 load generator for operations that take several round trips.
 *
 *     scripted_load PORT CLIENTS DEPTH SECONDS KEYS < script
 *
 * The script describes one operation: one command per line, with tab-separated arguments. An empty
 * line ends a round trip. @a to @z become six-digit random numbers below KEYS, fixed for the length
 * of an operation. Each client pipelines DEPTH operations.
 *
 * Prints the operation count, elapsed seconds, and p50 and p99 latency in ms. Any error reply is
 * fatal, so that a server cannot look fast by rejecting commands.
 */
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum {
    DEPTH_MAX = 64,
    TRIPS_MAX = 8,
    TRIP_BYTES_MAX = 1 << 14,
    ARGUMENTS_MAX = 256,
    HEADER_BYTES_MAX = 32,
    INPUT_BYTES_MAX = 1 << 18,
    SAMPLES_MAX = 1 << 20,
    EVENTS_MAX = 256,
    GRACE_SECONDS = 30,
    DIGITS = 6,
    VARIABLES = 26,
};

typedef struct {
    char text[TRIP_BYTES_MAX];
    int length, replies, placeholder_count;
    struct { int offset, variable; } placeholders[TRIP_BYTES_MAX / DIGITS];
} Trip;

typedef struct {
    int fd, trip, filled;
    long pending; /* RESP values still expected in this round trip */
    double started;
    int values[DEPTH_MAX][VARIABLES];
    char input[INPUT_BYTES_MAX];
} Client;

static Trip trips[TRIPS_MAX];
static int trip_count = 1, variable_count, depth, keys;
static float latencies[SAMPLES_MAX];

static void fail(const char *message) {
    fprintf(stderr, "%s\n", message);
    exit(1);
}

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static int ascending(const void *a, const void *b) {
    return (*(float *)a > *(float *)b) - (*(float *)a < *(float *)b);
}

static void append_argument(Trip *trip, const char *argument) {
    int size = 0;
    for (const char *p = argument; *p; p++) size += *p == '@' ? DIGITS - 1 : 1;
    if (trip->length + size + HEADER_BYTES_MAX > TRIP_BYTES_MAX) fail("round trip too long");
    trip->length += sprintf(trip->text + trip->length, "$%d\r\n", size);
    for (const char *p = argument; *p; p++) {
        if (*p != '@') {
            trip->text[trip->length++] = *p;
            continue;
        }
        int variable = *++p - 'a';
        if (variable < 0 || variable >= VARIABLES) fail("@ must be followed by a-z");
        if (variable >= variable_count) variable_count = variable + 1;
        trip->placeholders[trip->placeholder_count].offset = trip->length;
        trip->placeholders[trip->placeholder_count++].variable = variable;
        trip->length += DIGITS;
    }
    trip->length += sprintf(trip->text + trip->length, "\r\n");
}

static void read_script(void) {
    char line[TRIP_BYTES_MAX], *arguments[ARGUMENTS_MAX];
    while (fgets(line, sizeof line, stdin)) {
        int count = 0;
        for (char *word = strtok(line, "\t\n"); word; word = strtok(NULL, "\t\n")) {
            if (count == ARGUMENTS_MAX) fail("too many arguments");
            arguments[count++] = word;
        }
        if (count == 0) {
            if (++trip_count > TRIPS_MAX) fail("too many round trips");
            continue;
        }
        Trip *trip = &trips[trip_count - 1];
        trip->length += sprintf(trip->text + trip->length, "*%d\r\n", count);
        trip->replies++;
        for (int i = 0; i < count; i++) append_argument(trip, arguments[i]);
    }
}

static void send_trip(Client *client) {
    static char output[DEPTH_MAX * TRIP_BYTES_MAX];
    Trip *trip = &trips[client->trip];
    if (client->trip == 0) {
        client->started = now();
        for (int d = 0; d < depth; d++)
            for (int v = 0; v < variable_count; v++) client->values[d][v] = lrand48() % keys;
    }
    for (int d = 0; d < depth; d++) {
        char *copy = memcpy(output + d * trip->length, trip->text, trip->length);
        for (int p = 0; p < trip->placeholder_count; p++) {
            int value = client->values[d][trip->placeholders[p].variable];
            for (int i = DIGITS - 1; i >= 0; i--, value /= 10)
                copy[trip->placeholders[p].offset + i] = '0' + value % 10;
        }
    }
    client->pending = (long)trip->replies * depth;
    int size = trip->length * depth;
    if (write(client->fd, output, size) != size) fail("write failed");
}

static void receive(Client *client) {
    int got = read(client->fd, client->input + client->filled, INPUT_BYTES_MAX - client->filled);
    if (got <= 0) fail("connection closed, or reply too large");
    char *p = client->input, *end = p + client->filled + got, *eol;
    while ((eol = memchr(p, '\n', end - p))) {
        long size = *p == '$' || *p == '*' ? atol(p + 1) : -1;
        if (*p == '$' && size >= 0) {
            if (size + 2 >= end - eol) break;
            eol += size + 2;
        } else if (*p == '*' && size > 0) {
            client->pending += size;
        } else if (*p == '-') {
            *eol = '\0';
            fail(p);
        }
        client->pending--;
        p = eol + 1;
    }
    client->filled = end - p;
    memmove(client->input, p, client->filled);
}

static Client *connect_clients(int port, int count, int poll) {
    struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    Client *clients = calloc(count, sizeof *clients);
    if (clients == NULL) fail("out of memory");
    for (Client *client = clients; client < clients + count; client++) {
        client->fd = socket(AF_INET, SOCK_STREAM, 0);
        if (connect(client->fd, (void *)&address, sizeof address)) fail("connect failed");
        setsockopt(client->fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
        epoll_ctl(poll, EPOLL_CTL_ADD, client->fd, &(struct epoll_event){EPOLLIN, {client}});
    }
    return clients;
}

int main(int argc, char **argv) {
    srand48(getpid()); /* parallel generators must not use the same keys in step */
    if (argc != 6) fail("usage: scripted_load PORT CLIENTS DEPTH SECONDS KEYS < script");
    int active = atoi(argv[2]), poll = epoll_create1(0);
    double seconds = atof(argv[4]);
    depth = atoi(argv[3]);
    keys = atoi(argv[5]);
    if (active < 1 || depth < 1 || depth > DEPTH_MAX || keys < 1 || keys > 1000000)
        fail("argument out of range");
    read_script();
    alarm(seconds + GRACE_SECONDS);
    Client *clients = connect_clients(atoi(argv[1]), active, poll);

    long samples = 0;
    double start = now();
    for (int i = 0; i < active; i++) send_trip(clients + i);
    while (active) {
        struct epoll_event events[EVENTS_MAX];
        int ready = epoll_wait(poll, events, EVENTS_MAX, -1);
        for (int i = 0; i < ready; i++) {
            Client *client = events[i].data.ptr;
            receive(client);
            if (client->pending) continue;
            client->trip = (client->trip + 1) % trip_count;
            if (client->trip == 0) {
                double finished = now();
                latencies[samples++ % SAMPLES_MAX] = (finished - client->started) * 1e3;
                if (finished > start + seconds) {
                    active--;
                    continue;
                }
            }
            send_trip(client);
        }
    }
    double elapsed = now() - start;
    long kept = samples < SAMPLES_MAX ? samples : SAMPLES_MAX;
    qsort(latencies, kept, sizeof *latencies, ascending);
    printf("%ld %f %f %f\n", samples * depth, elapsed, latencies[kept / 2],
           latencies[kept * 99 / 100]);
}
