"""The batches between a worker and a shard: packed little headers, then raw RESP.

Request message:  RequestHeader, then for each run: RunHeader, TransactionHeader if it is of a
                  transaction, CommandHeader x commands, raw bytes.
Reply message:    ReplyHeader, then for each part: PartHeader, raw bytes.
On the bulk link: the raw bytes of one command or reply as they are, without a header.
Read message:     ReadHeader alone, from the worker, on the main link.
Cancel message:   CancelHeader alone, from the worker, on the main link.
Claim message:    ClaimHeader alone, from the shard, on the main link.
Turn message:     TurnHeader alone, from the worker, on the main link.
Subscribe message: SubscribeHeader, then SubscriptionEntry and name for each change; from the worker,
                  on the main link.
Forward message:  ForwardHeader, then ForwardEntry, channel and message for each; from the shard, on
                  the main link. The same entries may come as the last part of a reply message.

All fields are in the byte order of the machine: both ends are processes of one server. Headers
are not aligned inside a message; read and write them through memcpy (`load`/`store` below).
A run is a stretch of commands of one client for one shard. The shard answers it in one or more
parts, in order: PARKED parts say that more will follow, DONE ends the run.

A transaction is a command, an EXEC or a script over several shards. Its coordinator is a worker; each
shard concerned holds a ticket (shards/execution/state/locks) under the transaction's id from a LOCKS run, which
is granted or refused, until a RELEASE run. Between them, its runs pass the locks. A PREPARE run is kept,
not executed: it is the shard's part. A COMMIT run is executed at once and whole, or, if its one command is
SHARDIS.COMMIT, the part is. Where the parts are not known beforehand, commands run one by one in UNDO runs:
the shard puts back all that they have changed when the transaction ends, unless a COMMIT run with UNDO has
come. Runs of a transaction that the shard does not know are answered REFUSED.

A run with LOCKS, COMMIT and RELEASE (AT_ONCE) is a part and all that there is to it: it waits until all of its
keys are free, is executed whole, and leaves nothing locked. When its worker has died, the shard is told which
of these may be missing somewhere, and says which it has executed (router/control/supervisor/fence).

A blocking command (BLPOP) of a client is a run of its own, the last one that its session has sent. If it
finds nothing, the shard answers a BLOCKED part at once, and the reply comes in a DONE part later.

A command that waits for keys on several shards is its worker's: the transaction that has found nothing
leaves a place in the keys' queues of each shard (SHARDIS.WAIT) under its id. When its turn has come on one,
the shard locks the keys there for a transaction of that id, and a claim message tells the worker, which
tries again with all keys under the same id, and releases it in any case. A turn message, which never
waits for anything in the shard, ends that, or stops it while the worker waits for other locks.

A script may turn out to need other shards than its own. Then it comes back in an ELSEWHERE part, with its bytes, and
so does all that its client has sent behind it, which is known by having the same `round`. The worker runs the script,
and sends the rest again. Until the script is answered, its client's commands go to the same shard only.

A cancel message says that a client has gone: what is parked or blocked for it is dropped, and answered by
DONE parts without a reply, so that the worker can give its slot to another. Or it ends a blocked command for
another reason (CancelAction).

A subscribe message tells a shard by how many clients more or less a process wants a channel or pattern. Every
shard knows all subscriptions of the server, so each can count who receives what is published there. It sends
a published message once to each process with receivers, and answers a subscribe message among these: what
was published before the answer did not count the change, all that comes after it did.

No link has a limit of its own. What a worker has not read of a shard's replies is bounded by the shard:
it counts what it sends on both links, read messages take that off again, and above UNREAD_BYTES_MAX the
shard executes nothing more of what this worker sends, until half of it is read. A worker reports sooner.
Wherever bytes under way are counted, a large command or reply counts for BULK_COUNTED_MAX at most: others
would have to wait for a value of hundreds of megabytes otherwise.
"""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

