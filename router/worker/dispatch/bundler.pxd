"""Gathers a worker's one-phase requests into bundles (protocol/bundles), and commits those.

    join, then add for each shard       a request becomes a member of the open bundle
    seal                                the bundle enters the batches and the intent log
    take                                all parts are logged: release it, and answer its members

Contract
1. A bundle has its place in the order when it is sealed. That happens before its round leaves, and
   before any other run that may belong to the client of one of its members.
2. The next few requests of a member's pipeline *follow* it into a bundle, even if they need only
   one shard. Otherwise each would seal the bundle, and then wait for its keys.
3. A bundle cannot be aborted, and its members wait for each other. So it takes no request for a
   shard that may be slow, nor one that may wake a blocked client (actors/ipc/contention).
4. If a shard dies before it has answered, its part becomes a debt, and the members are in doubt.
   The shard's replacement has no locks, so it must not serve clients while `recovering` is set.
"""

from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t

from actors.ipc.contention cimport Contention
from actors.ipc.page cimport SHARDS_MAX
from actors.ipc.rounds cimport Rounds
from protocol.buffer cimport Buffer
from protocol.envelope cimport CommandHeader, PartHeader, RunHeader, TransactionHeader
from router.worker.dispatch.batches cimport Batches
from router.worker.dispatch.shard_set cimport ShardSet
from sessions.buffers.queue cimport CommandQueue
from sessions.core.session cimport Session

cdef struct Client:
    uint32_t serial             # of the last bundle that it has joined
    uint32_t followers          # so many more of its requests may follow

cdef class Member:
    cdef bint is_bundled        # it must not be answered yet

    # Its bundle has committed, or with `is_lost` is in doubt.
    cdef int conclude(self, bint is_lost) except -1

cdef class Labeler:
    # The ID and the number of a new transaction that commits on so many shards.
    cdef TransactionHeader next_label(self, uint32_t participants) noexcept

cdef class Bundler:
    cdef Batches batches
    cdef Labeler labeler
    cdef Rounds rounds
    cdef const Contention *contention   # by shard, in `rounds`
    cdef int64_t slot                   # the client slot of all its runs; -1: it has none yet
    cdef Buffer clients                 # Client by slot
    cdef int64_t alive_ms[SHARDS_MAX]   # when each shard was last known to keep up
    # the open bundle
    cdef list members
    cdef uint32_t serial
    cdef size_t size                    # of its parts, in bytes; 0: there is none
    cdef ShardSet shards
    cdef uint32_t shard_count           # of these
    cdef Buffer *parts                  # owned, by shard
    # sealed bundles
    cdef dict in_flight                 # Bundle by serial, until its release is answered
    cdef readonly uint32_t recovering   # of those, how many have lost a shard
    cdef readonly uint64_t sealed, bundled      # bundles and their members so far
    cdef public uint32_t members_max, chained_members_min
    cdef public object clock            # milliseconds (tests); None: the machine's

    # Whether contract 3 allows this shard. A pipeline may also use one that is merely idle.
    cdef bint accepts(self, int32_t shard, bint is_pipelined) except -1
    # Whether a client may be blocked on a key among these RESP arguments.
    cdef bint may_wake(self, int32_t shard, const CommandHeader *header, const char *raw) noexcept
    # The serial of the bundle that the next member would join.
    cdef uint32_t next_serial(self) noexcept
    cdef int join(self, Member member, Session session, bint is_follower) except -1
    # Add a run of the newest member. The last `share_bytes` of `commands` are its shares.
    cdef void add(self, int32_t shard, const RunHeader *run, CommandQueue commands,
                  uint32_t share_bytes) noexcept
    cdef int seal(self) except -1
    # Take a reply for `slot`. False: none was expected.
    cdef bint take(self, int32_t shard, const PartHeader *chunk) except -1
    # `debts` is the worker's Debts, or None without the AOF.
    cdef int shard_down(self, int32_t shard, object debts) except -1
    # Free the buffers of an idle bundler, and return their size.
    cdef size_t trim(self) noexcept


cdef inline Client *client_of(Bundler bundler, Session session) noexcept:
    """NULL if no client with so high a slot has ever been in a bundle."""
    if session.slot * sizeof(Client) >= bundler.clients.used:
        return NULL
    return <Client *>bundler.clients.data + session.slot


cdef inline bint may_follow(Bundler bundler, Session session) noexcept:
    """Whether the client has recently sent a cross-shard write: see contract 2."""
    cdef const Client *client = client_of(bundler, session)
    return client != NULL and client.followers != 0


cdef inline int seal_before(Bundler bundler, Session session) except -1:
    """Call this before appending a run outside the bundle: see contract 1."""
    if bundler.size == 0:
        return 0
    cdef const Client *client = client_of(bundler, session)
    if session.pinned >= 0 or (client != NULL and client.serial == bundler.serial):
        bundler.seal()
    return 0


cdef inline int64_t bundler_ms(Bundler bundler) except? -1:
    return bundler.batches.now_ms if bundler.clock is None else <int64_t>bundler.clock()
