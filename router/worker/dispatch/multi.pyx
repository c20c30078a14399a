"""MULTI, EXEC and WATCH: queues commands, and decides where a block runs."""

from protocol.commands import F, Place

from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.cross cimport CROSS_FAN_OUT, CROSS_LOCAL
from protocol.envelope cimport (
    RUN_ATOMIC, RUN_INTERNAL, RUN_REPLY_OFF, RUN_WAIT, CommandHeader,
)
from shards.series_tables.link_windows cimport has_windows
from shards.series_tables.links cimport needs_links
from protocol.native cimport likely, unlikely
from protocol.native_knobs cimport exceeds
from protocol.reply cimport reply_bulk, reply_bulk_integer, reply_header
from protocol.resp cimport Span
from protocol.slots cimport key_slot
from protocol.table cimport CommandSpec
from router.worker.dispatch.batches cimport await_replies, some_are_busy
from router.worker.dispatch.bulk cimport BULK_BYTES
from router.worker.dispatch.bundler cimport may_follow
from router.worker.dispatch.flushing cimport limit_round
from router.worker.dispatch.rerouting cimport in_backoff
from router.worker.dispatch.routing cimport (
    ANY_SHARD, KEYLESS, must_wait, refuse_if_unavailable, route, route_keyless, script_home,
    waits_to_publish,
)
from router.worker.dispatch.shard_set cimport ShardSet, shard_add, shard_after
from router.worker.dispatch.short_ttls cimport needs_own_time
from router.worker.dispatch.state cimport WorkerState
from sessions.buffers.queue cimport MANY_SHARDS, NO_SHARD, CommandQueue, split_command
from sessions.buffers.ring cimport Pending, ring_at, ring_count, ring_has, ring_is_empty, ring_last
from sessions.core.session cimport (
    ATTENTION_ASKING, ATTENTION_CACHING, HOLD, STATE_BLOCKED, TAKEN, WAIT, Session,
)

cdef enum:
    WATCH_LOST = -3  # in place of a shard: a watched key has moved
    SCRATCH_KEEP_BYTES = 4096
    RUNS_BEFORE_WATCH_MAX = 128     # each WATCH scans the runs in flight

cdef enum:                      # among a queue's command flags: why it is `mixed`
    HAS_SPREAD = 1 << 29        # a command that the coordinator can spread over its shards
    NEEDS_HOST = 1 << 30        # any other

assert max(F) < HAS_SPREAD

cdef uint32_t FLAG_PROTECTED = F.PROTECTED
cdef uint32_t FLAG_LINKED = F.LINKED
cdef uint8_t PLACE_SHARD = Place.SHARD.value
cdef uint8_t PLACE_FANOUT = Place.FANOUT.value
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS  # EVAL, FCALL and their relatives
cdef uint32_t FLAGS_MAY_PUBLISH = F.PUBSUB | F.NO_MANDATORY_KEYS

ALSO = -1
"""In place of a database in a watched key: its slot is migrating, and the target watches it too."""
LOST_WATCH = {(-2, b""): -1}
"""Among a session's watched keys: a shard has lost one of them, so EXEC must fail."""

# Used only while one internal command is built and sent.
cdef Buffer scratch
cdef CommandQueue command = CommandQueue()


cdef int queue_command(WorkerState worker, Session session, const CommandSpec *spec,
                       const char *raw, size_t length) except -1:
    cdef CommandQueue queue = session.waiting
    cdef CommandHeader header = CommandHeader(length, 0, 0, spec.id, 0)
    cdef size_t argument_bytes = 0      # as Redis counts them
    cdef Span span
    cdef int32_t shard
    if spec.place == PLACE_SHARD or (
        spec.place == PLACE_FANOUT and worker.single and not spec.flags & FLAG_PROTECTED
    ):
        shard = route(worker, session, spec, raw, length, &header)
        if shard < 0 and shard != KEYLESS:
            queue.mixed = True
            if worker.coordinator.spreader.can_spread(spec, worker.scan.argc):
                queue.flags |= HAS_SPREAD
            else:
                queue.flags |= NEEDS_HOST
        elif header.key_offset:
            if refuse_if_unavailable(worker, session, spec.id, shard, False):
                return HOLD
            queue.note_shard(shard)
        elif shard == KEYLESS and spec.flags & FLAG_SCRIPT:
            shard = script_home(worker, raw)
            if shard >= 0:
                queue.note_shard(shard)
    elif spec.strategy in (CROSS_FAN_OUT, CROSS_LOCAL) and worker.gate is None:
        queue.note_shard(MANY_SHARDS)   # the coordinator plans it
    else:
        queue.mixed = True
        queue.flags |= NEEDS_HOST
    for span in worker.scan.spans[:worker.scan.argc]:
        argument_bytes += sizeof(void *) + span.length
    queue.add(&header, raw, spec.flags, argument_bytes)
    return TAKEN