cdef enum:
    BULK_BYTES_MIN = 65536      # a larger command or reply travels on the bulk link
    UNREAD_BYTES_MAX = 8 << 20  # of replies on their way from a shard to a worker
    READ_BYTES_MIN = 2 << 20    # read by a worker: then the shard is told; less than half of the above
    BULK_COUNTED_MAX = 2 << 20  # more than a single client may have under way: it sends one at a time
    TRANSACTION_COUNTER_BITS = 40

cdef inline size_t bulk_counted(size_t n) noexcept nogil:
    """What a message of n bytes on the bulk link counts for."""
    return n if n < <size_t>BULK_COUNTED_MAX else <size_t>BULK_COUNTED_MAX


cdef enum MessageKind:
    MESSAGE_RUNS = 1
    MESSAGE_REPLIES = 2
    MESSAGE_READ = 3
    MESSAGE_CANCEL = 4
    MESSAGE_CLAIM = 5
    MESSAGE_TURN = 6
    MESSAGE_SUBSCRIBE = 7
    MESSAGE_FORWARD = 8

cdef enum:
    FORWARDS = 0xFFFFFFFF       # in place of a part's client: the part is forward entries

cdef enum SubscriptionKind:     # the first two are also kinds of messages
    TO_CHANNEL = 0
    TO_SHARD_CHANNEL = 1
    TO_PATTERN = 2

cdef enum ForwardKind:
    FORWARD_MESSAGE = 0         # for subscribers of its channel, and of patterns that match it
    FORWARD_SHARD_MESSAGE = 1   # for those of its shard channel
    FORWARD_KNOWN = 2           # the shard knows of the subscribe message `number`
    FORWARD_LOST = 3            # messages were dropped, as the process has not read for too long
    FORWARD_MISSED = 4          # published before the shard knew of the subscribe message `number`, but not
                                # before its client had sent it: for that client alone

cdef enum:
    INVALIDATIONS = 0xFFFFFFFE  # in place of a part's client: it is InvalidationEntry, key and client ids, each

cdef enum InvalidKind:
    INVALID_KEY = 0             # for those who have read it
    INVALID_BROADCAST = 1       # for all who want to hear of keys that begin like this one
    INVALID_ALL = 2             # for everybody: all keys have gone, or what was to be told was lost
    INVALID_WATCH = 3           # without a key: of these clients, one that they watch has changed

cdef enum PartStatus:
    PART_DONE = 0               # the run is complete
    PART_PARKED = 1             # so far; the rest of this run will come in later parts
    PART_BLOCKED = 2            # its one command waits; its reply will come in a later part

cdef enum RunFlag:
    RUN_BULK = 1                # its one command's raw bytes are the message `bulk` on the bulk link
    RUN_NO_TOUCH = 2            # CLIENT NO-TOUCH: leave LRU/LFU alone
    RUN_INTERNAL = 4            # sent by the worker itself: INTERNAL commands are allowed, nothing is counted
    RUN_REPLY_OFF = 8           # CLIENT REPLY OFF or SKIP
    RUN_TRANSACTION = 16        # a TransactionHeader follows the RunHeader
    RUN_LOCKS = 32              # its first command is SHARDIS.LOCK; the others run once that is granted
    RUN_PREPARE = 64            # keep it as the transaction's part
    RUN_COMMIT = 128            # execute it, or the part: in one go, at the transaction's time
    RUN_RELEASE = 256           # let the transaction's locks go once it is executed
    RUN_QUIET = 512             # reads that leave no trace: no usage, no hits, expired keys stay
    RUN_AT_ONCE = 416           # LOCKS, COMMIT and RELEASE together
    RUN_ATOMIC = 1024           # executed whole, with nothing in between; the reply is one array of the replies
    RUN_KEYS = 2048             # with LOCKS: what is locked are the keys of its own commands
    RUN_WAIT = 4096             # with KEYS: wait for the locks instead of being refused; see `may_defer`
    RUN_MULTI = 8192            # its commands are inside of MULTI and EXEC: they never block
    RUN_UNDO = 16384            # keep what its commands change, to be put back; with COMMIT: it stays

