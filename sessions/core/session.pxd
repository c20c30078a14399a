"""The native half of a session: input to commands, replies in the client's order.

Life of a command: `feed` -> scan -> table lookup -> arity -> (run here | submit to the dispatcher).
Every stretch of commands that is answered elsewhere takes a place in the session's ring; replies
leave in ring order, whatever order they come back in.

Contract for a dispatcher, of which a session sees the DispatcherBase (the rest: dispatcher.pxd)
1. `submit` is called once per command whose place is a shard, while its raw bytes are valid; it either
   takes the command (TAKEN) or asks the session to stop in front of it (HOLD, WAIT), after which
   somebody calls `session.resume()`.
2. `finish` is called before the raw bytes go away, and before anything else is answered.
3. Each `session.open_pending` is matched by replies until `session.complete_pending`.
4. A command that may block is the last one that `submit` takes before the session goes on again: it sets
   STATE_BLOCKED. `end_blocking` hears that its command is not to wait any longer (envelope.CancelAction).
5. `cancel` hears that a session with something open is closed: what has not run need not.
6. `queue` is called for a command inside of MULTI: it goes into the session's queue (TAKEN), or is refused
   with an answer (HOLD). `submit_exec` runs the queue (TAKEN), lets the host do it (HOLD), or stops the
   session in front of EXEC for now (WAIT). `submit_watch` likewise.
7. `follows` says whether a command may be sent behind a script that may come back (ATTENTION_SCRIPT), whose
   dispatcher gives `take_back` what has not run.
8. `remove` hears that a closed session has nothing open any more: its slot may be another's.
"""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from actors.ipc.page cimport SharedPage
from protocol.reply cimport Reply
from protocol.resp cimport Limits, Scan
from protocol.table cimport CommandSpec, NativeTable
from sessions.stats.counts cimport CommandCounts
from sessions.stats.feed cimport Feed
from sessions.buffers.input cimport Input
from sessions.buffers.output cimport Output
from sessions.acl.permissions cimport Permissions
from sessions.buffers.queue cimport CommandQueue
from sessions.buffers.ring cimport Pending, Ring

cdef enum:
    WAITING_INPUT_BYTES_MAX = 1 << 20   # of a session that may not go on: beyond, nothing more is read

cdef enum Submitted:
    TAKEN = 0
    HOLD = 1
    WAIT = 2                    # as HOLD, and the dispatcher will do so: see STATE_SHARD_FULL

cdef enum SessionState:         # bits; any of them stops the parser
    STATE_BARRIER = 1           # a barrier command runs, or waits for the ring to be empty
    STATE_THROTTLED = 2         # too many bytes in flight
    STATE_CLOSING = 4           # closes when all is answered and sent
    STATE_CLOSED = 8            # the connection has gone
    STATE_SHARD_FULL = 16       # too many bytes in flight to a shard, or a key is locked there
    STATE_PAUSED = 32           # its next command waits for the end of a CLIENT PAUSE
    STATE_BLOCKED = 64          # its last command may wait in a shard, or does
    STATE_WAITS = 1 | 2 | 16 | 32 | 64          # what ends again: the parser goes on afterwards

cdef enum Attention:            # bits; with any of them set, each command is looked at before it runs
    ATTENTION_AUTH = 1          # nothing but NO_AUTH commands before AUTH
    ATTENTION_PAUSE_WRITE = 2   # CLIENT PAUSE WRITE
    ATTENTION_PAUSE_ALL = 4
    ATTENTION_PAUSE = 2 | 4
    ATTENTION_SKIP_NEXT = 8     # CLIENT REPLY SKIP runs: the next command is not answered
    ATTENTION_SKIP = 16         # this command is not answered
    ATTENTION_MULTI = 32        # between MULTI and EXEC
    ATTENTION_FEED = 64         # somebody monitors: what runs is noted in the dispatcher's feed
    ATTENTION_CACHING = 1024    # CLIENT CACHING was said, which is about the next command
    ATTENTION_CLIENT = 2048     # this command is a CLIENT one, which does not count for that
    ATTENTION_SUBSCRIBED = 128  # to anything: in RESP2 it may do little else
    ATTENTION_ACL = 512         # its user may not do everything
    ATTENTION_REFUSE = 1 << 12  # data are loaded, or can't be saved: some commands are refused
    ATTENTION_DEBUG = 1 << 13   # SCRIPT DEBUG was said: the host runs its scripts
    ATTENTION_ASKED = 1 << 14   # ASKING runs: the next command, or MULTI and EXEC, may use keys on their way
    ATTENTION_ASKING = 1 << 15  # this command may
    ATTENTION_HELD = 1 << 16    # slots change their shard: what may need their keys waits
    ATTENTION_SCRIPT = 1 << 17  # a script is unanswered that may come back: only what `follows` goes after it