cdef int route_exec(WorkerState worker, Session session, const char *raw) except -1:
    """Send a block as one run if its queued and watched keys share a shard."""
    cdef CommandQueue queue = session.waiting
    cdef int32_t shard = queue.shard
    cdef int submitted
    cdef bint may_return = queue.flags & FLAG_SCRIPT and not worker.single
    if unlikely(is_watch_in_flight(worker, session)):
        await_replies(session)      # a shard locks the keys that it knows to be watched
        return WAIT
    if unlikely(may_return) and not may_try_on_shard(worker, session, queue):
        queue.mixed = True
    if unlikely(queue.flags & FLAG_LINKED) and not worker.single and worker.gate is None:
        queue.mixed |= uses_links(worker, queue)
    if queue.rechecks or worker.open_slots is not None:
        return HOLD
    if queue.mixed:
        if (queue.flags & (HAS_SPREAD | NEEDS_HOST | FLAG_SCRIPT | FLAG_LINKED) != HAS_SPREAD
                or session.watched):
            return HOLD
        shard = MANY_SHARDS
    if unlikely(worker.feed.on) and session.watched:
        return HOLD     # MONITOR shows the block only if it runs, which only the shard knows
    limit_round(worker, session)
    if session.watched:
        shard = exec_shard(worker, session)
    if shard == WATCH_LOST or (shard == MANY_SHARDS and queue.count == 0):
        return HOLD
    if queue.flags & FLAGS_MAY_PUBLISH and waits_to_publish(worker, session, shard, queue.flags):
        return WAIT
    if shard == MANY_SHARDS:
        if unlikely(is_local(worker, queue)) and not session.watched:
            return run_locally(worker, session, queue)
        submitted = worker.coordinator.begin_exec(session, queue, <uint16_t>worker.exec_id)
        if submitted == TAKEN:
            session.end_multi()
        elif submitted == HOLD:
            queue.mixed |= has_keyless(queue)   # a batch cannot split these by shard
        return submitted
    if shard >= 0 and may_follow(worker.coordinator.bundler, session) and not session.watched:
        submitted = worker.coordinator.follow(session, NULL, NULL)
        if submitted == TAKEN:
            session.end_multi()
        if submitted != HOLD:
            return submitted
    if shard == NO_SHARD:
        if queue.count == 0:
            session.end_multi()
            session.reply_here(b"*0\r\n", 4)
            return TAKEN
        shard = ANY_SHARD if worker.single else route_keyless(worker, session, NULL, NULL)
    if shard < 0 or must_wait(worker, session, shard):
        return HOLD
    if refuse_if_unavailable(worker, session, worker.exec_id, shard, True):
        return TAKEN
    cdef uint16_t flags = session.run_flags | RUN_ATOMIC
    if may_return or is_deferrable(worker, session, queue):
        flags |= RUN_WAIT           # see envelope.may_defer
        session.sent_bulk |= not may_return     # which stops the client anyway
    worker._append_queue(session, shard, queue, flags, 1)
    if unlikely(may_return):
        keep_block(worker, session)
    if session.watched:
        session.end_watches()           # the shard forgets them, too
    session.end_multi()
    return TAKEN


cdef bint uses_links(WorkerState worker, CommandQueue queue) noexcept:
    """A key may have been linked since its command was queued."""
    cdef const char *raw = queue.raw.data
    cdef const CommandSpec *spec
    cdef uint32_t i
    for i in range(queue.count):
        spec = &worker.table.specs[queue.header(i).id]
        if spec.flags & FLAG_LINKED and needs_links(spec, raw):
            return True
        raw += queue.header(i).length
    return False


cdef inline bint is_deferrable(WorkerState worker, Session session, CommandQueue queue) noexcept:
    """Whether a block may need a later time, and is probably all that its client has sent."""
    return (
        session.unparsed == 0 and ring_is_empty(&session.ring) and not worker.single
        and not (queue.flags & FLAG_LINKED and has_windows())   # its position must not change
        and needs_own_time(<const CommandHeader *>queue.headers.data, queue.count, queue.raw.data,
                           worker.coordinator.ttl_syntaxes)
    )


cdef bint may_try_on_shard(WorkerState worker, Session session, CommandQueue queue) except -1:
    """Whether a block with scripts goes to its shard, which returns it if it needs other keys.

    The attempt must leave no trace: see shards/execution/batch/script_blocks.
    """
    return not (
        queue.mixed or queue.shard == MANY_SHARDS or queue.rechecks or worker.open_slots is not None
        or session.watched or session.debugs or worker.feed.on
        or exceeds(queue.raw.used, BULK_BYTES)
        or session.run_flags & RUN_REPLY_OFF
        or session.attention & (ATTENTION_CACHING | ATTENTION_ASKING)
        or (session.permissions.limited and script_count(worker, queue) > 1)    # ACL LOG
        or (worker.script_backoff and in_backoff(worker, session))
    )


