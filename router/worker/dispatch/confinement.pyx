"""See confinement.pxd."""

import hashlib

from lua.key_proof import uses_only_keys
from protocol.commands import F, Place, ScriptBy
from protocol.modules import module_of

cimport cython
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t

from actors.ipc.page cimport atomic_load
from actors.ipc.script_removals cimport script_removals
from protocol.cross cimport CROSS_STEPWISE, TRAIT_MAY_LEAVE_DATABASE
from protocol.numbers cimport parse_int64
from protocol.resp cimport Span
from protocol.slots cimport key_slot
from protocol.table cimport KEYS_RANGE, CommandSpec, NativeTable
from router.worker.dispatch.state cimport WorkerState

cdef enum:
    TEXT_BYTES_MAX = 8 << 10    # a proof takes about 1 ms per KiB
    SCRIPTS_MAX = 512           # texts, and likewise digests; with more, all are forgotten
    LOOKUP_INTERVAL = 64        # calls of a digest between two lookups in the shards
    FIRST_KEY = 3

cdef enum Naming:
    BY_TEXT = 1
    BY_DIGEST = 2

cdef dict NAMINGS = {ScriptBy.TEXT: BY_TEXT, ScriptBy.DIGEST: BY_DIGEST}
cdef uint8_t PLACE_SHARD = Place.SHARD.value
cdef uint32_t FLAGS_UNCONFINED = (
    F.PUBSUB | F.NO_MANDATORY_KEYS | F.TOUCHES_ARBITRARY_KEYS | F.LINKED)


@cython.final
@cython.internal
cdef class Holders:
    """The shards on which a digest is confined."""

    cdef set shards
    cdef int64_t removals       # script_removals before they were asked
    cdef int calls_until_lookup  # 0: a lookup is in flight, or the script is not confined


@cython.final
cdef class Confinement:
    """`await find_script(digest)` gives its text or None, and the shards that have it.

    A script is examined when it comes for the second time, so generated ones cost no proof.
    """

    cdef NativeTable table
    cdef object find_script
    cdef bytes namings          # by command ID
    cdef dict texts             # -> its digest if it is confined, else b""; None: seen once
    cdef dict digests           # -> Holders

    def __init__(self, NativeTable table not None, find_script=None):
        self.table = table
        self.find_script = find_script
        self.namings = bytes([NAMINGS.get(command.script, 0) for command in table.table.by_id])
        self.texts, self.digests = {}, {}

    def key_range(self, bytes name not None):
        """See `uses_only_keys`. Module commands may use state beside their keys."""
        cdef int32_t id = self.table.find(name, len(name))
        if id < 0 or module_of(self.table.table.by_id[id].name):
            return None
        cdef const CommandSpec *spec = &self.table.specs[id]
        if (spec.place != PLACE_SHARD or spec.key_mode != KEYS_RANGE or spec.incomplete
                or spec.is_container or spec.flags & FLAGS_UNCONFINED
                or spec.traits & TRAIT_MAY_LEAVE_DATABASE or spec.strategy == CROSS_STEPWISE):
            return None
        return spec.key_first, spec.key_last, max(spec.key_step, 1)

    cdef bytes prove(self, bytes text):
        if len(text) <= TEXT_BYTES_MAX and uses_only_keys(text, self.key_range):
            return hashlib.sha1(text).hexdigest().encode()
        return b""

    cdef bint has_text(self, bytes text) except -1:
        cdef bytes digest = self.texts.get(text)
        if digest is None:
            if text in self.texts:
                digest = self.prove(text)
            elif len(self.texts) >= SCRIPTS_MAX:
                self.texts.clear()
            self.texts[text] = digest
        if digest and self.digests:
            # Behind a SCRIPT FLUSH in flight, this call would cache it in just one shard.
            self.digests.pop(digest, None)
        return bool(digest)

    cdef bint has_digest(self, WorkerState worker, int32_t shard, bytes digest) except -1:
        cdef Holders holders = self.digests.get(digest)
        if holders is None:
            if len(self.digests) >= SCRIPTS_MAX:
                self.digests.clear()
            holders = self.digests[digest] = Holders.__new__(Holders)
            holders.shards, holders.calls_until_lookup = set(), 2
        if shard in holders.shards and holders.removals == removals(worker):
            return True
        if holders.calls_until_lookup and self.find_script is not None:
            holders.calls_until_lookup -= 1
            if holders.calls_until_lookup == 0:
                worker.host.spawn(self._look_up(digest, holders, removals(worker)))
        return False

    async def _look_up(self, bytes digest, Holders holders, int64_t removals_before):
        text, shards = await self.find_script(digest)
        if text is None or self.prove(text) == digest:
            holders.shards, holders.removals = shards, removals_before
            holders.calls_until_lookup = LOOKUP_INTERVAL


cdef inline int64_t removals(WorkerState worker) noexcept:
    return atomic_load(script_removals(worker.sequencer))


cdef bint has_one_slot(WorkerState worker, const char *raw) noexcept:
    """Keys in several slots share a shard only by chance, so their pipeline is better batched."""
    cdef const Span *spans = worker.scan.spans
    cdef int64_t at, keys = 0
    if not (parse_int64(raw + spans[2].offset, spans[2].length, &keys)
            and 0 < keys <= <int64_t>worker.scan.argc - FIRST_KEY):
        return False
    for at in range(FIRST_KEY + 1, FIRST_KEY + keys):
        if key_slot(raw + spans[at].offset, spans[at].length) != key_slot(
                raw + spans[at - 1].offset, spans[at - 1].length):
            return False
    return True


cdef bint is_confined_call(WorkerState worker, int32_t shard, const CommandSpec *spec,
                           const char *raw) except -1:
    cdef const Span *script = &worker.scan.spans[1]
    if script.length > TEXT_BYTES_MAX or not has_one_slot(worker, raw):
        return False
    cdef Confinement known = worker.host.confinement
    cdef bytes name = raw[script.offset:script.offset + script.length]
    if known.namings[spec.id] == BY_TEXT:
        return known.has_text(name)
    return known.namings[spec.id] == BY_DIGEST and known.has_digest(worker, shard, name)