cdef enum TrackingFlag:         # bits of Session.tracking
    TRACKING_ON = 1
    TRACKING_BCAST = 2
    TRACKING_OPTIN = 4
    TRACKING_OPTOUT = 8
    TRACKING_CACHING = 16
    TRACKING_NOLOOP = 32
    TRACKING_BROKEN = 64        # its redirection is

cdef enum Admission:
    ADMITTED = 0
    REFUSED = 1                 # and answered, or queued
    POSTPONED = 2               # stays in the input
    HOSTED = 3                  # by the host, whatever its place is

cdef enum:
    CLASS_NORMAL = 0            # of client-output-buffer-limit
    CLASS_REPLICA = 1
    CLASS_PUBSUB = 2
    OUTPUT_CLASSES = 3

cdef class Subscribed:
    """What a client has subscribed to."""
    cdef readonly list by_kind              # envelope.SubscriptionKind -> {name: None}, in its order
    cdef object change                      # that the shards have yet to be told of; see sessions.subscriptions
    # Pushes to send after the reply that is being made, each with the time of its message; None: they go at once.
    cdef list after_reply
    cdef object arrivals                    # (bytes, time) of what waits in the input: a deque; None: not noted yet
    cdef size_t arrived_bytes               # of all of these
    cdef dict left                          # (kind, name) -> when all shards knew of its UNSUBSCRIBE
    cdef bint catches_up                    # some of `after_reply` came late, and are to be sorted

cdef class DispatcherBase:
    cdef readonly NativeTable table
    cdef Scan scan
    cdef Limits limits
    cdef Limits no_limits                   # of internal sessions
    cdef public size_t query_buffer_max     # client-query-buffer-limit, bytes
    cdef readonly CommandCounts counts      # of commands that ran here
    cdef list dirty                         # sessions with output to send or to be closed
    cdef public object host                 # the slow paths, see sessions.dispatcher
    cdef int32_t ping_id
    cdef int32_t multi_id
    cdef int32_t exec_id
    cdef int32_t watch_id
    cdef set passes_queue                   # ids of commands that MULTI does not queue
    cdef public object monitor              # sessions.slowlog.Monitor, or None
    cdef public int64_t slow_us             # what takes at least so long is told to the monitor
    cdef public object cluster              # sessions.cluster.Cluster; None: cluster mode is off
    cdef public object gate                 # sessions.cluster.gate.Gate; None unless the server is a cluster node
    cdef public bint debugs                 # the host can debug scripts
    cdef public bint single                 # one shard: what is run on every shard is run on it, as it is
    cdef uint32_t attention                 # Attention of new sessions: AUTH, PAUSE and FEED
    cdef readonly Feed feed                 # what MONITOR shows of these sessions
    cdef public object trackers             # sessions.tracking.Trackers; None: nobody can track keys
    cdef readonly object accounts           # sessions.accounts.Accounts: the users
    cdef SharedPage page                    # None: in tests
    cdef uint64_t memory_maximum            # maxmemory; 0: none
    cdef public object subscriptions        # sessions.subscriptions.Subscriptions; None: nobody can subscribe
    cdef set subscriber_ids                 # of what a subscriber may say in RESP2
    cdef public dict renames                # rename-command: what clients say -> our name, b"": nothing; or None
    cdef int64_t *figures                   # this process's in the page
    cdef uint64_t client_limit              # maxmemory-clients, bytes; 0: none
    cdef int64_t client_bytes               # what all clients here take, as far as it was weighed
    cdef readonly uint64_t evicted_clients
    cdef bint evicts                        # a call of evict_clients is scheduled
    cdef list paused                        # sessions with STATE_PAUSED, first come first
    cdef bytes held                         # a byte for each slot, 1: it changes its shard now; None: none does
    cdef bint holds_publishing              # a shard restarts: it could not publish, nor hear who subscribes
    cdef bint loading                       # only LOADING commands run
    cdef bytes refused_writes               # the error that writes get; b"": none
    cdef bytes refused_data                 # likewise for commands without the STALE flag
    cdef bytes refused_ping                 # and for PING
    cdef bint loads_briefly                 # commands wait instead of getting LOADING
    cdef bint loads_async                   # NO_ASYNC_LOADING commands get LOADING
    cdef int64_t now_ms                     # monotonic; of this tick
    cdef uint64_t output_hard[OUTPUT_CLASSES]   # bytes; 0: none
    cdef uint64_t output_soft[OUTPUT_CLASSES]
    cdef int64_t output_soft_ms[OUTPUT_CLASSES]
    cdef int64_t http_seen_ms               # when a client last spoke HTTP
    cdef int submit(self, Session session, const CommandSpec *spec, const char *raw, size_t length) except -1
    cdef int queue(self, Session session, const CommandSpec *spec, const char *raw, size_t length) except -1
    cdef int submit_exec(self, Session session, const char *raw) except -1
    cdef bint follows(self, Session session, const CommandSpec *spec, const char *raw) except -1
    cdef int submit_watch(self, Session session, const CommandSpec *spec, const char *raw) except -1
    cdef int unwatch(self, Session session) except -1
    cdef int finish(self, Session session) except -1
    cdef int cancel(self, Session session) except -1
    cdef int end_blocking(self, Session session, uint8_t action) except -1
    cdef int remove(self, Session session) except -1
    cdef int note_client_bytes(self, int64_t more) noexcept
    cdef int note_slow(self, Session session, int32_t id, list args, int64_t microseconds) except -1
    cdef bint memory_full(self) except -1   # commands that need memory are to be refused
    # Whether the scanned command may need keys of `held` slots.
    cdef bint holds(self, Session session, const CommandSpec *spec, const char *raw) except -1
    cdef int warn_of_http(self, str address) except -1

