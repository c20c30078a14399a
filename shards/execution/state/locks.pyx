"""Queues of tickets by key, and by mode for the shard as a whole; the contract is in locks.pxd."""

from collections import OrderedDict, deque

cimport cython
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcpy, memset

from protocol.native cimport out_of_memory, prefetch
from protocol.slots cimport SLOTS, key_slot
from shards.keyspace.keyspace cimport Keyspace, Store, store_hash

cdef enum:
    KEYS_SIZE_MIN = 64          # a power of two
    PREFETCH_DISTANCE = 8       # keys of one ticket
    KEYS_SIZE_KEPT = 8192       # a larger table is given back once it is empty

SHARES = MODE_SHARES
CHANGES = MODE_CHANGES
READS_ALL = MODE_READS_ALL
ALONE = MODE_ALONE


cdef inline bint modes_agree(uint8_t first, uint8_t second) noexcept:
    return first | second != MODE_ALONE     # ALONE conflicts with all, CHANGES with READS_ALL


@cython.final
@cython.freelist(64)
cdef class Ticket:
    """What one transaction, or one command that waits, holds or waits for; `Locks.ticket` makes it."""

    def __dealloc__(self):
        if self.wants != self.few:
            free(self.wants)

    @property
    def granted(self):
        return self.requested and self.missing == 0


cdef Ticket new_ticket(uint8_t mode, object owner):
    cdef Ticket ticket = Ticket.__new__(Ticket)
    ticket.wants = ticket.few
    ticket.capacity = FEW_WANTS
    ticket.mode = mode
    ticket.owner = owner
    return ticket


cdef Want *add_want(Ticket ticket) noexcept:
    """Append an uninitialized Want. This may move the others, so none may be queued."""
    cdef Want *wants
    if ticket.count == ticket.capacity:
        ticket.capacity *= 4
        wants = <Want *>malloc(ticket.capacity * sizeof(Want))
        if wants == NULL:
            out_of_memory(ticket.capacity * sizeof(Want))
        memcpy(wants, ticket.wants, ticket.count * sizeof(Want))
        if ticket.wants != ticket.few:
            free(ticket.wants)
        ticket.wants = wants
    ticket.count += 1
    return &ticket.wants[ticket.count - 1]


cdef void add_key(Ticket ticket, Store *store, const char *key, size_t n, bint alone) noexcept:
    cdef Want *want = add_want(ticket)
    memset(want, 0, sizeof(Want))
    want.hash = store_hash(store, key, n)
    want.slot = <uint16_t>key_slot(key, n)
    want.alone = alone


cdef void merge_duplicates(Ticket ticket) noexcept:
    """Keep the first Want of each key, exclusive if any of its duplicates is. O(keys)

    The queue links are still unused, so they form a hash table: `before` heads a bucket, and
    `after` chains it.
    """
    cdef Want *wants = ticket.wants
    cdef Want **bucket
    cdef Want *kept
    cdef uint32_t i, count = ticket.count
    for i in range(count):
        wants[i].before = NULL
    ticket.count = 0
    for i in range(count):
        bucket = &wants[<uint32_t>wants[i].hash % count].before
        kept = bucket[0]
        while kept != NULL and kept.hash != wants[i].hash:
            kept = kept.after
        if kept != NULL:
            kept.alone |= wants[i].alone
            continue
        kept = &wants[ticket.count]
        ticket.count += 1
        kept.hash, kept.slot, kept.alone = wants[i].hash, wants[i].slot, wants[i].alone
        kept.after = bucket[0]
        bucket[0] = kept


# A key's queue

cdef inline bint is_used(const KeyLock *lock) noexcept:
    return lock.holders != 0 or lock.first != NULL


cdef inline bint admits(const KeyLock *lock, bint alone, uint16_t chain) noexcept:
    """Whether the next one in the queue may hold the key beside those who do."""
    return lock.holders == 0 or not (alone or lock.alone) or (chain != 0 and chain == lock.chain)


