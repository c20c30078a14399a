/* LD_PRELOAD library that runs an unchanged server as if each process had a CPU of its own.
 *
 * During a run, every listed process has a virtual clock, which advances by the CPU time of its
 * main thread and by a fixed price for each system call. Only one process has the turn: the one
 * that is furthest behind, give or take a quantum. Bytes cross the real sockets, but epoll_wait
 * reports them only once the receiver's clock has reached the sender's. Waiting, batching, locks
 * and timers thus behave as on a large machine. The load generator costs nothing, and is one round
 * trip away.
 *
 * The server's other processes run freely, but read the virtual time. Between runs that time passes
 * at the real rate. A run ends early if the server starts or stops a process.
 *
 * Not modelled: cache-line transfers, kernel locks, the NIC, and threads other than the main ones.
 *
 *     VIRTUAL_CORES_FILE   an empty file that the server and its load generators share
 *     VIRTUAL_CORES_CPUS   for the server: the number of CPUs that it sees
 *     VIRTUAL_CORES_PIDS   for the load generator: the processes that get a core, the root first
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <netinet/in.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

typedef int64_t Nanos;
#define NEVER INT64_MAX
#define SECOND 1000000000L
#define MILLISECOND 1000000L

/* The model, in nanoseconds. The prices are close to those measured on a 2 GHz Xeon. */
enum {
    TCP_SEND = 7000,
    TCP_RECEIVE = 1800,
    UNIX_SEND = 3000,
    UNIX_RECEIVE = 2200,
    BYTES_PER_NANOSECOND = 10,
    POLL = 700,
    POLL_EVENT = 230,
    WAKE_UP = 2500,         /* paid by both the waker and the sleeper */
    WAKE_UP_LATENCY = 8000, /* until the sleeper runs */
    ROUND_TRIP = 100000,    /* between the clients and the server */
};

/* The mechanism. */
enum {
    QUANTUM = 25000,      /* how far a running process may get ahead of the others */
    NAP = 1000000,        /* sleepers look this often for input on untracked descriptors */
    SPIN_GAP = 3000,      /* a poll that follows an empty one this soon is busy-polling */
    SPIN_STEP = 16000,    /* such a poll stands for this long a series, to save real time */
    CLOCK_SLACK = 20000,  /* reading the clock charges CPU time if this much has passed */
    JOIN_CHECK_MS = 20,   /* between runs, epoll_wait sleeps no longer than this */
    WATCHDOG_MS = 100,
    STALL_SECONDS = 15,
    SLOWNESS_MAX = 3,
    SLOWNESS_SAMPLES = 128,
    PROCESSES_MAX = 256,
    TABLE_BITS = 15,
    TABLE_SLOTS = 1 << TABLE_BITS,
    FDS_MAX = TABLE_SLOTS / 4,
    SEGMENTS_MAX = 64,
    EVENTS_MAX = 4096,
    GENERATOR = 0, /* indexes among the processes */
    ROOT = 1,
};

typedef enum { IDLE, JOINING, RUNNING } Phase;

typedef struct {
    pid_t pid;
    atomic_int has_turn; /* a futex */
    bool is_waiting, is_spinning;
    int links;           /* its connections to other listed processes */
    Nanos waiting_since;
    Nanos due;           /* when it runs next */
    Nanos busy;          /* its CPU time in this run */
} Process;

/* One direction of a connection: the unread bytes, and when each segment of them arrives. */
typedef struct {
    uint64_t key;
    int run; /* the channel is free unless this is the current run */
    int receiver; /* the index of a process, or -1 */
    unsigned head, tail;
    struct { Nanos arrival; size_t bytes; } segments[SEGMENTS_MAX];
} Channel;

typedef struct {
    _Atomic Phase phase;
    atomic_int run, joined, turn;
    atomic_flag channels_lock;
    int count, host_cpu;
    _Atomic Nanos now; /* during a run: the time of the process that is furthest behind */
    _Atomic Nanos lag; /* between runs: real time minus virtual time */
    double slowness;   /* real cost of a TCP send over its price; it also scales user time */
    Process processes[PROCESSES_MAX];
    Channel channels[TABLE_SLOTS];
} World;

typedef struct {
    Channel *in, *out;
    bool is_tcp;
    Nanos time; /* in the generator, each connection has its own clock */
} Connection;

static World *world;
static bool is_generator;