cdef enum ClusterFlag:          # with cluster-member server: see sessions/cluster/gate.pxd
    CLUSTER_CLIENT = 1          # a client sent it, so the shard may redirect it
    CLUSTER_ASKING = 2
    CLUSTER_READONLY = 4
    CLUSTER_TLS = 8             # redirect it to TLS ports

cdef enum PartFlag:
    PART_BULK = 1               # `bulk` on the bulk link follows after the part's inline bytes
    PART_SLOW = 2               # a command of it is in the shard's slow log: remember whose it was
    PART_UNBLOCKED = 4          # it answers a command that CLIENT UNBLOCK has ended
    PART_ELSEWHERE = 8          # nothing has happened: its one command, a script, needs more than this shard;
                                # with its bytes: it waited for keys that have another shard now, or the run has
                                # a `round`, and these are a script and what came after it

cdef enum CancelAction:
    CANCEL_GONE = 0             # the client has gone: whatever waits for it is dropped
    CANCEL_ENDED = 1            # the client sends no more: its blocked command is dropped, as Redis does
    CANCEL_TIMEOUT = 2          # CLIENT UNBLOCK: its blocked command is answered
    CANCEL_ERROR = 3
    CANCEL_DEMOTED = 4          # the server has become a replica

cdef enum TurnAction:
    TURN_PAUSE = 0              # no turn until it says so (SHARDIS.TURN); one that it has ends
    TURN_END = 1                # it waits no more; likewise

cdef packed struct RequestHeader:
    uint8_t kind
    uint8_t reserved[3]
    uint32_t epoch              # incarnation of the shard this is meant for
    uint32_t runs
    uint32_t first              # `order` of the first run of its round, in any shard
    int64_t position            # of its round (actors/ipc/rounds); 0: it is executed on arrival

cdef packed struct RunHeader:
    uint32_t client             # the worker's slot for the client
    uint32_t sequence           # the run's number within the client; replies echo it
    uint32_t bytes              # of raw RESP after the command headers
    uint32_t bulk               # RUN_BULK: number of the bulk message; else see `parts_left`
    uint32_t user               # id of the ACL user
    uint64_t client_id          # CLIENT ID
    uint32_t commands
    uint16_t database
    uint16_t flags              # RunFlag
    uint8_t resp                # 2 or 3
    uint8_t watches             # ATOMIC: nothing runs if a key has changed that the client watches here
    uint8_t tracks              # CLIENT TRACKING: the keys that it reads are remembered for its client
    uint8_t round               # a script of its client is unanswered, which may come back; 0: none is
    uint32_t order              # counts the worker's runs for all shards, modulo 2^32
    uint8_t cluster             # ClusterFlag
    uint8_t overtakable         # it writes, and its client's next writes may go to other shards at once

cdef packed struct TransactionHeader:
    uint64_t id                 # actors.boot.coordinator << TRANSACTION_COUNTER_BITS | a counter
    uint64_t number             # its place among all transactions; 0: it is not committed yet
    int64_t time_ms             # what its commands see as now; 0: the time of its grant

cdef packed struct CommandHeader:
    uint32_t length             # of the command's raw bytes
    uint32_t key_offset         # of the first key, from the command's start; 0: no key
    uint32_t key_length
    uint16_t id                 # index in the command table
    uint16_t slot               # of the first key

cdef packed struct ReplyHeader:
    uint8_t kind
    uint8_t reserved
    uint16_t messages           # request messages that this one is the last answer to
    uint32_t epoch              # incarnation of the shard that answers
    uint32_t parts
    uint64_t durable            # how far this shard's log is on disk; 0: it has none
    int64_t position            # no write that it answers has a later one in the replication stream

