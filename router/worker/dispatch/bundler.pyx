"""Gathers one-phase requests into bundles, and commits those; see bundler.pxd."""

from persistence.commit.bundle_debts import debt_of
from persistence.commit.debts import release_command
from protocol.client.requests import encode

cimport cython
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy, memset

from actors.ipc.contention cimport awaited_cell
from actors.ipc.hold_board cimport lift_hold
from actors.ipc.page cimport atomic_load
from actors.ipc.rounds cimport hold_table, may_have_round
from persistence.commit.journal cimport Entry
from protocol.buffer cimport buffer_free, buffer_reserve
from protocol.bundles cimport BUNDLE_COMMIT, BUNDLE_RELEASE, BundleHeader
from protocol.counters cimport COUNTER_START
from protocol.envelope cimport PART_DONE, run_size
from protocol.native cimport CLOCK_REALTIME, clock_ns, likely, unlikely
from protocol.native_knobs cimport Knob, exceeds, knob, observed
from protocol.table cimport has_one_key
from router.worker.dispatch.batches cimport share_time
from router.worker.dispatch.shard_set cimport shard_add, shard_after, shard_remove
from shards.lane.records cimport read_length

cdef enum:
    FOLLOWERS_MAX = 8           # after each cross-shard write
    CHAINED_MEMBERS_MIN = 4     # smaller bundles rarely share keys, so they need not queue
    SILENT_MS_MAX = 100         # a shard that has not answered for longer may be busy
    LOCKED_MS_MAX = 10          # a lock that is older may stay for long

# A shard serves nobody else during a bundle, and a replica applies it as one MULTI.
cdef Knob BYTES_MAX = knob("bundle-bytes", 128 << 10, lowest=512)
cdef Knob MEMBERS_MAX = knob("bundle-members", 256, lowest=4)

cdef size_t PART_OVERHEAD = sizeof(RunHeader) + sizeof(TransactionHeader) + 2 * sizeof(Entry)


cdef class Member:
    cdef int conclude(self, bint is_lost) except -1:
        raise NotImplementedError


cdef class Labeler:
    cdef TransactionHeader next_label(self, uint32_t participants) noexcept:
        return TransactionHeader(0, 0, 0)


@cython.final
@cython.internal
cdef class Bundle:
    """A sealed bundle."""

    cdef uint32_t serial
    cdef TransactionHeader label
    cdef list members           # None once it is being released
    cdef dict entries           # shard -> its part's place in the intent log
    cdef dict awaited           # shard -> the bytes of its unanswered run
    cdef set dead               # its shards that have died; or None
    cdef list debts             # of those; or None
    cdef bint is_lost           # one of them had not answered
    cdef bint is_recovering     # it counts in the bundler's `recovering`


cdef int send(Bundler bundler, Bundle bundle, int32_t shard, uint16_t flags, const char *data,
              size_t size) except -1:
    cdef RunHeader run
    memset(&run, 0, sizeof(run))
    run.client = <uint32_t>bundler.slot
    run.sequence = bundle.serial
    run.flags = flags
    run.bytes = <uint32_t>size
    bundle.awaited[shard] = size
    return bundler.batches.append(shard, &run, &bundle.label, NULL, data)


cdef int advance(Bundler bundler, Bundle bundle) except -1:
    """Take the next step once no shard is awaited."""
    cdef list members = bundle.members
    cdef bytes release
    if bundle.awaited:
        return 0
    if members is not None:
        bundle.members = None
        release = encode(release_command(bundle.debts)) if bundle.debts else b""
        for shard, at in bundle.entries.items():
            bundler.batches.journal.end(at)
            if likely(not bundle.is_lost):
                lift_hold(hold_table(bundler.rounds, shard), bundle.label.id)
            if likely(bundle.dead is None) or shard not in bundle.dead:
                send(bundler, bundle, shard, BUNDLE_RELEASE, release, len(release))
    if not bundle.awaited:
        del bundler.in_flight[bundle.serial]
        bundler.recovering -= bundle.is_recovering
    for member in members or ():
        (<Member>member).conclude(bundle.is_lost)
    return 0