/* The state of this process's main thread. */
static Process *me; /* NULL unless it takes part in a run */
static int my_run, my_epoll;
static cpu_set_t my_real_cpus;
static Connection connections[FDS_MAX];
static struct { uint64_t data; int fd; } fd_by_data[TABLE_SLOTS];
static Nanos my_time, last_shown, last_empty_poll;
static Nanos cpu_mark, real_mark, cpu_clock_cost;
static Nanos cpu_at_join, cpu_shift; /* keep the thread's CPU clock continuous */
static __thread enum { UNKNOWN, MAIN, OTHER } thread __attribute__((tls_model("initial-exec")));

#define REAL(name)                                       \
    ({                                                   \
        static __typeof__(&name) next;                   \
        if (next == NULL) next = dlsym(RTLD_NEXT, #name); \
        next;                                            \
    })
#define FAIL(...) (fprintf(stderr, "virtual cores: " __VA_ARGS__), fputc('\n', stderr), exit(1))

static Nanos earlier(Nanos a, Nanos b) { return a < b ? a : b; }
static Nanos later(Nanos a, Nanos b) { return a > b ? a : b; }
static unsigned slot_of(uint64_t key) { return key * 0x9E3779B97F4A7C15UL >> (64 - TABLE_BITS); }

static Nanos real_clock(clockid_t id) {
    struct timespec time;
    REAL(clock_gettime)(id, &time);
    return time.tv_sec * SECOND + time.tv_nsec;
}

static bool on_main_thread(void) {
    if (thread == UNKNOWN) thread = syscall(SYS_gettid) == getpid() ? MAIN : OTHER;
    return thread == MAIN;
}

/* Accounting */

static void restart_stopwatch(void) {
    cpu_mark = real_clock(CLOCK_THREAD_CPUTIME_ID);
    real_mark = real_clock(CLOCK_MONOTONIC);
}

/* Restart the stopwatch, and return the CPU time that it showed. */
static Nanos lap(void) {
    Nanos before = cpu_mark;
    restart_stopwatch();
    return later(cpu_mark - before - cpu_clock_cost, 0);
}

static void calibrate_stopwatch(void) {
    enum { TRIES = 20, LAPS = 10 };
    Nanos least = NEVER;
    cpu_clock_cost = 0;
    for (int try = 0; try < TRIES; try++) {
        Nanos total = 0;
        restart_stopwatch();
        for (int i = 0; i < LAPS; i++) total += lap();
        least = earlier(least, total / LAPS);
    }
    cpu_clock_cost = least;
}

static void charge(Nanos cost) {
    my_time += cost;
    me->busy += cost;
}

static void charge_user_time(void) { charge(lap() / world->slowness); }

static void charge_transfer(int price, ssize_t bytes) {
    Nanos real = lap(), cost = price + later(bytes, 0) / BYTES_PER_NANOSECOND;
    if (price == TCP_SEND) {
        double slowness = (double)earlier(real, SLOWNESS_MAX * cost) / cost;
        world->slowness += (slowness - world->slowness) / SLOWNESS_SAMPLES;
    }
    charge(cost);
}

/* Taking turns */

static void give_turn(Process *process) {
    process->has_turn = 1;
    syscall(SYS_futex, &process->has_turn, FUTEX_WAKE, 1);
}

/* Any process may call this. The others notice it in `is_in_run`. */
static void end_run(void) {
    if (world->phase == IDLE) return;
    world->lag = real_clock(CLOCK_MONOTONIC) - world->now - QUANTUM;
    world->phase = IDLE;
    for (int i = 0; i < world->count; i++) give_turn(&world->processes[i]);
}

static bool is_in_run(void) {
    if (me == NULL || !on_main_thread()) return false;
    if (world->phase != IDLE && world->run == my_run) return true;
    cpu_shift = cpu_at_join + me->busy - real_clock(CLOCK_THREAD_CPUTIME_ID);
    sched_setaffinity(0, sizeof my_real_cpus, &my_real_cpus);
    me = NULL;
    return false;
}

/* Wait for the turn. False: the run has ended. */
static bool await_turn(void) {
    const struct timespec timeout = {.tv_nsec = WATCHDOG_MS * MILLISECOND};
    Nanos seen = world->now;
    for (int stalls = 0; is_in_run() && !atomic_exchange(&me->has_turn, 0);) {
        if (!syscall(SYS_futex, &me->has_turn, FUTEX_WAIT, 0, &timeout) || errno != ETIMEDOUT)
            continue;
        pid_t holder = world->processes[world->turn].pid;
        if (kill(holder, 0) && errno == ESRCH) end_run();
        stalls = seen == world->now ? stalls + 1 : 0;
        seen = world->now;
        if (is_generator && stalls > STALL_SECONDS * 1000 / WATCHDOG_MS)
            FAIL("process %d is blocked outside epoll_wait, or has crashed", holder);
    }
    return is_in_run();
}

/* Let the processes run that are due more than `lead` before `due`. False: the run has ended. */
static bool yield(Nanos due, Nanos lead) {
    Process *first = me;
    me->due = due;
    for (Process *other = world->processes; other < world->processes + world->count; other++)
        if (other->due < first->due) first = other;
    if (first != me && due - lead <= first->due) return true;
    world->now = later(world->now, first->due);
    if (first == me) return true;
    world->turn = first - world->processes;
    give_turn(first);
    return await_turn();
}

/* Wait until `deadline`, or until a sender brings it forward. False: the run has ended. */
static bool await_input(Nanos since, Nanos deadline, bool is_spinning) {
    me->is_waiting = true;
    me->is_spinning = is_spinning;
    me->waiting_since = since;
    if (!yield(deadline, 0)) return false;
    me->is_waiting = false;
    return true;
}

/* Joining a run */

static int index_of(pid_t pid) {
    for (int i = ROOT; i < world->count; i++)
        if (world->processes[i].pid == pid) return i;
    return -1;
}

/* An endpoint is a process index, or a TCP port above those. */
static Channel *channel_between(uint64_t sender, uint64_t receiver) {
    uint64_t key = sender << 32 | receiver;
    while (atomic_flag_test_and_set(&world->channels_lock)) sched_yield();
    unsigned slot = slot_of(key);
    while (world->channels[slot].run == my_run && world->channels[slot].key != key)
        slot = (slot + 1) % TABLE_SLOTS;
    Channel *channel = &world->channels[slot];
    if (channel->run != my_run) *channel = (Channel){.key = key, .run = my_run, .receiver = -1};
    atomic_flag_clear(&world->channels_lock);
    return channel;
}

/* The descriptor that was registered with this epoll data; 0 if it is not tracked. */
static int *fd_of(uint64_t data) {
    unsigned slot = slot_of(data);
    while (fd_by_data[slot].fd && fd_by_data[slot].data != data) slot = (slot + 1) % TABLE_SLOTS;
    fd_by_data[slot].data = data;
    return &fd_by_data[slot].fd;
}

/* Track a descriptor if it is a client's connection, or a link between the root's children. */
static void track(int fd, uint64_t data) {
    struct sockaddr_in own, peer;
    struct ucred credentials;
    if (getpeername(fd, (void *)&peer, &(socklen_t){sizeof peer})) return;
    if (getsockname(fd, (void *)&own, &(socklen_t){sizeof own})) return;
    bool is_tcp = own.sin_family == AF_INET;
    int index = me - world->processes, here = index, there;
    if (is_tcp) {
        here = PROCESSES_MAX + own.sin_port;
        there = PROCESSES_MAX + peer.sin_port;
    } else {
        socklen_t size = sizeof credentials;
        if (getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &credentials, &size)) return;
        there = index_of(credentials.pid);
        if (there <= ROOT || here <= ROOT || there == here) return;
        me->links++;
    }
    if (fd >= FDS_MAX) FAIL("a process may have at most %d descriptors", FDS_MAX);
    connections[fd] = (Connection){
        .in = channel_between(there, here),
        .out = channel_between(here, there),
        .is_tcp = is_tcp,
        .time = my_time + random() % ROUND_TRIP, /* clients do not start in step */
    };
    connections[fd].in->receiver = index;
    *fd_of(data) = fd;
}

