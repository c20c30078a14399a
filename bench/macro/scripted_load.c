/* Closed-loop load generator for operations that take several round trips.
 *
 *     scripted_load PORT CLIENTS DEPTH SECONDS KEYS [PIPELINES] < script
 *
 * The script describes one operation: one command per line, with tab-separated arguments. An empty
 * line ends a round trip. @a to @z become six-digit random numbers below KEYS, fixed for the length
 * of an operation. Each client pipelines DEPTH operations. A command after the word ! is sent once,
 * as the clock starts, on its own connection. One after the word ^ is sent on each connection
 * before that. The line "& N" begins a script for N more clients.
 *
 * Prints the operation count, elapsed seconds, and p50 and p99 latency in ms for each script. Any
 * error reply is fatal, so that a server cannot look fast by rejecting commands.
 *
 * With virtual_cores.c, the run lasts at least SECONDS and PIPELINES, and its warm-up is left out.
 * A last line has the server's CPU seconds. If the server or SIGUSR1 ends the run early, nothing
 * is printed.
 */
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

enum {
    DEPTH_MAX = 64,
    SCRIPTS_MAX = 2,
    TRIPS_MAX = 8,
    TRIP_BYTES_MAX = 1 << 14,
    ARGUMENTS_MAX = 256,
    HEADER_BYTES_MAX = 32,
    INPUT_BYTES_MAX = 1 << 18,
    SAMPLES_MAX = 1 << 20,
    EVENTS_MAX = 256,
    GRACE_SECONDS = 30,
    EMULATION_SECONDS_MAX = 120,
    WARM_UP_DIVISOR = 4,
    UNCONFIRMED_MAX = 128, /* connections, which must fit the server's backlog */
    DIGITS = 6,
    VARIABLES = 26,
};

typedef struct {
    char text[TRIP_BYTES_MAX];
    int length, replies, placeholder_count;
    struct { int offset, variable; } placeholders[TRIP_BYTES_MAX / DIGITS];
} Trip;

typedef struct {
    Trip trips[TRIPS_MAX];
    int trip_count, variable_count, depth, clients;
    long round_trips, samples;
    float latencies[SAMPLES_MAX];
} Script;

typedef struct {
    Script *script;
    int fd, trip, filled;
    long pending; /* RESP values still expected in this round trip */
    double started;
    int values[DEPTH_MAX][VARIABLES];
    char input[INPUT_BYTES_MAX];
} Client;

static Script scripts[SCRIPTS_MAX];
static Trip setup, greeting;
static int script_count = 1, keys;

/* The part of the run that is measured. */
static struct {
    enum { WARMING_UP, OPEN, CLOSED, INTERRUPTED } state;
    double seconds_min, began, seconds, busy;
    long pipelines_min;
} window;
static volatile sig_atomic_t should_stop;

/* These are NULL unless virtual_cores.c is preloaded. */
void virtual_cores_begin(int epoll) __attribute__((weak));
double virtual_cores_busy(void) __attribute__((weak));
void virtual_cores_end(void) __attribute__((weak));

static void fail(const char *message) {
    fprintf(stderr, "%s\n", message);
    exit(1);
}

static void time_out(int number) {
    static const char message[] = "the run did not finish in time\n";
    (void)number;
    _exit(write(STDERR_FILENO, message, sizeof message - 1) < 0 ? 2 : 1);
}

static void request_stop(int number) { should_stop = number; }

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static int ascending(const void *a, const void *b) {
    return (*(float *)a > *(float *)b) - (*(float *)a < *(float *)b);
}

static void append_argument(Script *script, Trip *trip, const char *argument) {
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
        if (variable >= script->variable_count) script->variable_count = variable + 1;
        trip->placeholders[trip->placeholder_count].offset = trip->length;
        trip->placeholders[trip->placeholder_count++].variable = variable;
        trip->length += DIGITS;
    }
    trip->length += sprintf(trip->text + trip->length, "\r\n");
}

