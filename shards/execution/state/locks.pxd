"""Which keys of a shard, or the whole of it, are locked for transactions, and who waits for them.

    ticket = locks.ticket({key: alone, ...}, mode, owner)
    locks.request(ticket)               -> True: it has been granted; else it waits in the queues
    locks.let_go(ticket)                appends the tickets that this grants to `locks.granted`

Contract
1. A ticket holds or waits for all of its keys, each of which has one queue in the order of requests.
   At its front are those that hold the key: one alone, or any number that share it. Nobody who waits
   is overtaken on a key. Tickets of one `chain` hold a key together, and exclude all others.
2. Every ticket also has a mode for the shard as a whole, with a queue of its own: SHARES (it reads
   keys), CHANGES (it changes some), READS_ALL (KEYS, DBSIZE: beside SHARES only), ALONE (FLUSHALL,
   SWAPDB). A command without a ticket counts as SHARES or CHANGES while it runs.
3. Who holds everything on one shard waits for nobody there. All shards get requests in the same
   order, so there is no deadlock across shards
   (docs/internals/decisions/one-order-for-all-shards.md).
4. Keys are names, as those of all databases share a lock: MOVE, COPY and SWAPDB need no more. They
   are known by their 64-bit hashes; two keys with one hash wait for each other, which harms nobody.
5. A shard without tickets looks at nothing here: `tickets` is 0. With some, `by_slot` tells in O(1)
   that nobody is concerned with a key.
6. A ticket that waits is kept alive here (`waiting`); one that has been granted is its owner's to keep.

Requests and releases cost O(keys of the ticket), whatever waits.
"""

from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from shards.keyspace.keyspace cimport Keyspace, Store

cdef enum:                      # modes are bit sets: ALONE is CHANGES | READS_ALL
    MODE_SHARES = 0
    MODE_CHANGES = 1
    MODE_READS_ALL = 2
    MODE_ALONE = 3
    MODES = 4
    FEW_WANTS = 4               # kept in the ticket itself

cdef struct Want:
    uint64_t hash
    uint16_t slot
    uint8_t alone
    uint8_t held
    uint16_t chain              # see shards/execution/batch/bundles; 0: none
    Want *before                # in the key's queue, while it waits there
    Want *after
    void *ticket                # borrowed: whose it is

cdef struct KeyLock:            # a key that somebody holds or wants
    uint64_t hash
    uint32_t holders
    uint16_t chain              # theirs
    size_t holder               # the XOR of their tickets' addresses
    bint alone                  # the one holder holds it alone
    Want *first                 # who waits, first come first served
    Want *last

cdef class Ticket:
    cdef Want *wants                    # owned unless it is `few`; `request` merges duplicates
    cdef Want few[FEW_WANTS]
    cdef readonly uint32_t count
    cdef uint32_t capacity
    cdef uint8_t mode
    cdef int64_t position               # of its owner in the global order
    cdef bint mode_held
    cdef bint requested                 # and not released
    cdef readonly uint32_t missing      # how many of its keys, and its mode, it waits for
    cdef readonly object owner          # for whoever made it

cdef class Locks:
    cdef Keyspace keyspace              # whose hash function is used
    cdef readonly uint32_t tickets      # that hold or wait
    cdef KeyLock *keys                  # owned, [keys_size], a power of two: open addressing by hash
    cdef uint32_t keys_size
    cdef uint32_t keys_used
    cdef uint32_t *by_slot              # owned, [SLOTS]: how many tickets concern a key of the slot
    cdef uint32_t holding[4]            # tickets by mode
    cdef uint32_t wanting[4]
    cdef set waiting                    # tickets that miss something
    cdef object granted                 # deque of tickets whose owners have yet to be resumed
    cdef object mode_waiting            # OrderedDict of tickets that wait for their mode
    cdef uint32_t mode_waiters          # how many
    # Of the latest admitted request. The store's may be ahead of requests that have yet to arrive.
    cdef int64_t position

    # Whether a command without a ticket has to wait, for its key or for the shard.
    cdef bint mode_blocks(self, bint writes) noexcept
    cdef bint key_blocks(self, uint64_t hash, bint alone) noexcept
    cdef bint concerns(self, uint64_t hash) noexcept
    # O(1), or O(the ticket's keys) if several tickets share this one.
    cdef bint holds(self, Ticket ticket, uint64_t hash) noexcept
    cdef bint blocks(self, Ticket ticket)
    # Whether a ticket could have all it wants if `ending` were released, before all who wait.
    cdef bint frees(self, Ticket ending, Ticket ticket)
    cpdef Ticket ticket(self, dict keys, uint8_t mode, object owner)
    cpdef bint request(self, Ticket ticket) except -1
    # The same for one that `frees` has said could have all; it is before all who wait.
    cdef int request_first(self, Ticket ticket) except -1
    cdef bint request_if_blocked(self, Ticket ticket) except -1
    cdef int let_go(self, Ticket ticket) except -1
    # Let a ticket that has been granted hold what `more` wants, too, if nobody has to be waited for.
    cpdef bint extend(self, Ticket ticket, Ticket more) except -1
    cdef KeyLock *find(self, uint64_t hash) noexcept

# Build a ticket key by key, before requesting it.
cdef Ticket new_ticket(uint8_t mode, object owner)
cdef void add_key(Ticket ticket, Store *store, const char *key, size_t n, bint alone) noexcept


cdef inline bint slot_is_quiet(Locks locks, uint32_t slot) noexcept:
    """Whether no ticket concerns a key of the slot."""
    return locks.by_slot[slot] == 0
