"""Settings and state that all sessions of a process share."""

from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t

from actors.ipc.page cimport SharedPage
from actors.ipc.pressure_level cimport holds_back
from protocol.native cimport unlikely
from protocol.resp cimport Limits, Scan, scan
from protocol.table cimport NativeTable
from sessions.buffers.output cimport output_allocated
from sessions.stats.counts cimport CommandCounts
from sessions.stats.feed cimport Feed

cdef enum:                      # classes of client-output-buffer-limit
    CLASS_NORMAL = 0
    CLASS_REPLICA = 1
    CLASS_PUBSUB = 2
    OUTPUT_CLASSES = 3

cdef class ClientRules:
    cdef readonly NativeTable table
    cdef Scan scan                          # the command being dispatched
    cdef list dirty                         # sessions with output to send, or to be closed
    cdef public object host                 # the slow paths; see Dispatcher
    cdef int64_t now_ms                     # monotonic; updated once per loop iteration
    cdef public bint single                 # one shard, so fan-out commands need no merging
    cdef uint32_t attention                 # Attention bits of new sessions
    cdef SharedPage page                    # None in tests
    cdef int64_t *figures                   # this process's stats in the page
    # command IDs
    cdef int32_t ping_id
    cdef int32_t multi_id
    cdef int32_t exec_id
    cdef int32_t watch_id
    cdef set import_ids                     # HIMPORT's subcommands
    cdef set passes_queue                   # commands that MULTI does not queue
    cdef set subscriber_ids                 # commands that a RESP2 subscriber may send
    # features
    cdef readonly CommandCounts counts      # of commands that ran in this process
    cdef public object monitor              # the slow log (sessions.stats.slowlog), or None
    cdef public int64_t slow_us             # its threshold
    cdef readonly Feed feed                 # the MONITOR stream
    cdef readonly object accounts           # ACL users (sessions.acl.accounts)
    cdef public object trackers             # sessions.push.tracking; None if unsupported
    cdef public object subscriptions        # sessions.push.subscriptions; None if unsupported
    cdef public object cluster              # None unless cluster mode is on
    cdef public object gate                 # None unless the server is a cluster node
    cdef public bint debugs                 # the host supports SCRIPT DEBUG
    cdef public dict renames                # rename-command: alias -> name (b"": disabled); or None
    # limits
    cdef Limits limits
    cdef Limits no_limits                   # for internal sessions
    cdef public size_t query_buffer_max     # client-query-buffer-limit
    cdef uint64_t output_hard[OUTPUT_CLASSES]   # bytes; 0: none
    cdef uint64_t output_soft[OUTPUT_CLASSES]
    cdef int64_t output_soft_ms[OUTPUT_CLASSES]
    cdef uint64_t memory_maximum            # maxmemory; 0: none
    cdef uint64_t client_limit              # maxmemory-clients; 0: none
    cdef int64_t client_bytes               # last measured memory of this process's clients
    cdef readonly uint64_t evicted_clients
    cdef bint evicts                        # a call of evict_clients is scheduled
    cdef int64_t http_seen_ms               # when an HTTP request was last logged
    # memory pressure
    cdef object pressure                    # PRESSURE.state
    cdef const int64_t *level               # in it
    cdef uint64_t traffic                   # bytes that may have been buffered, besides outputs
    cdef uint64_t growth_due                # the sum of both at which to call `on_growth`
    cdef public object on_growth            # or None; it must not touch any session
    # pauses and refusals
    cdef list paused                        # sessions with STATE_PAUSED, oldest first
    cdef bytes held                         # one byte per slot, non-zero during cutover; or None
    cdef bint holds_publishing              # a shard is restarting, so pub/sub waits too
    cdef bint loading                       # only LOADING commands run
    cdef bint loads_briefly                 # commands wait instead of getting LOADING
    cdef bint loads_async                   # NO_ASYNC_LOADING commands get LOADING
    cdef bytes refused_writes               # the error that writes get; b"": none
    cdef bytes refused_data                 # likewise for commands without the STALE flag
    cdef bytes refused_ping                 # and for PING

    cdef bint memory_full(self) except -1   # whether to refuse commands that need memory
    cdef int note_client_bytes(self, int64_t more) noexcept
    cdef int note_slow(self, session, int32_t id, list args, int64_t microseconds) except -1
    cdef int warn_of_http(self, str address) except -1
    cdef int report_growth(self) except -1


cdef inline bint is_short(ClientRules rules) noexcept:
    """Whether memory is so short that even a little unread output causes backpressure."""
    return holds_back(rules.level)


cdef inline int note_traffic(ClientRules rules, size_t n) except -1:
    """Count bytes that have arrived, and have the free memory measured if buffers grow fast."""
    rules.traffic += n
    if unlikely(rules.traffic + output_allocated >= rules.growth_due):
        rules.report_growth()
    return 0