static void read_script(void) {
    char line[TRIP_BYTES_MAX], *arguments[ARGUMENTS_MAX];
    Script *script = scripts;
    while (fgets(line, sizeof line, stdin)) {
        int count = 0;
        for (char *word = strtok(line, "\t\n"); word; word = strtok(NULL, "\t\n")) {
            if (count == ARGUMENTS_MAX) fail("too many arguments");
            arguments[count++] = word;
        }
        if (count == 0) {
            if (++script->trip_count > TRIPS_MAX) fail("too many round trips");
            continue;
        }
        if (count == 2 && strcmp(arguments[0], "&") == 0) {
            if (script_count == SCRIPTS_MAX) fail("too many scripts");
            script = &scripts[script_count++];
            script->trip_count = script->depth = 1;
            if ((script->clients = atoi(arguments[1])) < 1) fail("& needs a number of clients");
            continue;
        }
        Trip *trip = strcmp(arguments[0], "!") == 0   ? &setup
                     : strcmp(arguments[0], "^") == 0 ? &greeting
                                                      : &script->trips[script->trip_count - 1];
        int first = trip == &setup || trip == &greeting;
        trip->length += sprintf(trip->text + trip->length, "*%d\r\n", count - first);
        trip->replies++;
        for (int i = first; i < count; i++) append_argument(script, trip, arguments[i]);
    }
}

static void send_text(Client *client, const char *text, int size, long replies) {
    client->pending = replies;
    if (write(client->fd, text, size) != size) fail("write failed");
}

static void send_trip(Client *client) {
    static char output[DEPTH_MAX * TRIP_BYTES_MAX];
    Script *script = client->script;
    Trip *trip = &script->trips[client->trip];
    int depth = script->depth;
    if (client->trip == 0) {
        client->started = now();
        for (int d = 0; d < depth; d++)
            for (int v = 0; v < script->variable_count; v++)
                client->values[d][v] = lrand48() % keys;
    }
    for (int d = 0; d < depth; d++) {
        char *copy = memcpy(output + d * trip->length, trip->text, trip->length);
        for (int p = 0; p < trip->placeholder_count; p++) {
            int value = client->values[d][trip->placeholders[p].variable];
            for (int i = DIGITS - 1; i >= 0; i--, value /= 10)
                copy[trip->placeholders[p].offset + i] = '0' + value % 10;
        }
    }
    send_text(client, output, trip->length * depth, (long)trip->replies * depth);
}