cdef packed struct ReadHeader:
    uint8_t kind
    uint8_t reserved[3]
    uint32_t epoch              # incarnation of the shard this is meant for
    uint64_t bytes              # of messages on both links, read since the last such message

cdef packed struct CancelHeader:
    uint8_t kind
    uint8_t action              # CancelAction
    uint8_t reserved[2]
    uint32_t epoch              # incarnation of the shard this is meant for
    uint32_t client             # the worker's slot for it, which stays its own until all is answered
    uint32_t sequence           # of the run with the blocked command; for all but CANCEL_GONE

cdef packed struct ClaimHeader:
    uint8_t kind
    uint8_t reserved[3]
    uint32_t epoch              # incarnation of the shard that sends it
    uint64_t id                 # of the transaction under which a worker waits for keys

cdef packed struct TurnHeader:
    uint8_t kind
    uint8_t action              # TurnAction
    uint8_t reserved[2]
    uint32_t epoch              # incarnation of the shard this is meant for
    uint64_t id                 # of the transaction under which a worker waits

cdef packed struct InvalidationEntry:
    uint64_t changed_by         # CLIENT ID; 0: nobody, as of a key that has expired
    uint64_t transaction        # INVALID_ALL: its id; all shards tell of it. 0: this shard alone does
    uint32_t length             # of the key, which follows
    uint32_t clients            # INVALID_KEY, INVALID_WATCH: after it, so many client ids, of 64 bits each
    uint8_t kind                # InvalidKind
    uint8_t reserved[7]

cdef packed struct SubscribeHeader:
    uint8_t kind
    uint8_t reserved[3]
    uint32_t epoch              # incarnation of the shard this is meant for
    uint32_t number             # what FORWARD_KNOWN answers; 0: nobody waits for that
    int64_t since_ns            # monotonic: when the client had sent it; 0: not known

cdef packed struct SubscriptionEntry:
    int32_t clients             # so many more, or less, of this process
    uint32_t length             # of the name, which follows
    uint8_t kind                # SubscriptionKind
    uint8_t reserved[3]

cdef packed struct ForwardHeader:
    uint8_t kind
    uint8_t reserved[3]
    uint32_t epoch              # incarnation of the shard that sends it

cdef packed struct ForwardEntry:
    int64_t time_ns             # monotonic, which all processes share: when it was published
    uint32_t channel            # bytes, which follow
    uint32_t message            # bytes, after those
    uint32_t number             # FORWARD_KNOWN, FORWARD_MISSED
    uint8_t kind                # ForwardKind
    uint8_t reserved[3]

cdef packed struct PartHeader:
    uint32_t client
    uint32_t sequence
    uint32_t bytes              # after this header
    uint32_t bulk               # PART_BULK: number of the bulk message
    uint32_t commands           # executed in this part
    uint8_t status              # PartStatus
    uint8_t flags               # PartFlag
    uint8_t reserved[2]


cdef inline size_t run_head(const RunHeader *run) noexcept nogil:
    """The bytes of a run's headers but those of its commands."""
    return sizeof(RunHeader) + (sizeof(TransactionHeader) if run.flags & RUN_TRANSACTION else 0)


cdef inline size_t run_size(const RunHeader *run) noexcept nogil:
    """The bytes of a run in a message."""
    return run_head(run) + <size_t>run.commands * sizeof(CommandHeader) + run.bytes


cdef inline uint32_t parts_left(const RunHeader *run) noexcept nogil:
    """For the consecutive runs of a request that share one time: this one and those after it."""
    return 0 if run.flags & RUN_BULK else run.bulk


cdef inline bint may_defer(const RunHeader *run) noexcept nogil:
    """Whether its client uses no other shard until it is answered, so its position may change."""
    return (run.round or run.flags & RUN_WAIT) and not run.flags & RUN_INTERNAL
