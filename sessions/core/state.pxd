"""A session's flags and fields. session.pxd describes the layers built on them."""

from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t, uint8_t

from protocol.envelope cimport CLUSTER_ASKING, CLUSTER_CLIENT, CLUSTER_READONLY, CLUSTER_TLS
from sessions.acl.permissions cimport Permissions
from sessions.buffers.input cimport Input
from sessions.buffers.output cimport Output
from sessions.buffers.queue cimport CommandQueue
from sessions.buffers.ring cimport Ring
from sessions.core.rules cimport ClientRules

cdef enum:
    WAITING_INPUT_BYTES_MAX = 1 << 20   # read ahead of a session that has to wait
    SHORT_INPUT_BYTES_MAX = 16 << 10    # the same while memory is short, or under maxmemory-clients

cdef enum:                      # values of ClientState.publisher that are not shards
    NO_PUBLISHER = -1
    ANY_PUBLISHER = -2

cdef enum Submitted:
    TAKEN = 0
    HOLD = 1                    # the session stops in front of the command
    WAIT = 2                    # likewise, and the dispatcher resumes it

cdef enum SessionState:         # bits; any of them stops the parser
    STATE_BARRIER = 1           # a barrier command runs, or waits for the ring to drain
    STATE_THROTTLED = 2         # too many bytes in flight
    STATE_CLOSING = 4           # closes when everything is answered and sent
    STATE_CLOSED = 8            # the connection has gone
    STATE_SHARD_FULL = 16       # backpressure from a shard
    STATE_PAUSED = 32           # the next command waits for the end of a pause
    STATE_BLOCKED = 64          # the last command may block in a shard, or does
    STATE_UNREAD = 128          # backpressure: the client has to read its replies first
    STATE_WAITS = 1 | 2 | 16 | 32 | 64 | 128    # the temporary states

cdef enum Attention:            # bits; any of them sends each command through `admit`
    ATTENTION_AUTH = 1          # only NO_AUTH commands are allowed
    ATTENTION_PAUSE_WRITE = 2   # CLIENT PAUSE WRITE
    ATTENTION_PAUSE_ALL = 4
    ATTENTION_PAUSE = 2 | 4
    ATTENTION_SKIP_NEXT = 8     # CLIENT REPLY SKIP is running
    ATTENTION_SKIP = 16         # this command's reply is skipped
    ATTENTION_MULTI = 32        # between MULTI and EXEC
    ATTENTION_FEED = 64         # commands are recorded for MONITOR
    ATTENTION_SUBSCRIBED = 128  # subscribed, which restricts a RESP2 client
    ATTENTION_ACL = 512         # the user is restricted
    ATTENTION_CACHING = 1024    # CLIENT CACHING applies to the next command
    ATTENTION_CLIENT = 2048     # this is a CLIENT command, which does not use that up
    ATTENTION_REFUSE = 1 << 12  # loading, read-only or unable to save: some commands are refused
    ATTENTION_DEBUG = 1 << 13   # SCRIPT DEBUG is on, so the host runs the scripts
    ATTENTION_ASKED = 1 << 14   # ASKING is running
    ATTENTION_ASKING = 1 << 15  # this command or transaction may use an importing slot
    ATTENTION_HELD = 1 << 16    # slot cutover: commands that may need those keys wait
    ATTENTION_SCRIPT = 1 << 17  # a shard may return a command in flight; see `follows`

cdef enum TrackingFlag:         # bits of ClientState.tracking
    TRACKING_ON = 1
    TRACKING_BCAST = 2
    TRACKING_OPTIN = 4
    TRACKING_OPTOUT = 8
    TRACKING_CACHING = 16
    TRACKING_NOLOOP = 32
    TRACKING_BROKEN = 64        # the REDIRECT target has gone

cdef class Subscribed:
    """A client's subscriptions."""
    cdef readonly list by_kind              # envelope.SubscriptionKind -> {name: None}, in order
    cdef object change                      # not yet sent to the shards
    cdef list after_reply                   # (time, push) held for the current reply; or None
    cdef object arrivals                    # deque of (bytes, time) for buffered input; or None
    cdef size_t arrived_bytes               # their sum
    cdef dict left                          # kind -> name -> when all shards had its UNSUBSCRIBE
    cdef bint catches_up                    # `after_reply` has replayed messages and needs sorting