cdef class Session:
    cdef readonly DispatcherBase dispatcher
    cdef readonly uint32_t slot             # index in dispatcher.sessions
    cdef public uint64_t id
    cdef public int database
    cdef public int resp
    cdef public bytes name
    cdef public bytes library_name
    cdef public bytes library_version
    cdef readonly Permissions permissions   # its user's
    cdef public str address
    cdef public str local_address
    cdef public object driver               # closes the connection; may be None
    cdef public str transport               # of connection: "tcp", "tls", "unix"; "" for internal ones
    cdef public int64_t created_ms
    cdef public uint16_t run_flags          # envelope.RunFlag of the commands parsed now
    cdef public tuple transaction           # of an internal session: (id, number, time in ms), or None
    cdef readonly CommandQueue waiting      # its queue; None: it has never said MULTI
    cdef readonly dict watched              # (database, key) -> shard; None: it has never said WATCH
    cdef public bint watched_changed        # one of these has, for CLIENT LIST: EXEC asks the shards
    cdef uint32_t attention                 # Attention
    cdef public Subscribed subscribed       # None: to nothing
    cdef readonly int debugs                # its next script: see `debug_scripts`
    cdef public object reader               # who gets its input while a barrier runs (router.debugging); or None
    cdef public object viewer               # MONITOR: its sessions.monitors.Viewer; else None
    cdef public object handshake            # what it has said with REPLCONF; or None
    cdef bytes source                       # how MONITOR names it; None: not asked for yet
    cdef list after_barrier                 # pushes that wait for the end of the barrier that runs; or None
    cdef uint8_t tracking                   # TrackingFlag
    cdef public bint tracks                 # the keys that the next command reads are remembered for it
    cdef public object tracker              # sessions.commands.tracking.Tracker; None: it has never tracked keys
    cdef public uint64_t behalf             # of an internal session: for which client it runs; 0: for none
    cdef uint8_t output_class               # index in client-output-buffer-limit
    cdef bint reply_off                     # CLIENT REPLY OFF
    cdef public bint waits_for_keys         # its command does, for keys of several shards
    cdef readonly bint blocked              # its last command waits in a shard, which has said so
    cdef readonly bint authenticated        # by AUTH, or because no password was needed when it came
    cdef bint ever_authenticated            # it has been so once; RESET does not change this
    cdef public bint reads_replica          # READONLY
    cdef public bint no_evict               # CLIENT NO-EVICT
    cdef public bint follows_redirects      # CLIENT CAPA redirect
    cdef int32_t last_command               # id; -1: none yet
    cdef int64_t active_ms                  # when it last sent or received, by dispatcher.now_ms
    cdef int64_t over_soft_ms               # since when its output has been above the soft limit; 0: it is not
    cdef size_t running_bytes               # of the command that runs, where the input buffer has not got them
    cdef size_t argument_bytes              # of its arguments
    cdef public uint32_t run_user           # internal sessions: the user whom the command is run for; 0: nobody
    cdef public int32_t pinned              # internal sessions: the shard that gets everything; else -1
    cdef uint32_t state
    cdef bint is_dirty
    cdef bint is_active                     # something has arrived since `trim_idle` looked last
    cdef bint waits_for_barrier             # a barrier command is next in the input
    # input
    cdef Input input
    cdef int64_t arrived_ns                 # when its last input came: CLOCK_REALTIME; 0: not known, or it was blocked since
    cdef const char *chunk                  # where the input began that is being parsed
    cdef int64_t asked_ns                   # when the barrier command that runs came; 0: likewise
    cdef bint input_ended                   # the client has closed its sending side
    cdef bint input_replaced                # detach_input was called
    cdef size_t wanted                      # bytes that the next command lacks at least; 0 unknown
    # scripts that may come back
    cdef int32_t script_shard               # ATTENTION_SCRIPT: where they are
    cdef uint8_t round                      # envelope.RunHeader
    cdef size_t returned                    # bytes at the front of the input that were given back
    cdef bint hosts_script                  # the next one is its host's
    cdef public bint gathers_scripts        # so is that, though one shard could run it, with those after it
    cdef bint sent_bulk                     # since its ring was last empty
    # output
    cdef Output output
    cdef size_t unchecked                   # bytes of replies made here since `_check_output` looked
    cdef Ring ring                          # what is answered elsewhere
    # the native driver's own
    cdef int fd
    cdef uint32_t interest                  # epoll events armed
    cdef int64_t weighed                    # its share of dispatcher.client_bytes

    cdef size_t first_subscribe(self, const char *data, size_t n) noexcept
    cdef int note_arrival(self, size_t n) except -1
    cdef int64_t _arrival(self, const char *end) except -1
    cdef int feed(self, const char *data, size_t n) except -1
    cdef int _consume(self, const char *data, size_t n, size_t *consumed) except -1
    cdef int _drain_input(self) except -1
    cdef bint _waits_for_script(self, int32_t id, const char *raw) except -1
    # Commands that a shard has not run: they are parsed again once all else is answered.
    cdef void take_back(self, const char *data, size_t n) noexcept
    cdef char *detach_input(self, const char *raw, size_t length) noexcept
    cdef int _reject(self, const CommandSpec *spec, const char *raw) except -1
    cdef int _barrier(self, const CommandSpec *spec, const char *raw) except -1
    cdef int _call(self, command, list arguments, Reply reply) except -1
    cdef int _count_here(self, int32_t id, int64_t nanoseconds, list arguments) except -1
    cpdef begin_multi(self)
    cpdef discard(self)
    cpdef unwatch(self)
    cdef int end_watches(self) except -1
    cdef int _run_here(self, const CommandSpec *spec, const char *raw) except -1
    cdef int _refuse(self, int32_t id, bytes message) except -1
    cdef int _reject_unknown(self, const char *raw, int32_t id) except -1
    cdef int _admit(self, const CommandSpec *spec, const char *raw, size_t length) except -1
    cdef int32_t _translate(self, int32_t id, const char **raw, size_t *length) except? -3
    cdef int weigh(self) except -1
    cdef int _check_user(self, const CommandSpec *spec, const char *raw) except -1
    cdef bint _refuse_for_now(self, const CommandSpec *spec, uint32_t flags) except -1
    cdef int _queue(self, const CommandSpec *spec, const char *raw, size_t length) except -1
    cdef int _exec(self, const CommandSpec *spec, const char *raw) except -1
    cdef int _note(self, const CommandSpec *spec, const char *raw) except -1
    cdef void decide_tracks(self) noexcept
    # Bytes that answer nothing, in two pieces: after every read that this shard may have answered; -1: that any has.
    cdef int push_after_reads(self, int32_t shard, const char *head, size_t n, const char *rest, size_t m) except -1
    cdef int _host(self, const CommandSpec *spec, const char *raw) except -1
    cdef int end_multi(self) except -1
    cdef int _fail(self, int32_t id, bytes message) except -1
    cdef int forget_postponed(self) except -1
    cdef int _command_ended(self) except -1
    cdef bint exceeds_output_limit(self) noexcept
    cpdef bint close_over_limit(self) except -1
    cdef int _check_output(self) except -1
    cdef size_t unsent(self) noexcept
    cdef size_t memory(self)
    cdef list _arguments(self, const char *raw)
    cdef void reply_here(self, const char *data, size_t n) noexcept
    cdef Pending *open_pending(self, int32_t shard, uint32_t commands, uint32_t bytes, bint writes) noexcept
    cdef Output *output_for(self, uint32_t sequence) noexcept
    cdef int complete_pending(self, uint32_t sequence) except -1
    cdef void mark_dirty(self) noexcept
    # Where a push from a shard goes: after what it has answered, and between two replies; -1: from this process.
    cdef Output *push_output(self, int32_t shard) noexcept
    cdef int _release_pushes(self) except -1
    cdef int _ring_empty(self) except -1
    cdef int input_has_ended(self) except -1
    cdef int unblocked(self) except -1
    cdef bint finished(self) noexcept
    cdef bint reads_on(self) noexcept
    cdef bint ends(self) noexcept
    cdef size_t trim(self) noexcept
    cdef size_t _buffers(self) noexcept