cdef uint32_t script_count(WorkerState worker, CommandQueue queue) noexcept:
    cdef uint32_t i, count = 0
    for i in range(queue.count):
        count += worker.table.specs[queue.header(i).id].flags & FLAG_SCRIPT != 0
    return count


cdef int keep_block(WorkerState worker, Session session) except -1:
    """Keep the block that was just sent for `reroute`, and stop the client until it is answered."""
    worker.scripts[session.slot] = worker.exec_id, session.waiting
    session.waiting = CommandQueue.__new__(CommandQueue)
    session.state |= STATE_BLOCKED
    ring_last(&session.ring).writes = True
    return 0


cdef bint is_local(WorkerState worker, CommandQueue queue) noexcept:
    """Whether no command of a block needs a shard."""
    cdef uint32_t i
    for i in range(queue.count):
        if worker.table.specs[queue.header(i).id].strategy != CROSS_LOCAL:
            return False
    return True


cdef bint has_keyless(CommandQueue queue) noexcept:
    cdef uint32_t i
    for i in range(queue.count):
        if queue.header(i).key_offset == 0:
            return True
    return False


cdef int run_locally(WorkerState worker, Session session, CommandQueue queue) except -1:
    if worker.feed.on:
        return HOLD     # MONITOR shows each command with its database
    cdef list commands = queue.commands()
    session.end_multi()
    cdef bytes reply = b"*%d\r\n%b" % (
        len(commands), b"".join([session.run_inside(id, args) for id, args in commands]))
    session.reply_here(reply, len(reply))
    return TAKEN


cdef int32_t exec_shard(WorkerState worker, Session session) except? -3:
    """The shard of all queued and watched keys, MANY_SHARDS or WATCH_LOST."""
    cdef int32_t home, shard = session.waiting.shard
    cdef bytes key
    cdef tuple name
    for name, home in session.watched.items():
        key = name[1]
        if home != worker.owner[key_slot(key, len(key))]:
            return WATCH_LOST
        shard = home if shard == NO_SHARD or shard == home else MANY_SHARDS
    return shard


cdef int route_watch(WorkerState worker, Session session, const CommandSpec *spec,
                     const char *raw) except -1:
    """Watch each key in its shard. The session stops for that unless `may_pipeline_watch`."""
    cdef const Span *spans = worker.scan.spans
    cdef uint32_t at, argc = worker.scan.argc
    cdef int32_t shard, last = -1
    cdef ShardSet shards
    cdef uint16_t *slots
    memset(&shards, 0, sizeof(shards))
    scratch.used = 0
    slots = <uint16_t *>buffer_reserve(&scratch, argc * sizeof(uint16_t))
    for at in range(1, argc):
        slots[at] = key_slot(raw + spans[at].offset, spans[at].length)
        shard_add(&shards, worker.owner[slots[at]])
        if unlikely(importer_of(worker, slots[at]) >= 0):
            shard_add(&shards, importer_of(worker, slots[at]))
    shard = shard_after(&shards, -1, worker.shard_count)
    cdef bint stops = shard_after(&shards, shard, worker.shard_count) >= 0 or (
        not may_pipeline_watch(worker, session, shard))
    if stops and not ring_is_empty(&session.ring):
        return HOLD
    limit_round(worker, session)
    while shard >= 0:
        absence = worker.own_absence(shard)
        if unlikely(absence is not None):
            # A pipelining client may not check the reply, and Redis would have set the watch.
            session.note_watched(LOST_WATCH)
            session.watched_changed = True
            session._fail(spec.id, absence)
            return TAKEN
        last = shard
        shard = shard_after(&shards, shard, worker.shard_count)
    shard = shard_after(&shards, -1, worker.shard_count)
    while shard >= 0:
        if worker.unwatches and (session.id, shard) in worker.unwatches:
            worker.unwatches.remove((session.id, shard))
            begin_command(worker, b"SHARDIS.UNWATCH", session.id, 0)
            send_command(worker, session, shard, True)
        begin_watch(worker, session, shard, raw, slots)
        send_command(worker, session, shard, shard != last)
        shard = shard_after(&shards, shard, worker.shard_count)
    note_watches(worker, session, raw, slots)
    if unlikely(scratch.size > SCRATCH_KEEP_BYTES):
        buffer_free(&scratch)
    session._count_here(spec.id, 0, split_command(raw) if worker.slow_us <= 0 else None)
    worker.last_watches[session.slot] = <uint32_t>(session.ring.tail - 1)
    if stops:
        await_replies(session)
    return TAKEN


