"""See move_guard.pxd."""

from protocol.commands import F, Place

from libc.stdint cimport int32_t, uint8_t, uint32_t

from actors.ipc.move_targets cimport (
    ROLE_LINK, MoveTargets, TargetRow, activity, add_roles, feeds_other_shard, has_junction,
    is_target, may_fill_late,
)
from actors.ipc.page cimport atomic_add, atomic_load
from protocol.cross cimport CROSS_PER_STREAM, is_move
from protocol.envelope cimport CommandHeader
from protocol.resp cimport Span
from protocol.slots cimport key_slot
from protocol.table cimport KEYS_NONE, has_one_key
from sessions.buffers.queue cimport CommandQueue, split_command

cdef enum:
    KEYS_MAX = 1024             # a command with more counts as using all slots

cdef uint8_t PLACE_FANOUT = Place.FANOUT.value
cdef uint32_t FLAGS_DATA = F.READONLY | F.WRITE
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS     # EVAL, FCALL and their variants
cdef uint32_t FLAGS_ADD = F.DENYOOM | F.NO_MANDATORY_KEYS
cdef uint32_t FLAGS_WRITES = F.WRITE | F.NO_MANDATORY_KEYS


cdef inline bint uses_all_keys(const CommandSpec *spec) noexcept:
    return spec.key_mode == KEYS_NONE and spec.place == PLACE_FANOUT and spec.flags & FLAGS_DATA


cdef bint may_overtake_unseen(WorkerState worker, const CommandSpec *spec) noexcept:
    """Whether this is a script, whose keys are unknown, and a move may be in progress."""
    cdef MoveTargets *targets = move_targets(worker)
    cdef const TargetRow *row = &targets.rows[worker.outbox.worker]
    return spec.flags & FLAG_SCRIPT and (
        (row.fenced != activity(targets) and not row.is_covered) or has_junction(targets))


cdef list with_target(WorkerState worker, list slots, int slot, uint32_t flags=0):
    """Add the fence that a command with these flags needs for a slot, and note a possible push."""
    cdef MoveTargets *targets = move_targets(worker)
    if slot != ALL_SLOTS:
        if not (is_target(targets, slot) or atomic_load(&targets.roles[slot])):
            return slots
        if flags & FLAGS_WRITES and feeds_other_shard(targets, slot):
            atomic_add(&targets.pushes, 1)
            targets.rows[worker.outbox.worker].is_covered = False
        if has_junction(targets):
            slot = ALL_SLOTS
        elif not may_fill_late(targets, slot):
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
    cdef list slots = [ALL_SLOTS] if may_overtake_unseen(worker, spec) else None
    if spec.key_mode == KEYS_NONE:
        return [ALL_SLOTS] if uses_all_keys(spec) else None
    if has_one_key(spec) and <uint32_t>spec.key_first < worker.scan.argc:
        indexes[0] = spec.key_first
    else:
        count = worker.table.key_indexes(spec.id, raw, spans, worker.scan.argc, indexes, KEYS_MAX)
    if count > KEYS_MAX:
        return [ALL_SLOTS]
    for at in indexes[:max(count, 0)]:
        slots = with_target(
            worker, slots, key_slot(raw + spans[at].offset, spans[at].length), spec.flags)
    return slots


cdef int count_links(WorkerState worker, slots, int change) except -1:
    for slot in slots:
        add_roles(move_targets(worker), worker.outbox.worker, slot, change * ROLE_LINK)
    return 0


cdef int link_command(WorkerState worker, Session session, const CommandSpec *spec,
                      const char *raw) except -1:
    cdef uint32_t indexes[KEYS_MAX]
    cdef const Span *spans = worker.scan.spans
    cdef uint32_t at
    unlink_command(worker, session)
    if spec.strategy == CROSS_PER_STREAM:
        return 0
    cdef int32_t count = worker.table.key_indexes(
        spec.id, raw, spans, worker.scan.argc, indexes, KEYS_MAX)
    if count < 2:
        return 0
    cdef const Span *last = &spans[worker.scan.argc - 1]
    roles = None if can_defer_links(worker) else roles_of(worker, spec, [
        key_slot(raw + spans[at].offset, spans[at].length)
        for at in indexes[:min(count, <int32_t>KEYS_MAX)]
    ])
    worker.linked[session.slot] = raw[:last.offset + last.length + 2], roles
    return count_roles(worker, roles, 1)