cdef class ClientState:
    cdef ClientRules rules                  # the same object as Session.dispatcher
    cdef uint32_t state                     # SessionState
    cdef uint32_t attention                 # Attention
    # identity
    cdef readonly uint32_t slot             # index in dispatcher.sessions
    cdef public uint64_t id                 # 0 for internal sessions
    cdef public int database
    cdef public int resp
    cdef public bytes name
    cdef public bytes library_name
    cdef public bytes library_version
    cdef public str address
    cdef public str local_address
    cdef public str transport               # "tcp", "tls" or "unix"; "" for internal sessions
    cdef public int64_t created_ms
    cdef readonly Permissions permissions
    cdef readonly bint authenticated        # by AUTH, or because no password was required
    cdef bint ever_authenticated            # survives RESET
    # options
    cdef public uint16_t run_flags          # envelope.RunFlag of the commands being parsed
    cdef bint reply_off                     # CLIENT REPLY OFF
    cdef public bint reads_replica          # READONLY
    cdef public bint no_evict               # CLIENT NO-EVICT
    cdef public bint follows_redirects      # CLIENT CAPA redirect
    cdef readonly int debugs                # see `debug_scripts`
    cdef public object handshake            # REPLCONF state, or None
    cdef public object fieldsets            # HIMPORT's, or None
    # MULTI and WATCH
    cdef readonly CommandQueue waiting      # the queue; None before the first MULTI
    cdef readonly dict watched              # (database, key) -> shard; None before the first WATCH
    cdef public bint watched_changed        # for CLIENT LIST only; EXEC asks the shards
    # pushes
    cdef public Subscribed subscribed       # or None
    cdef public object monitoring           # MONITOR state, or None
    cdef bytes source                       # cache of `feed_source`
    cdef list after_barrier                 # pushes held until the running barrier ends; or None
    cdef uint8_t tracking                   # TrackingFlag
    cdef public bint tracks                 # shards track the keys that the next command reads
    cdef public object tracker              # CLIENT TRACKING options, or None
    # internal sessions
    cdef public int32_t pinned              # the shard that gets every command; -1 for clients
    cdef public tuple transaction           # (id, number, time in ms), or None
    cdef public uint64_t behalf             # the client for which it runs commands; 0: none
    cdef public uint32_t run_user           # the ACL user for which it does; 0: none
    # the current command
    cdef int32_t last_command               # ID; -1 before the first
    cdef size_t running_bytes               # its size, unless it is in the input buffer
    cdef size_t argument_bytes              # size of its copied arguments
    cdef bint waits_for_barrier             # it is a barrier that waits for the ring to drain
    cdef public bint waits_for_keys         # it is blocked on keys of several shards
    cdef readonly bint blocked              # a shard has reported it blocked
    cdef public object reader               # the debugger, which gets the input meanwhile; or None
    cdef int64_t asked_ns                   # when the running barrier arrived; 0: unknown
    # input
    cdef Input input
    cdef int64_t arrived_ns                 # CLOCK_REALTIME of the last input; 0: unknown
    cdef const char *chunk                  # start of the input being parsed
    cdef size_t unparsed                    # bytes of it behind the command being submitted
    cdef size_t wanted                      # bytes that the next command still lacks; 0: unknown
    cdef bint input_ended                   # the client has closed its sending side
    cdef bint input_replaced                # detach_input was called
    cdef bint is_active                     # input has arrived since the last `trim_idle`
    cdef int64_t active_ms                  # last read or write, by rules.now_ms
    # commands that a shard may return
    cdef int32_t script_shard               # with ATTENTION_SCRIPT: the shard that has them
    cdef uint8_t round                      # see envelope.RunHeader
    cdef size_t returned                    # returned bytes at the front of the input
    cdef bint hosts_script                  # the host runs the next script
    cdef public bint gathers_scripts        # it does so to batch it with those that follow
    cdef bint sent_bulk                     # since the ring was last empty
    cdef int64_t write_place                # see router/worker/dispatch/stream_order
    cdef bint spans_shards                  # it has pipelined behind a write to another shard
    cdef int64_t written_at                 # the position of its answered writes, apart from:
    cdef uint64_t unplaced_writes           # those that were in no plain run; see sessions/net/held
    cdef int32_t publisher                  # the shard that may have its messages in flight
    # output
    cdef Output output
    cdef Ring ring                          # requests in flight
    cdef bint is_dirty                      # listed in rules.dirty
    cdef uint8_t output_class               # of client-output-buffer-limit
    cdef int64_t over_soft_ms               # since when the soft limit is exceeded; 0: it is not
    cdef size_t unchecked                   # bytes of local replies since `_check_output`
    cdef int64_t weighed                    # its share of rules.client_bytes
    cdef uint64_t sent_bytes                # in all, to its socket
    cdef int32_t suspended_shard            # see protocol/backpressure; -1: none
    cdef uint32_t suspended_sequence        # of the run that it was executing then
    cdef uint32_t awaited_sequence          # no shard may suspend it until this run is answered
    cdef bint is_continuing                 # the end of STATE_UNREAD is scheduled
    # the driver
    cdef public object driver               # closes the connection; may be None
    cdef int fd
    cdef uint32_t interest                  # armed epoll events

    cdef list _arguments(self, const char *raw)
    cdef void mark_dirty(self) noexcept
    cdef void decide_tracks(self) noexcept
    cdef bint waits_for_server(self) noexcept


cdef inline uint8_t cluster_flags(ClientState session) noexcept:
    return (
        <uint8_t>CLUSTER_CLIENT
        | (<uint8_t>CLUSTER_ASKING if session.attention & ATTENTION_ASKING else 0)
        | (<uint8_t>CLUSTER_READONLY if session.reads_replica else 0)
        | (<uint8_t>CLUSTER_TLS if session.transport == "tls" else 0)
    )