cdef uint32_t runs_in_round(Batches batches) noexcept:
    """How many positions the next round has so far, if all batches leave together."""
    cdef uint32_t count = 0
    cdef int32_t shard = shard_after(&batches.filled, -1, batches.shard_count)
    while shard >= 0:
        count = max(count, <uint32_t>(batches.order - batches.shards[shard].first))
        shard = shard_after(&batches.filled, shard, batches.shard_count)
    return count


cdef bint has_old_lock(Bundler bundler, int32_t shard) except -1:
    cdef int64_t now_ms = (
        clock_ns(CLOCK_REALTIME) // 1_000_000 if bundler.clock is None else bundler_ms(bundler))
    return 0 < bundler.contention[shard].locked_since_ms < now_ms - <int>LOCKED_MS_MAX


cdef bint is_idle(Rounds rounds, int32_t shard) except -1:
    """Whether a shard has admitted all that any worker has sent it. O(workers)"""
    cdef int64_t admitted = atomic_load(&rounds.progress[shard].admitted)
    for worker in rounds.workers():
        if may_have_round(rounds, shard, worker, admitted):
            return False
    return True


@cython.final
cdef class Bundler:
    """The bundles of one worker."""

    def __cinit__(self, Batches batches not None, Labeler labeler not None):
        self.batches = batches
        self.labeler = labeler
        self.slot = -1
        self.serial = COUNTER_START
        self.members = []
        self.in_flight = {}
        self.members_max = MEMBERS_MAX.value
        self.chained_members_min = CHAINED_MEMBERS_MIN
        self.parts = <Buffer *>calloc(SHARDS_MAX, sizeof(Buffer))
        if self.parts == NULL:
            raise MemoryError

    def __dealloc__(self):
        self.size = 0
        if self.parts != NULL:
            self.trim()
        free(self.parts)
        buffer_free(&self.clients)

    cdef size_t trim(self) noexcept:
        cdef size_t freed = 0
        cdef Buffer *part
        for part in self.parts[:0 if self.size else <size_t>SHARDS_MAX]:
            if part.size:
                freed += part.size
                buffer_free(part)
        return freed

    cdef bint accepts(self, int32_t shard, bint is_pipelined) except -1:
        cdef int64_t now_ms = bundler_ms(self)
        if unlikely(self.contention[shard].locked_since_ms) and has_old_lock(self, shard):
            return False
        if unlikely(self.alive_ms[shard] < now_ms - <int>SILENT_MS_MAX):
            if not (is_pipelined and is_idle(self.rounds, shard)):
                return False
            self.alive_ms[shard] = now_ms
        return True

    cdef bint may_wake(self, int32_t shard, const CommandHeader *header, const char *raw) noexcept:
        cdef const Contention *row = &self.contention[shard]
        cdef const char *end = raw + header.length
        cdef size_t length
        if raw[0] != c"*" or has_one_key(&self.batches.table.specs[header.id]):
            return row.awaited[awaited_cell(raw + header.key_offset, header.key_length)] != 0
        read_length(&raw)
        while raw < end:
            length = read_length(&raw)
            if row.awaited[awaited_cell(raw, length)]:
                return True
            raw += length + 2
        return False

    cdef uint32_t next_serial(self) noexcept:
        return self.serial + (
            exceeds(self.size, BYTES_MAX)
            or observed(<size_t>len(self.members) >= self.members_max, MEMBERS_MAX))

    cdef int join(self, Member member, Session session, bint is_follower) except -1:
        cdef size_t missing
        if self.next_serial() != self.serial:
            self.seal()
        if unlikely(client_of(self, session) == NULL):
            missing = (session.slot + 1) * sizeof(Client) - self.clients.used
            memset(buffer_reserve(&self.clients, missing), 0, missing)
            self.clients.used += missing
        cdef Client *client = client_of(self, session)
        client.serial = self.serial
        client.followers = client.followers - 1 if is_follower else <uint32_t>FOLLOWERS_MAX
        member.is_bundled = True
        self.members.append(member)
        return 0

    cdef void add(self, int32_t shard, const RunHeader *run, CommandQueue commands,
                  uint32_t share_bytes) noexcept:
        cdef Buffer *part = &self.parts[shard]
        cdef size_t size = run_size(run)
        if part.used == 0:
            buffer_reserve(part, sizeof(BundleHeader))
            part.used = sizeof(BundleHeader)
            shard_add(&self.shards, shard)
            self.shard_count += 1
            self.size += PART_OVERHEAD + sizeof(BundleHeader)
        cdef RunHeader *member = <RunHeader *>buffer_reserve(part, size)
        member[0] = run[0]
        member.order = <uint32_t>len(self.members) - 1
        member.bulk = share_bytes
        memcpy(member + 1, commands.headers.data, commands.headers.used)
        memcpy(<char *>(member + 1) + commands.headers.used, commands.raw.data, run.bytes)
        part.used += size
        self.size += size
        self.batches.journal.reserved = self.size
        self.batches.shards[shard].commands += run.commands

    cdef int seal(self) except -1:
        cdef Batches batches = self.batches
        cdef Bundle bundle = Bundle.__new__(Bundle)
        cdef BundleHeader header = BundleHeader(runs_in_round(batches) + self.shard_count - 1, 0)
        cdef int32_t shard = -1
        cdef Buffer *part
        if unlikely(self.slot < 0):
            self.slot = batches.take_slot()
        if (self.shard_count == <uint32_t>batches.shard_count
                and <size_t>len(self.members) >= self.chained_members_min):
            header.chain = <uint16_t>self.shard_count
        bundle.serial = self.serial
        bundle.label = self.labeler.next_label(self.shard_count)
        bundle.members, self.members = self.members, []
        bundle.entries, bundle.awaited = {}, {}
        while self.shard_count:
            shard = shard_after(&self.shards, shard, SHARDS_MAX)
            shard_remove(&self.shards, shard)
            part = &self.parts[shard]
            memcpy(part.data, &header, sizeof(header))
            send(self, bundle, shard, BUNDLE_COMMIT, part.data, part.used)
            share_time(batches, shard, self.shard_count)
            bundle.entries[shard] = batches.journal_last_run(shard)
            part.used = 0
            self.shard_count -= 1
        self.in_flight[bundle.serial] = bundle
        self.serial += 1
        self.sealed += 1
        self.bundled += len(bundle.members)
        self.size = batches.journal.reserved = 0
        return 0

    cdef bint take(self, int32_t shard, const PartHeader *chunk) except -1:
        cdef Bundle bundle = self.in_flight.get(chunk.sequence)
        if (bundle is None or shard not in bundle.awaited or chunk.status != PART_DONE
                or chunk.bytes or chunk.flags):
            return False
        self.batches.shards[shard].bytes_in_flight -= <size_t>bundle.awaited.pop(shard)
        advance(self, bundle)
        return True

    cdef int shard_down(self, int32_t shard, object debts) except -1:
        cdef Bundle bundle
        for bundle in list(self.in_flight.values()):
            if shard not in bundle.entries:
                continue
            bundle.dead = {shard, *(bundle.dead or ())}
            if bundle.members is not None and debts is not None:
                self.recovering += not bundle.is_recovering
                bundle.is_recovering = True
            if bundle.awaited.pop(shard, None) is None:
                continue
            bundle.is_lost = True
            if bundle.members is not None and debts is not None:
                debt = debt_of(*self.batches.journal.entry(bundle.entries[shard]),
                               self.rounds.timeline(self.clock))
                debts.owe(*debt)
                bundle.debts = [*(bundle.debts or ()), debt]
            advance(self, bundle)
        return 0

    def check(self) -> None:
        """Raise AssertionError if an invariant is broken. O(shards + members)"""
        cdef Bundle bundle
        cdef int32_t shard
        cdef size_t size = 0, count = 0, recovering = 0
        for shard in range(self.batches.shard_count):
            assert bool(self.parts[shard].used) == (
                shard_after(&self.shards, shard - 1, SHARDS_MAX) == shard)
            count += self.parts[shard].used != 0
            size += self.parts[shard].used
        assert count == self.shard_count and bool(count) == bool(self.members)
        assert size + count * PART_OVERHEAD == self.size
        for bundle in self.in_flight.values():
            assert bundle.awaited and bundle.awaited.keys() <= bundle.entries.keys()
            assert all([(<Member>member).is_bundled for member in bundle.members or ()])
            recovering += bundle.is_recovering
        assert recovering == self.recovering
