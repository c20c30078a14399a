"""Slot checks of a cluster node; the contract is in gate.pxd."""

from protocol.commands import F
from protocol.errors import CROSS_SLOT
from protocol.version import REPORTED
from sessions.cluster.routes import NO_CLUSTER, Request, Routes

cimport cython
from cpython.memoryview cimport PyMemoryView_GET_BUFFER
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t
from libc.stdlib cimport free, realloc
from libc.string cimport memcpy

from actors.ipc.page cimport SHARED_CLUSTER_LEASE, SharedPage, atomic_load, page_shared
from protocol.envelope cimport CLUSTER_ASKING, CLUSTER_READONLY, CLUSTER_TLS, CommandHeader
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, likely, out_of_memory, unlikely
from protocol.resp cimport Scan, Span
from protocol.slots cimport SLOTS, key_slot
from protocol.table cimport (
    EXTRACT_MIGRATE, KEYS_DECLARED, KEYS_RANGE, CommandSpec, NativeTable,
)
from sessions.buffers.queue cimport CommandQueue, split_command

cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_READONLY = F.READONLY
cdef uint32_t FLAG_ASKING = F.ASKING
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS


cdef uint32_t shard_channels(NativeTable table, const CommandSpec *spec, uint32_t argc) noexcept:
    """How many of the first arguments are shard channels, which have slots as keys do."""
    if not spec.flags & FLAG_PUBSUB or not table.table.by_id[spec.id].keys:
        return 0
    return 1 if spec.route_at else argc - 1