cdef inline void hold(KeyLock *lock, Want *want) noexcept:
    lock.holders += 1
    lock.holder ^= <size_t>want.ticket
    lock.alone = want.alone
    lock.chain = want.chain
    want.held = True


cdef inline void queue_last(KeyLock *lock, Want *want) noexcept:
    want.after = NULL
    want.before = lock.last
    if lock.last != NULL:
        lock.last.after = want
    else:
        lock.first = want
    lock.last = want


cdef inline void queue_first(KeyLock *lock, Want *want) noexcept:
    want.before = NULL
    want.after = lock.first
    if lock.first != NULL:
        lock.first.before = want
    else:
        lock.last = want
    lock.first = want


cdef inline void leave_queue(KeyLock *lock, Want *want) noexcept:
    if want.before != NULL:
        want.before.after = want.after
    else:
        lock.first = want.after
    if want.after != NULL:
        want.after.before = want.before
    else:
        lock.last = want.before
    want.before = want.after = NULL


# The table of keys

cdef inline KeyLock *probe(Locks locks, uint64_t hash) noexcept:
    """Return a key's lock, or the free entry for it. Valid until the table changes. O(1)"""
    cdef uint32_t mask = locks.keys_size - 1
    cdef uint32_t at = <uint32_t>(hash & mask)
    while is_used(&locks.keys[at]) and locks.keys[at].hash != hash:
        at = (at + 1) & mask
    return &locks.keys[at]


cdef inline Want *want_at(Locks locks, Ticket ticket, uint32_t index) noexcept:
    """Also prefetches for a later key, so that the cache misses of a large ticket overlap."""
    cdef const Want *later = ticket.wants + min(index + PREFETCH_DISTANCE, ticket.count - 1)
    prefetch(&locks.keys[later.hash & (locks.keys_size - 1)])
    prefetch(&locks.by_slot[later.slot])
    return ticket.wants + index


cdef int resize(Locks locks, uint32_t size) except -1:
    """Rehash the table. O(size)"""
    cdef KeyLock *before = locks.keys
    cdef uint32_t i, before_size = locks.keys_size
    cdef KeyLock *keys = <KeyLock *>calloc(size, sizeof(KeyLock))
    if keys == NULL:
        raise MemoryError
    locks.keys = keys
    locks.keys_size = size
    for i in range(before_size):
        if is_used(&before[i]):
            probe(locks, before[i].hash)[0] = before[i]
    free(before)
    return 0


cdef void remove(Locks locks, KeyLock *lock) noexcept:
    """Remove an unused lock, and close the gap."""
    cdef uint32_t mask = locks.keys_size - 1
    cdef uint32_t gap = <uint32_t>(lock - locks.keys)
    cdef uint32_t at = (gap + 1) & mask
    locks.keys_used -= 1
    while is_used(&locks.keys[at]):
        # It may move into the gap unless its home position is after the gap.
        if ((at - <uint32_t>(locks.keys[at].hash & mask)) & mask) >= ((at - gap) & mask):
            locks.keys[gap] = locks.keys[at]
            gap = at
        at = (at + 1) & mask
    memset(&locks.keys[gap], 0, sizeof(KeyLock))


# Granting

cdef bint mode_admits(Locks locks, uint8_t mode) noexcept:
    cdef uint8_t other
    for other in range(<uint8_t>MODES):
        if locks.holding[other] and not modes_agree(mode, other):
            return False
    return True


cdef int note_acquired(Locks locks, Ticket ticket) except -1:
    """A waiting ticket has acquired one more key, or its mode."""
    ticket.missing -= 1
    if ticket.missing == 0:
        locks.granted.append(ticket)
        locks.waiting.discard(ticket)
    return 0


cdef int leave_mode_queue(Locks locks, Ticket ticket) except -1:
    del locks.mode_waiting[ticket]
    locks.mode_waiters -= 1
    locks.wanting[ticket.mode] -= 1
    return 0