static void join(int epoll, int index) {
    me = &world->processes[index];
    my_run = world->run;
    my_epoll = epoll;
    me->due = my_time = world->now;
    cpu_at_join = real_clock(CLOCK_THREAD_CPUTIME_ID) + cpu_shift;

    cpu_set_t host; /* only one process runs at a time, and switches are cheapest on one CPU */
    CPU_ZERO(&host);
    CPU_SET(world->host_cpu, &host);
    REAL(sched_getaffinity)(0, sizeof my_real_cpus, &my_real_cpus);
    sched_setaffinity(0, sizeof host, &host);

    memset(connections, 0, sizeof connections);
    memset(fd_by_data, 0, sizeof fd_by_data);
    char line[256];
    snprintf(line, sizeof line, "/proc/self/fdinfo/%d", epoll);
    FILE *registered = fopen(line, "re");
    if (registered == NULL) FAIL("cannot read %s", line);
    while (fgets(line, sizeof line, registered)) {
        int fd;
        uint64_t data;
        if (sscanf(line, "tfd: %d events: %*x data: %lx", &fd, &data) == 2) track(fd, data);
    }
    fclose(registered);
    calibrate_stopwatch();
    world->joined++;
}

/* For the load generator */

/* Start a run. The clients must be connected, and registered with `epoll`. */
void virtual_cores_begin(int epoll) {
    if (!is_generator) FAIL("VIRTUAL_CORES_FILE or VIRTUAL_CORES_PIDS is not set");
    end_run(); /* in case the last generator was killed */
    world->processes[GENERATOR] = (Process){.pid = getpid()};
    world->count = ROOT;
    char *pids = getenv("VIRTUAL_CORES_PIDS");
    for (pid_t pid; (pid = strtol(pids, &pids, 10));) {
        if (world->count == PROCESSES_MAX) FAIL("too many processes");
        world->processes[world->count++] = (Process){.pid = pid};
    }
    if (world->slowness == 0) world->slowness = 1;
    world->host_cpu = sched_getcpu();
    world->now = real_clock(CLOCK_MONOTONIC) - world->lag;
    world->turn = GENERATOR;
    world->joined = 0;
    world->run++;
    world->phase = JOINING;
    join(epoll, GENERATOR);
    Nanos deadline = real_clock(CLOCK_MONOTONIC) + STALL_SECONDS * SECOND;
    while (world->joined < world->count) {
        if (!is_in_run()) return;
        if (real_clock(CLOCK_MONOTONIC) > deadline)
            FAIL("%d processes did not join the run; they must load this library and sleep in "
                 "epoll_wait", world->count - world->joined);
        usleep(1000);
    }
    for (int i = ROOT + 1; i < world->count; i++)
        if (!world->processes[i].links) FAIL("process %d has no links", world->processes[i].pid);
    atomic_compare_exchange_strong(&world->phase, &(Phase){JOINING}, RUNNING);
}