cdef bint may_pipeline_watch(WorkerState worker, Session session, int32_t shard) noexcept:
    """Whether a WATCH of one shard's keys may be sent like any other command. O(runs in flight)

    It must not overtake a cross-shard request, which reaches the shard outside its client's order:
    an earlier write would count as a change, and an earlier EXEC would end the new watch.
    """
    return not (ring_count(&session.ring) > RUNS_BEFORE_WATCH_MAX or worker.open_slots is not None
                or some_are_busy(worker) or must_wait(worker, session, shard)
                or awaits_coordinator(session))


cdef bint awaits_coordinator(Session session) noexcept:
    cdef const Pending *pending
    cdef uint32_t i
    for i in range(ring_count(&session.ring)):
        pending = ring_at(&session.ring, session.ring.head + i)
        if pending.shard < -1 and not pending.done:
            return True
    return False


cdef inline bint is_watch_in_flight(WorkerState worker, Session session) except -1:
    if likely(not session.watched) or ring_is_empty(&session.ring):
        return False
    sequence = worker.last_watches.get(session.slot)
    return sequence is not None and ring_has(&session.ring, sequence)


cdef int route_unwatch(WorkerState worker, Session session) except -1:
    """End a client's watches in their shards, but never ahead of its WATCH."""
    cdef bint follows = is_watch_in_flight(worker, session)
    cdef int32_t shard
    if follows:
        worker.finish(session)
    for shard in set(session.watched.values()):
        if not follows:
            worker.host.unwatch(session, shard)
        elif shard >= 0 and worker.shards[shard].up:
            begin_command(worker, b"SHARDIS.UNWATCH", session.id, 0)
            send_command(worker, session, shard, True)
    return 0


cdef inline int32_t importer_of(WorkerState worker, uint16_t slot) except -2:
    """The shard that imports a slot key by key, and so watches its keys too; or -1."""
    return -1 if likely(worker.open_slots is None) else worker.open_slots.get(slot, -1)


cdef inline bint watches_slot(WorkerState worker, int32_t shard, uint16_t slot) except -1:
    return worker.owner[slot] == shard or importer_of(worker, slot) == shard


cdef int note_watches(WorkerState worker, Session session, const char *raw,
                      const uint16_t *slots) except -1:
    cdef const Span *spans = worker.scan.spans
    cdef uint32_t at
    if session.watched is None:
        session.watched = {}
    for at in range(1, worker.scan.argc):
        key = raw[spans[at].offset:spans[at].offset + spans[at].length]
        note_watch(session, (session.database, key), worker.owner[slots[at]])
        if unlikely(importer_of(worker, slots[at]) >= 0):
            note_watch(session, (ALSO, key), importer_of(worker, slots[at]))
    worker.trackers.watching[session.id] = session
    return 0


cdef inline int note_watch(Session session, tuple name, int32_t shard) except -1:
    if unlikely(<int32_t>session.watched.setdefault(name, shard) != shard):
        session.watched[name] = shard
        session.watched.update(LOST_WATCH)      # the key has moved since it was first watched
    return 0


cdef int begin_command(WorkerState worker, bytes name, uint64_t client_id, uint32_t keys) except -1:
    """Start an internal command in `command`. Its keys follow."""
    command.clear()
    reply_header(&command.raw, c"*", 2 + keys)
    reply_bulk(&command.raw, name, len(name))
    reply_bulk_integer(&command.raw, <int64_t>client_id)
    cdef CommandHeader header = CommandHeader(0, 0, 0, worker.table.find(name, len(name)), 0)
    buffer_append(&command.headers, &header, sizeof(header))
    command.count = 1
    return 0


cdef int begin_watch(WorkerState worker, Session session, int32_t shard, const char *raw,
                     const uint16_t *slots) except -1:
    """Put a shard's part of the scanned WATCH into `command`. O(keys)"""
    cdef const Span *spans = worker.scan.spans
    cdef uint32_t at, keys = 0
    for at in range(1, worker.scan.argc):
        keys += watches_slot(worker, shard, slots[at])
    cdef bytes name = b"SHARDIS.WATCHNOW" if some_are_busy(worker) else b"SHARDIS.WATCH"
    begin_command(worker, name, session.id, keys)
    for at in range(1, worker.scan.argc):
        if watches_slot(worker, shard, slots[at]):
            reply_bulk(&command.raw, raw + spans[at].offset, spans[at].length)
    return 0


cdef int send_command(WorkerState worker, Session session, int32_t shard, bint muted) except -1:
    cdef uint16_t flags = session.run_flags | RUN_INTERNAL | (RUN_REPLY_OFF if muted else 0)
    (<CommandHeader *>command.headers.data).length = command.raw.used
    worker._append_queue(session, shard, command, flags, 1)
    ring_last(&session.ring).muted |= muted
    command.clear()
    return 0
