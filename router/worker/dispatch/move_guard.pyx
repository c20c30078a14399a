"""See move_guard.pxd."""

from protocol.commands import F, Place

from libc.stdint cimport int32_t, uint8_t, uint32_t

from actors.ipc.move_targets cimport is_target
from protocol.envelope cimport CommandHeader
from protocol.resp cimport Span
from protocol.slots cimport key_slot
from protocol.table cimport KEYS_NONE, has_one_key
from sessions.buffers.queue cimport CommandQueue, split_command

cdef enum:
    KEYS_MAX = 1024             # a command with more counts as using all slots

cdef uint8_t PLACE_FANOUT = Place.FANOUT.value
cdef uint32_t FLAGS_DATA = F.READONLY | F.WRITE


cdef inline bint uses_all_keys(const CommandSpec *spec) noexcept:
    return spec.key_mode == KEYS_NONE and spec.place == PLACE_FANOUT and spec.flags & FLAGS_DATA


cdef inline list with_target(WorkerState worker, list slots, int slot):
    if slot != ALL_SLOTS and not is_target(move_targets(worker), slot):
        return slots
    if slots is None:
        return [slot]
    slots.append(slot)
    return slots


cdef list targets_used(WorkerState worker, const CommandSpec *spec, const char *raw):
    cdef uint32_t indexes[KEYS_MAX]
    cdef const Span *spans = worker.scan.spans
    cdef uint32_t at
    cdef int32_t count = 1
    cdef list slots = None
    if spec.key_mode == KEYS_NONE:
        return [ALL_SLOTS] if uses_all_keys(spec) else None
    if has_one_key(spec) and <uint32_t>spec.key_first < worker.scan.argc:
        indexes[0] = spec.key_first
    else:
        count = worker.table.key_indexes(spec.id, raw, spans, worker.scan.argc, indexes, KEYS_MAX)
    if count > KEYS_MAX:
        return [ALL_SLOTS]
    for at in indexes[:max(count, 0)]:
        slots = with_target(worker, slots, key_slot(raw + spans[at].offset, spans[at].length))
    return slots


cdef bint guard_command(WorkerState worker, Session session, const CommandSpec *spec,
                        const char *raw) except -1:
    cdef list slots = targets_used(worker, spec, raw) if session.pinned < 0 else None
    return slots is not None and worker.host.blocked.fences.stops(session, slots)


cdef bint guard_watch(WorkerState worker, Session session, const CommandSpec *spec,
                      const char *raw) except -1:
    session.unparsed = 0        # unknown, so the fence covers only this command
    return guard_command(worker, session, spec, raw)


cdef bint guard_exec(WorkerState worker, Session session) except -1:
    """The scanner holds EXEC, so it cannot be used for the queued commands."""
    cdef CommandQueue queue = session.waiting
    cdef const char *raw = queue.raw.data
    cdef const CommandHeader *header
    cdef const CommandSpec *spec
    cdef list slots = None, args, keys = [key for _, key in session.watched or ()]
    cdef uint32_t i
    session.unparsed = 0        # as for WATCH
    for i in range(queue.count):
        header = queue.header(i)
        spec = &worker.table.specs[header.id]
        if header.key_offset and has_one_key(spec):
            slots = with_target(worker, slots, header.slot)
        elif spec.key_mode != KEYS_NONE:
            args = split_command(raw)
            keys += [args[at] for at in worker.table.keys(header.id, args) or ()]
        elif uses_all_keys(spec):
            slots = with_target(worker, slots, ALL_SLOTS)
        raw += header.length
    for key in keys:
        slots = with_target(worker, slots, key_slot(key, len(key)))
    return slots is not None and worker.host.blocked.fences.stops(session, slots)