@cython.final
cdef class Gate:
    def __cinit__(self, NativeTable table not None, SharedPage page not None, shared, settings):
        self.shared = shared
        self.shared_version = <const int64_t *>PyMemoryView_GET_BUFFER(shared.version).buf
        self.table = table
        self.page = page
        self.may_write = FLAG_WRITE | FLAG_SCRIPT
        self.routes = Routes(NO_CLUSTER, settings)

    def __dealloc__(self):
        free(self.indexes)

    cpdef object refresh(self):
        """Install the newest view, and return its Routes. O(slots) if it has changed."""
        cdef bytes states
        if atomic_load(self.shared_version) != self.version:
            self.version, view = self.shared.read()
            self.routes = Routes(view, self.routes.settings)
            states = self.routes.states()
            memcpy(self.states, <const char *>states, SLOTS)
            self.check_lease()
        return self.routes

    cpdef bint check_lease(self) noexcept:
        """Whether the lease is valid right now."""
        cdef int64_t deadline_ms = atomic_load(page_shared(self.page, SHARED_CLUSTER_LEASE))
        self.leased = clock_ns(CLOCK_MONOTONIC) // 1_000_000 < deadline_ms
        return self.leased

    def request(self, commands, uint8_t client, bint is_exec=False):
        """The Request for some (id, arguments): one command, or those of an EXEC."""
        cdef const CommandSpec *spec
        cdef uint32_t id, channels
        cdef bint writes = False, is_channel = False, is_migrate = False
        cdef bint asking = client & CLUSTER_ASKING != 0
        cdef list keys = []
        for id, args in commands:
            spec = &self.table.specs[id]
            channels = shard_channels(self.table, spec, len(args))
            if channels:
                keys += args[1:1 + channels]
                is_channel = not is_exec or REPORTED.has_74
            else:
                keys += [args[at] for at in self.table.keys(id, args) or ()]
            if spec.flags & FLAG_WRITE:
                writes = True
            elif spec.flags & (FLAG_SCRIPT | FLAG_READONLY) == FLAG_SCRIPT and self.declares_writes:
                writes = writes or self.declares_writes(args)
            if not is_exec:
                is_migrate = spec.extractor == EXTRACT_MIGRATE
                asking = asking or spec.flags & FLAG_ASKING != 0
        return Request(
            keys, writes, asking, client & CLUSTER_READONLY != 0, client & CLUSTER_TLS != 0,
            is_migrate, is_channel,
        )

    cdef bytes refusal(self, uint32_t id, const char *raw, uint8_t client):
        request = self.request([(id, split_command(raw))], client)
        if client & CLUSTER_ASKING and request.is_channel:
            self.shared.asked_for_channel[0] = 1
        return self.routes.refusal(request, self.leased, self.exists)

    cdef int32_t slot_of(self, const CommandSpec *spec, const char *raw, const Span *spans,
                         uint32_t argc) noexcept:
        """The slot of all keys of a command, NO_SLOT or SEVERAL_SLOTS. O(keys)"""
        cdef int32_t slot = NO_SLOT, other, at = 1, step = 1, last
        cdef const Span *key
        if likely(spec.key_mode == KEYS_RANGE):
            at, step = spec.key_first, spec.key_step
            last = spec.key_last if spec.key_last >= 0 else <int32_t>argc + spec.key_last
        elif spec.key_mode == KEYS_DECLARED:
            if unlikely(argc > self.indexes_size):
                self.indexes = <uint32_t *>realloc(self.indexes, argc * sizeof(uint32_t))
                if self.indexes == NULL:
                    out_of_memory(argc * sizeof(uint32_t))
                self.indexes_size = argc
            at = 0
            last = self.table.key_indexes(spec.id, raw, spans, argc, self.indexes, argc) - 1
        else:
            last = <int32_t>shard_channels(self.table, spec, argc)
        while at <= last and at < <int32_t>argc:
            key = &spans[self.indexes[at] if spec.key_mode == KEYS_DECLARED else <uint32_t>at]
            other = <int32_t>key_slot(raw + key.offset, key.length)
            if slot >= 0 and other != slot:
                return SEVERAL_SLOTS
            slot = other
            at += step
        return slot

    cdef bytes check_command(self, const CommandSpec *spec, const char *raw, const Scan *scan,
                             uint8_t client, int64_t now_ms, CommandQueue queue):
        """Check a scanned command. `queue` is the MULTI block that it is about to join, if any."""
        cdef int32_t slot = self.slot_of(spec, raw, scan.spans, scan.argc)
        cdef bytes error = None
        if slot == NO_SLOT:
            return None
        gate_refresh(self)
        if unlikely(slot < 0 or not gate_serves(self, slot, spec.flags, client, now_ms)):
            error = self.refusal(spec.id, raw, client)
        if queue is not None and error is None and not queue.failed:
            queue.note_slot(slot)
        return error

    cdef bytes check_exec(self, CommandQueue queue, dict watched, uint8_t client, int64_t now_ms):
        """Check an EXEC in the worker."""
        cdef bytes key
        cdef bint served
        if queue.crosses_slots:
            return CROSS_SLOT
        if queue.slot < 0:
            return None
        gate_refresh(self)
        served = gate_serves(self, queue.slot, queue.flags, client, now_ms)
        if watched:
            # One shard cannot decide alone about watched keys that are elsewhere.
            for _, key in watched:
                if not served or <int32_t>key_slot(key, len(key)) != queue.slot:
                    queue.mixed = True
        if likely(served):
            return None
        return self.routes.refusal(self.request(queue.commands(), client, True), self.leased)

    cdef bytes check_block(self, const char *headers, const char *raw, uint32_t count,
                           uint8_t client, int64_t now_ms):
        """Check an EXEC in the shard, given the commands of its run."""
        cdef const CommandHeader *header = <const CommandHeader *>headers
        cdef uint32_t i
        gate_refresh(self)
        for i in range(count):
            if header[i].key_offset and not gate_serves(
                    self, header[i].slot, self.table.specs[header[i].id].flags, client, now_ms):
                break
        else:
            return None
        commands = []
        for i in range(count):
            commands.append((header[i].id, split_command(raw)))
            raw += header[i].length
        return self.routes.refusal(self.request(commands, client, True), self.leased, self.exists)