cdef inline bint can_defer_links(WorkerState worker) noexcept:
    """Whether no move can cross shards before the next call of `publish_links`."""
    return worker.single and not some_move_is_blocked(worker)


def publish_links(WorkerState worker not None):
    """Publish the blocked commands again, after a resize or new key groups. O(their bytes)"""
    cdef int32_t id
    if can_defer_links(worker):
        return
    for client, (raw, before) in worker.linked.items():
        args = split_command(raw)
        id = worker.table.lookup_list(args)
        keys = [args[at] for at in worker.table.keys(id, args)[:KEYS_MAX]]
        roles = roles_of(worker, &worker.table.specs[id], [key_slot(key, len(key)) for key in keys])
        worker.linked[client] = raw, roles
        count_roles(worker, roles, 1)       # first, so that other workers see no gap
        count_roles(worker, before, -1)


cdef tuple roles_of(WorkerState worker, const CommandSpec *spec, list slots):
    """(whether it is a move, its distinct slots), or None if a command links no slots."""
    cdef dict distinct = dict.fromkeys(slots)
    if len(distinct) > 1:
        return is_move(spec.strategy), distinct
    return None


cdef int count_roles(WorkerState worker, tuple roles, int change) except -1:
    if roles is None:
        return 0
    moves, slots = roles
    if not moves:
        return count_links(worker, slots, change)
    source, target = slots
    worker.host.blocked.fences.count_move(source, target, change, True)
    return 0


cdef int unlink_command(WorkerState worker, Session session) except -1:
    linked = worker.linked.pop(session.slot, None) if worker.linked else None
    return 0 if linked is None else count_roles(worker, linked[1], -1)


cdef bint guard_command(WorkerState worker, Session session, const CommandSpec *spec,
                        const char *raw) except -1:
    cdef list slots = targets_used(worker, spec, raw) if session.pinned < 0 else None
    return slots is not None and worker.host.blocked.fences.stops(session, slots)


cdef bint guard_watch(WorkerState worker, Session session, const CommandSpec *spec,
                      const char *raw) except -1:
    session.unparsed = 0        # so that the fence covers only this command
    return guard_command(worker, session, spec, raw)


cdef int publish_write_order(WorkerState worker, const char *headers, size_t count) except -1:
    """Redis serves keys in the order in which a transaction has filled them."""
    cdef MoveTargets *targets = move_targets(worker)
    cdef const CommandHeader *header
    cdef set seen = set()
    cdef int previous = -1
    for header in (<const CommandHeader *>headers)[:count]:
        if (header.key_offset and worker.table.specs[header.id].flags & FLAGS_ADD
                and targets.roles[header.slot] and header.slot not in seen):
            seen.add(header.slot)
            targets.written_after[header.slot] = previous + 1
            previous = header.slot
    return 0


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
        if may_overtake_unseen(worker, spec):
            slots = with_target(worker, slots, ALL_SLOTS)
        if header.key_offset and has_one_key(spec):
            slots = with_target(worker, slots, header.slot, spec.flags)
        elif spec.key_mode != KEYS_NONE:
            args = split_command(raw)
            keys += [args[at] for at in worker.table.keys(header.id, args) or ()]
        elif uses_all_keys(spec):
            slots = with_target(worker, slots, ALL_SLOTS)
        raw += header.length
    for key in keys:
        slots = with_target(worker, slots, key_slot(key, len(key)), queue.flags)
    if slots is None:
        return False
    if worker.host.blocked.fences.stops(session, slots):
        return True
    publish_write_order(worker, queue.headers.data, queue.count)
    return False