static void receive(Client *client) {
    int got = read(client->fd, client->input + client->filled, INPUT_BYTES_MAX - client->filled);
    if (got <= 0) fail("connection closed, or reply too large");
    char *p = client->input, *end = p + client->filled + got, *eol;
    while ((eol = memchr(p, '\n', end - p))) {
        bool is_aggregate = *p == '*' || *p == '>' || *p == '%';
        long size = *p == '$' || is_aggregate ? atol(p + 1) : -1;
        if (*p == '$' && size >= 0) {
            if (size + 2 >= end - eol) break;
            eol += size + 2;
        } else if (is_aggregate && size > 0) {
            client->pending += *p == '%' ? 2 * size : size;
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

static void await_replies(Client *client) {
    while (client->pending) receive(client);
}

/* Wait until the server has adopted these connections. */
static void confirm(Client *first, Client *end) {
    static const char ping[] = "PING\r\n";
    for (Client *one = first; one < end; one++) send_text(one, ping, sizeof ping - 1, 1);
    for (Client *one = first; one < end; one++) await_replies(one);
}

static void connect_client(Client *client, int port) {
    struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    if ((client->fd = socket(AF_INET, SOCK_STREAM, 0)) < 0) fail("too many open files");
    if (connect(client->fd, (void *)&address, sizeof address)) fail("connect failed");
    setsockopt(client->fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
}

static Client *connect_clients(int port, int count, int poll) {
    struct rlimit files;
    getrlimit(RLIMIT_NOFILE, &files);
    files.rlim_cur = files.rlim_max;
    setrlimit(RLIMIT_NOFILE, &files);
    Client *clients = calloc(count, sizeof *clients);
    if (clients == NULL) fail("out of memory");
    for (int i = 0, confirmed = 0; i < count; i++) {
        Client *client = &clients[i];
        client->script = &scripts[i >= scripts[0].clients];
        connect_client(client, port);
        epoll_ctl(poll, EPOLL_CTL_ADD, client->fd, &(struct epoll_event){EPOLLIN, {client}});
        if (virtual_cores_begin && (i + 1 - confirmed == UNCONFIRMED_MAX || i + 1 == count)) {
            confirm(clients + confirmed, client + 1);
            confirmed = i + 1;
        }
    }
    return clients;
}

/* On virtual cores: count a round trip, and open or close the window when that is due. */
static void advance_window(Script *script) {
    if (window.state >= CLOSED) return;
    double busy = virtual_cores_busy();
    script->round_trips++;
    long pipelines = scripts[0].round_trips / scripts[0].trip_count;
    long warm_up = window.pipelines_min / WARM_UP_DIVISOR;
    if (busy < 0 || should_stop) {
        window.state = INTERRUPTED;
        virtual_cores_end();
    } else if (window.state == WARMING_UP) {
        if (pipelines < warm_up) return;
        for (int i = 0; i < script_count; i++) scripts[i].round_trips = scripts[i].samples = 0;
        window.state = OPEN;
        window.began = now();
        window.busy = -busy;
    } else if (pipelines >= window.pipelines_min - warm_up &&
               now() - window.began >= window.seconds_min) {
        window.state = CLOSED;
        window.seconds = now() - window.began;
        window.busy += busy;
        virtual_cores_end();
    }
}

/* Record a client's finished operation, and return whether it should start another. */
static bool finish_operation(Client *client) {
    if (window.state >= CLOSED) return false;
    Script *script = client->script;
    double finished = now();
    script->latencies[script->samples++ % SAMPLES_MAX] = (finished - client->started) * 1e3;
    return virtual_cores_begin || finished <= window.began + window.seconds_min;
}

static void run(Client *clients, int active, int poll) {
    window.began = now();
    for (int i = 0; i < active; i++) send_trip(clients + i);
    while (active) {
        struct epoll_event events[EVENTS_MAX];
        int ready = epoll_wait(poll, events, EVENTS_MAX, -1);
        for (int i = 0; i < ready; i++) {
            Client *client = events[i].data.ptr;
            receive(client);
            if (client->pending) continue;
            if (virtual_cores_begin) advance_window(client->script);
            client->trip = (client->trip + 1) % client->script->trip_count;
            if (client->trip || finish_operation(client)) send_trip(client);
            else active--;
        }
    }
    if (!virtual_cores_begin) window.seconds = now() - window.began;
}

static void print_figures(Script *script) {
    long kept = script->samples < SAMPLES_MAX ? script->samples : SAMPLES_MAX;
    long operations = script->samples * script->depth;
    if (virtual_cores_begin) operations = script->round_trips * script->depth / script->trip_count;
    qsort(script->latencies, kept, sizeof *script->latencies, ascending);
    printf("%ld %f %f %f\n", operations, window.seconds, script->latencies[kept / 2],
           script->latencies[kept * 99 / 100]);
}

int main(int argc, char **argv) {
    srand48(getpid()); /* parallel generators must not use the same keys in step */
    if (argc != 6 && argc != 7)
        fail("usage: scripted_load PORT CLIENTS DEPTH SECONDS KEYS [PIPELINES] < script");
    Script *first = scripts;
    first->trip_count = 1;
    first->clients = atoi(argv[2]);
    first->depth = atoi(argv[3]);
    window.seconds_min = atof(argv[4]);
    keys = atoi(argv[5]);
    window.pipelines_min = argc == 7 ? atol(argv[6]) : 0;
    if (first->clients < 1 || first->depth < 1 || first->depth > DEPTH_MAX || keys < 1 ||
        keys > 1000000)
        fail("argument out of range");
    read_script();
    signal(SIGALRM, time_out);
    signal(SIGUSR1, request_stop);
    alarm(virtual_cores_begin ? EMULATION_SECONDS_MAX : window.seconds_min + GRACE_SECONDS);

    int count = scripts[0].clients + scripts[1].clients, poll = epoll_create1(0);
    Client *clients = connect_clients(atoi(argv[1]), count, poll);
    for (int i = 0; i < count && greeting.replies; i++) {
        send_text(clients + i, greeting.text, greeting.length, greeting.replies);
        await_replies(clients + i);
    }
    static Client operator;
    if (setup.replies) {
        connect_client(&operator, atoi(argv[1]));
        confirm(&operator, &operator + 1);
    }
    if (virtual_cores_begin) virtual_cores_begin(poll);
    if (setup.replies) send_text(&operator, setup.text, setup.length, setup.replies);
    run(clients, count, poll);
    await_replies(&operator);
    if (window.state == INTERRUPTED) return 0;
    for (int i = 0; i < script_count; i++) print_figures(&scripts[i]);
    if (virtual_cores_begin) printf("%f\n", window.busy);
}