/* The CPU seconds of the listed processes in this run; negative if the run has ended. */
double virtual_cores_busy(void) {
    if (!is_in_run()) return -1;
    Nanos total = 0;
    for (int i = ROOT; i < world->count; i++) total += world->processes[i].busy;
    return (double)total / SECOND;
}

__attribute__((destructor)) void virtual_cores_end(void) {
    if (is_in_run()) end_run();
}

/* A new process would run for free, and would calibrate its timers against virtual time. */
static void after_fork(void) {
    thread = UNKNOWN;
    me = NULL;
    cpu_shift = 0;
    end_run();
}

__attribute__((constructor)) static void map_world(void) {
    const char *path = getenv("VIRTUAL_CORES_FILE");
    if (path == NULL) return;
    int fd = open(path, O_RDWR | O_CLOEXEC);
    if (fd < 0 || ftruncate(fd, sizeof(World))) FAIL("cannot open %s: %m", path);
    void *mapped = mmap(NULL, sizeof(World), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (mapped == MAP_FAILED) FAIL("cannot map %s: %m", path);
    close(fd);
    world = mapped;
    is_generator = getenv("VIRTUAL_CORES_PIDS") != NULL;
    pthread_atfork(NULL, NULL, after_fork);
}

/* Sending and receiving */

/* Return the connection if the transfer is part of a run, once the others have caught up. */
static Connection *before_transfer(int fd) {
    if (!is_in_run() || fd < 0 || fd >= FDS_MAX || connections[fd].in == NULL) return NULL;
    if (!is_generator) {
        charge_user_time();
        if (!yield(my_time, QUANTUM)) return NULL;
        restart_stopwatch();
    }
    return &connections[fd];
}

static void wake(Process *receiver, Nanos arrival) {
    bool is_asleep = !receiver->is_spinning && arrival > receiver->waiting_since;
    Nanos due = is_asleep ? arrival + WAKE_UP_LATENCY : later(arrival, receiver->waiting_since);
    if (due >= receiver->due) return;
    receiver->due = due;
    if (is_asleep && !is_generator) charge(WAKE_UP);
}

static void after_send(Connection *connection, ssize_t bytes) {
    Channel *channel = connection->out;
    if (!is_generator) charge_transfer(connection->is_tcp ? TCP_SEND : UNIX_SEND, bytes);
    if (bytes <= 0 || channel->receiver < 0) return;
    Nanos arrival = is_generator ? connection->time : my_time;
    if (channel->receiver == GENERATOR) arrival += ROUND_TRIP;
    if (channel->tail - channel->head == SEGMENTS_MAX) {
        channel->segments[(channel->tail - 1) % SEGMENTS_MAX].bytes += bytes;
    } else {
        channel->segments[channel->tail % SEGMENTS_MAX].arrival = arrival;
        channel->segments[channel->tail++ % SEGMENTS_MAX].bytes = bytes;
    }
    Process *receiver = &world->processes[channel->receiver];
    if (receiver->is_waiting) wake(receiver, arrival);
}

static void after_receive(Connection *connection, ssize_t bytes) {
    Channel *channel = connection->in;
    if (!is_generator) charge_transfer(connection->is_tcp ? TCP_RECEIVE : UNIX_RECEIVE, bytes);
    while (bytes > 0 && channel->head != channel->tail) {
        __auto_type segment = &channel->segments[channel->head % SEGMENTS_MAX];
        size_t taken = (size_t)bytes < segment->bytes ? (size_t)bytes : segment->bytes;
        if (is_generator) my_time = connection->time = segment->arrival;
        bytes -= taken;
        segment->bytes -= taken;
        if (segment->bytes == 0) channel->head++;
    }
}

#define TRANSFER(after, name, parameters, ...)            \
    ssize_t name parameters {                             \
        Connection *connection = before_transfer(fd);     \
        ssize_t bytes = REAL(name)(fd, __VA_ARGS__);      \
        int error = errno;                                \
        if (connection != NULL) after(connection, bytes); \
        errno = error;                                    \
        return bytes;                                     \
    }

TRANSFER(after_receive, read, (int fd, void *data, size_t size), data, size)
TRANSFER(after_receive, recv, (int fd, void *data, size_t size, int flags), data, size, flags)
TRANSFER(after_receive, recvmsg, (int fd, struct msghdr *message, int flags), message, flags)
TRANSFER(after_send, write, (int fd, const void *data, size_t size), data, size)
TRANSFER(after_send, writev, (int fd, const struct iovec *parts, int count), parts, count)
TRANSFER(after_send, send, (int fd, const void *data, size_t size, int flags), data, size, flags)
TRANSFER(after_send, sendmsg, (int fd, const struct msghdr *message, int flags), message, flags)

/* What `read` and `recv` become under _FORTIFY_SOURCE. */
ssize_t __read_chk(int fd, void *data, size_t size, size_t capacity) {
    if (size > capacity) abort();
    return read(fd, data, size);
}

ssize_t __recv_chk(int fd, void *data, size_t size, size_t capacity, int flags) {
    if (size > capacity) abort();
    return recv(fd, data, size, flags);
}

int close(int fd) {
    if (is_in_run() && fd >= 0 && fd < FDS_MAX) connections[fd].in = NULL;
    return REAL(close)(fd);
}

/* Waiting */

/* Collect the events that have arrived by now, and set `next` to the earliest other arrival. */
static int arrived_events(struct epoll_event *events, int capacity, Nanos *next) {
    static struct epoll_event ready[EVENTS_MAX];
    int count = 0, ready_count = REAL(epoll_wait)(my_epoll, ready, EVENTS_MAX, 0);
    *next = NEVER;
    for (int i = 0; i < ready_count; i++) {
        int fd = *fd_of(ready[i].data.u64);
        Channel *channel = fd ? connections[fd].in : NULL;
        Nanos arrival = 0;
        if (channel != NULL && channel->head != channel->tail)
            arrival = channel->segments[channel->head % SEGMENTS_MAX].arrival;
        if (arrival > my_time) *next = earlier(*next, arrival);
        else if (count < capacity) events[count++] = ready[i];
    }
    return count;
}

static int wait_as_server(struct epoll_event *events, int capacity, int timeout_ms) {
    charge_user_time();
    if (!yield(my_time, QUANTUM)) return 0;
    bool is_spinning = timeout_ms == 0 && my_time - last_empty_poll < SPIN_GAP, has_slept = false;
    Nanos next, deadline = timeout_ms < 0 ? NEVER : my_time + timeout_ms * MILLISECOND;
    if (is_spinning) deadline += SPIN_STEP;
    int count;
    while (!(count = arrived_events(events, capacity, &next)) && my_time < deadline) {
        if (next != NEVER && !is_spinning) next += WAKE_UP_LATENCY;
        next = earlier(earlier(next, deadline), my_time + NAP);
        if (!await_input(my_time, next, is_spinning)) return 0;
        if (is_spinning) me->busy += me->due - my_time;
        has_slept = !is_spinning;
        my_time = me->due;
    }
    charge(has_slept * WAKE_UP + POLL + count * POLL_EVENT);
    last_empty_poll = count == 0 && timeout_ms == 0 ? my_time : 0;
    restart_stopwatch();
    return count;
}

/* Clients are independent of each other, so the generator may read a reply before it is due. */
static int wait_as_generator(struct epoll_event *events, int capacity) {
    int count;
    while (!(count = REAL(epoll_wait)(my_epoll, events, capacity, 0)))
        if (!await_input(0, world->now + NAP, true)) break;
    return count;
}

int epoll_wait(int epoll, struct epoll_event *events, int capacity, int timeout_ms) {
    if (world != NULL && !is_generator && timeout_ms && on_main_thread() && !is_in_run()) {
        int index = world->phase == JOINING && world->run != my_run ? index_of(getpid()) : -1;
        if (index >= 0) {
            join(epoll, index);
            await_turn();
            restart_stopwatch();
            return 0;
        }
        if (timeout_ms < 0 || timeout_ms > JOIN_CHECK_MS) timeout_ms = JOIN_CHECK_MS;
    }
    if (!is_in_run() || epoll != my_epoll)
        return REAL(epoll_wait)(epoll, events, capacity, timeout_ms);
    if (is_generator) return wait_as_generator(events, capacity);
    return wait_as_server(events, capacity, timeout_ms);
}

/* libuv sleeps here. In the root's children it is nested in another loop, and only polls. */
int epoll_pwait(int epoll, struct epoll_event *events, int capacity, int timeout_ms,
                const sigset_t *mask) {
    if (world == NULL || mask != NULL || timeout_ms < 0)
        return REAL(epoll_pwait)(epoll, events, capacity, timeout_ms, mask);
    return epoll_wait(epoll, events, capacity, timeout_ms);
}

/* What the main threads see of the machine */

static Nanos virtual_time(void) {
    Nanos time;
    if (!is_in_run()) {
        time = world->phase == IDLE ? real_clock(CLOCK_MONOTONIC) - world->lag : world->now;
    } else if (is_generator) {
        return my_time;
    } else {
        Nanos uncharged = real_clock(CLOCK_MONOTONIC) - real_mark;
        if (uncharged > CLOCK_SLACK) charge_user_time(); /* it may have been preempted */
        time = my_time + (uncharged > CLOCK_SLACK ? 0 : uncharged / world->slowness);
    }
    return last_shown = later(last_shown, time);
}

int clock_gettime(clockid_t id, struct timespec *result) {
    static Nanos epoch;
    Nanos time;
    if (world == NULL || !on_main_thread()) return REAL(clock_gettime)(id, result);
    switch (id) {
    case CLOCK_MONOTONIC:
    case CLOCK_MONOTONIC_COARSE:
        time = virtual_time();
        break;
    case CLOCK_REALTIME:
    case CLOCK_REALTIME_COARSE:
        if (epoch == 0) epoch = real_clock(CLOCK_REALTIME) - real_clock(CLOCK_MONOTONIC);
        time = epoch + virtual_time();
        break;
    case CLOCK_THREAD_CPUTIME_ID:
        time = is_in_run() ? cpu_at_join + me->busy : real_clock(id) + cpu_shift;
        break;
    default:
        return REAL(clock_gettime)(id, result);
    }
    if (id == CLOCK_MONOTONIC_COARSE || id == CLOCK_REALTIME_COARSE) {
        /* The server does some work once per tick of these clocks. */
        static struct timespec tick;
        if (tick.tv_nsec == 0) clock_getres(id, &tick);
        time -= time % tick.tv_nsec;
    }
    *result = (struct timespec){.tv_sec = time / SECOND, .tv_nsec = time % SECOND};
    return 0;
}

int gettimeofday(struct timeval *restrict result, void *restrict zone) {
    struct timespec time;
    if (zone != NULL) REAL(gettimeofday)(result, zone);
    clock_gettime(CLOCK_REALTIME, &time);
    *result = (struct timeval){.tv_sec = time.tv_sec, .tv_usec = time.tv_nsec / 1000};
    return 0;
}

int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *cpus) {
    const char *count = getenv("VIRTUAL_CORES_CPUS");
    if (count == NULL) return REAL(sched_getaffinity)(pid, size, cpus);
    CPU_ZERO_S(size, cpus);
    for (int cpu = 0; cpu < atoi(count); cpu++) CPU_SET_S(cpu, size, cpus);
    return 0;
}