cdef int grant_modes(Locks locks) except -1:
    cdef Ticket ticket
    while locks.mode_waiters:
        ticket = next(iter(locks.mode_waiting))
        if not mode_admits(locks, ticket.mode):
            break
        leave_mode_queue(locks, ticket)
        locks.holding[ticket.mode] += 1
        ticket.mode_held = True
        note_acquired(locks, ticket)
    return 0


@cython.final
cdef class Locks:
    """All locks of one shard."""

    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.waiting = set()
        self.granted = deque()
        self.mode_waiting = OrderedDict()
        self.by_slot = <uint32_t *>calloc(SLOTS, sizeof(uint32_t))
        if self.by_slot == NULL:
            raise MemoryError
        resize(self, KEYS_SIZE_MIN)

    def __dealloc__(self):
        free(self.by_slot)
        free(self.keys)

    cdef KeyLock *find(self, uint64_t hash) noexcept:
        """The lock of a key; NULL: nobody is concerned with it. O(1)"""
        cdef KeyLock *lock = probe(self, hash)
        return lock if is_used(lock) else NULL

    cpdef Ticket ticket(self, dict keys, uint8_t mode, object owner):
        """A ticket for these keys, each alone (True) or shared. O(keys)"""
        cdef Ticket ticket = new_ticket(mode, owner)
        cdef bytes key
        for key, alone in keys.items():
            add_key(ticket, self.keyspace.store, key, len(key), alone)
        return ticket

    # -- whether something may go ahead

    cdef bint mode_blocks(self, bint writes) noexcept:
        if self.holding[MODE_ALONE] or self.wanting[MODE_ALONE]:
            return True
        return writes and (self.holding[MODE_READS_ALL] != 0 or self.wanting[MODE_READS_ALL] != 0)

    cdef bint key_blocks(self, uint64_t hash, bint alone) noexcept:
        cdef const KeyLock *lock = self.find(hash)
        return lock != NULL and (lock.first != NULL or not admits(lock, alone, 0))

    cdef bint concerns(self, uint64_t hash) noexcept:
        """Whether a ticket holds or wants a key."""
        return self.find(hash) != NULL

    cdef bint holds(self, Ticket ticket, uint64_t hash) noexcept:
        cdef const KeyLock *lock = probe(self, hash)
        cdef const Want *want
        if lock.holders < 2:
            return lock.holder == <size_t><void *>ticket
        for want in ticket.wants[:ticket.count]:
            if want.hash == hash:
                return want.held
        return False

    cdef bint blocks(self, Ticket ticket):
        """Whether a ticket that has not been requested would have to wait. O(keys)"""
        cdef uint32_t i
        if self.mode_waiters or not mode_admits(self, ticket.mode):
            return True
        for i in range(ticket.count):
            if self.key_blocks(ticket.wants[i].hash, ticket.wants[i].alone):
                return True
        return False

    cdef bint frees(self, Ticket ending, Ticket ticket):
        """Whether nobody but `ending` holds what a ticket wants, whoever waits for it. O(keys)

        What `ending` lets go may then be used before its release: nobody else has seen it yet.
        """
        cdef const KeyLock *lock
        cdef uint32_t i, others
        cdef uint8_t mode
        for mode in range(<uint8_t>MODES):
            others = self.holding[mode] - (1 if ending.mode_held and ending.mode == mode else 0)
            if others and not modes_agree(ticket.mode, mode):
                return False
        for i in range(ticket.count):
            lock = self.find(ticket.wants[i].hash)
            if lock != NULL and not (lock.holders == 1 and self.holds(ending, lock.hash)):
                return False
        return True

    # -- tickets

    cpdef bint request(self, Ticket ticket) except -1:
        """Ask for all that a ticket wants; whether it has been granted. O(keys)"""
        cdef KeyLock *lock
        cdef Want *want
        cdef uint32_t i
        assert not ticket.requested
        if ticket.count and not ticket.wants[0].chain:      # a chain may hold a key many times
            merge_duplicates(ticket)
        while (self.keys_used + ticket.count) * 2 > self.keys_size:
            resize(self, self.keys_size * 2)         # nothing fails from here on
        ticket.requested = True
        ticket.position = self.position
        ticket.missing = 0
        self.tickets += 1
        if self.mode_waiters == 0 and mode_admits(self, ticket.mode):
            self.holding[ticket.mode] += 1
            ticket.mode_held = True
        else:
            self.mode_waiting[ticket] = None
            self.mode_waiters += 1
            self.wanting[ticket.mode] += 1
            ticket.missing += 1
        for i in range(ticket.count):
            want = want_at(self, ticket, i)
            want.ticket = <void *>ticket
            self.by_slot[want.slot] += 1
            lock = probe(self, want.hash)
            lock.hash = want.hash
            self.keys_used += not is_used(lock)
            if lock.first == NULL and admits(lock, want.alone, want.chain):
                hold(lock, want)
            else:
                queue_last(lock, want)
                ticket.missing += 1
        if ticket.missing:
            self.waiting.add(ticket)
            return False
        return True

    cdef bint request_if_blocked(self, Ticket ticket) except -1:
        """Queue a ticket only if it has to wait. False: its command may run without locks."""
        return self.blocks(ticket) and not self.request(ticket)

    cdef int request_first(self, Ticket ticket) except -1:
        cdef KeyLock *lock
        cdef Want *want
        cdef uint32_t i
        self.request(ticket)
        if not ticket.mode_held:        # or it would wait for one that waits for those after it
            self.mode_waiting.move_to_end(ticket, last=False)
        for i in range(ticket.count):
            want = &ticket.wants[i]
            if not want.held:
                lock = self.find(want.hash)
                leave_queue(lock, want)
                queue_first(lock, want)
        return 0

    cpdef bint extend(self, Ticket ticket, Ticket more) except -1:
        """Let a granted ticket hold more, if that needs no waiting. O(keys of `more`)"""
        cdef Want *want
        cdef uint32_t count = 0
        assert ticket.requested and ticket.missing == 0
        if ticket.mode == MODE_ALONE:
            return True
        merge_duplicates(more)
        for want in more.wants[:more.count]:
            if not self.holds(ticket, want.hash):
                more.wants[count] = want[0]
                count += 1
            elif want.alone and not self.find(want.hash).alone:
                return False
        more.count = count
        if count == 0 and (more.mode == ticket.mode or more.mode == MODE_SHARES):
            return True
        if self.blocks(more):
            return False
        self.request(more)
        for want in more.wants[:count]:
            self.find(want.hash).holder ^= <size_t>want.ticket ^ <size_t><void *>ticket
            want.ticket = <void *>ticket
            add_want(ticket)[0] = want[0]
        # Of the two places among the modes the stricter one is kept.
        self.tickets -= 1
        self.holding[min(ticket.mode, more.mode)] -= 1
        ticket.mode = max(ticket.mode, more.mode)
        more.requested = more.mode_held = False
        more.count = 0
        return True

    def release(self, Ticket ticket not None) -> list:
        """Give back what a ticket holds or waits for; those it lets go on, in their order. O(keys)"""
        self.let_go(ticket)
        return [self.granted.popleft() for _ in range(len(self.granted))]

    cdef int let_go(self, Ticket ticket) except -1:
        cdef KeyLock *lock
        cdef Want *want
        cdef Want *next_one
        cdef uint32_t i
        if not ticket.requested:
            return 0
        ticket.requested = False
        self.tickets -= 1
        if ticket.missing:
            self.waiting.discard(ticket)
        for i in range(ticket.count):
            want = want_at(self, ticket, i)
            self.by_slot[want.slot] -= 1
            lock = probe(self, want.hash)
            if want.held:
                want.held = False
                lock.holders -= 1
                lock.holder ^= <size_t>want.ticket
            else:
                leave_queue(lock, want)
            while lock.first != NULL and admits(lock, lock.first.alone, lock.first.chain):
                next_one = lock.first
                leave_queue(lock, next_one)
                hold(lock, next_one)
                note_acquired(self, <Ticket>next_one.ticket)
            if not is_used(lock):
                remove(self, lock)
        if ticket.mode_held:
            ticket.mode_held = False
            self.holding[ticket.mode] -= 1
        else:
            leave_mode_queue(self, ticket)
        grant_modes(self)
        if self.keys_used == 0 and self.keys_size > KEYS_SIZE_KEPT:
            resize(self, KEYS_SIZE_MIN)
        return 0

    def is_locked(self, bytes key) -> bool:
        """Whether a ticket holds or wants the key."""
        return self.concerns(store_hash(self.keyspace.store, key, len(key)))

    @property
    def has_whole(self) -> bool:
        """Whether a ticket has the whole shard, alone or against changes."""
        return self.holding[MODE_ALONE] != 0 or self.holding[MODE_READS_ALL] != 0

    def ahead_of(self, Ticket ticket not None) -> int:
        """How many tickets hold their mode, or wait for it before this one. O(waiting)"""
        if ticket.mode_held:
            return 0
        return self.tickets - self.mode_waiters + list(self.mode_waiting).index(ticket)

    def concerns_slots(self, slots) -> bool:
        """Whether a ticket holds or wants a key of these slots. O(slots)"""
        cdef uint32_t slot
        for slot in slots:
            if self.by_slot[slot & (SLOTS - 1)]:
                return True
        return False

    def distrust_slots(self, bint on) -> None:
        """Make no slot look quiet, while a key's slot may differ between callers. O(SLOTS)

        Calls must alternate.
        """
        cdef uint32_t slot
        for slot in range(<uint32_t>SLOTS):
            self.by_slot[slot] += 1 if on else <uint32_t>-1

    def check(self, tickets) -> None:
        """Raise AssertionError if an invariant is broken, given all tickets there are. O(all)"""
        cdef Ticket ticket
        cdef const KeyLock *lock
        cdef const Want *want
        cdef uint32_t i, mode, used = 0, slots = 0, wants = 0, queued = 0
        cdef uint32_t holding[4]
        cdef uint32_t wanting[4]
        holding[:] = [0, 0, 0, 0]
        wanting[:] = [0, 0, 0, 0]
        held = {}
        for ticket in tickets:
            assert ticket.requested
            missing = 0 if ticket.mode_held else 1
            if ticket.mode_held:
                holding[ticket.mode] += 1
            else:
                wanting[ticket.mode] += 1
                assert ticket in self.mode_waiting
            for i in range(ticket.count):
                if ticket.wants[i].held:
                    held.setdefault(ticket.wants[i].hash, []).append(bool(ticket.wants[i].alone))
                else:
                    missing += 1
                assert <Ticket>ticket.wants[i].ticket is ticket
                assert self.holds(ticket, ticket.wants[i].hash) == ticket.wants[i].held
            assert missing == ticket.missing
            assert (ticket in self.waiting) == (missing != 0)
            wants += ticket.count
        assert len(tickets) == self.tickets
        assert len(self.mode_waiting) == self.mode_waiters
        for mode in range(4):
            assert holding[mode] == self.holding[mode] and wanting[mode] == self.wanting[mode]
        for i in range(self.keys_size):
            lock = &self.keys[i]
            if not is_used(lock):
                continue
            used += 1
            assert self.find(lock.hash) == lock
            assert len(held.get(lock.hash, ())) == lock.holders
            assert lock.holders == 1 or lock.chain or not any(held.get(lock.hash, ()))
            want = lock.first
            assert want == NULL or want.before == NULL
            while want != NULL:
                queued += 1
                assert not want.held and want.hash == lock.hash and <Ticket>want.ticket in self.waiting
                assert want.after == NULL or want.after.before == want
                assert want.after != NULL or lock.last == want
                want = want.after
        assert used == self.keys_used and used * 2 <= self.keys_size
        assert wants == queued + sum(map(len, held.values()))
        for i in range(<uint32_t>SLOTS):
            slots += self.by_slot[i]
        assert slots - wants in (0, SLOTS)     # see distrust_slots
