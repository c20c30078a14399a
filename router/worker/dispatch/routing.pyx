"""Chooses the shard of a command."""

from protocol.commands import F, Place
from protocol.errors import LOADING

from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memchr

from protocol.cross cimport CROSS_FAN_OUT
from protocol.envelope cimport CommandHeader
from shards.series_tables.link_windows cimport has_windows
from shards.series_tables.links cimport is_append, needs_links
from protocol.native cimport likely, unlikely
from protocol.native_knobs cimport exceeds
from protocol.resp cimport Span
from protocol.slots cimport SLOTS, key_slot
from protocol.table cimport EXTRACT_MIGRATE, KEYS_DECLARED, KEYS_RANGE, CommandSpec, has_one_key
from router.worker.dispatch.batches cimport Batches, await_replies, some_are_busy
from router.worker.dispatch.bulk cimport BULK_BYTES
from router.worker.dispatch.dataset cimport is_large
from router.worker.dispatch.state cimport WorkerState
from router.worker.dispatch.stream_order cimport shard_place, would_overtake
from sessions.buffers.queue cimport split_command
from sessions.buffers.ring cimport Pending, ring_at, ring_count, ring_is_empty, ring_last
from sessions.core.session cimport (
    ANY_PUBLISHER, ATTENTION_MULTI, ATTENTION_SCRIPT, ATTENTION_SUBSCRIBED, NO_PUBLISHER, Session,
)
from sessions.push.observers cimport OBSERVES_EVENTS, OBSERVES_KEYS, is_observed

cdef enum:
    KEY_INDEXES_MAX = 1024  # the host routes commands with more keys
    EARLY_PUBLISH_RUNS_MAX = 128  # each message scans the runs in flight
    NOTHING_IN_FLIGHT = -100
    HOME_BYTES_MAX = 512  # a longer argument is not taken for part of a key
    CLIENT_STRIDE = 10125  # slots between consecutive client IDs: the golden ratio

cdef uint32_t FLAG_READONLY = F.READONLY
cdef uint32_t FLAG_FAST = F.FAST
cdef uint32_t FLAG_LINKED = F.LINKED
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint32_t FLAGS_MESSAGE = F.PUBSUB | F.MAY_REPLICATE
cdef uint8_t PLACE_FANOUT = Place.FANOUT.value
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS  # EVAL, FCALL and their relatives
cdef frozenset LONG_COMMANDS = frozenset({"KEYS", "FLUSHALL", "FLUSHDB"})


cdef inline int32_t shard_of_argument(Batches batches, const char *raw, uint32_t index) noexcept:
    """The shard that owns a key of the scanned command."""
    cdef const Span *span = &batches.scan.spans[index]
    return batches.owner[key_slot(raw + span.offset, span.length)]


cdef inline bint is_message(const CommandSpec *spec) noexcept:
    """Command.publishes. Any shard can deliver a message, also to a shard channel."""
    return spec.flags & FLAGS_MESSAGE == FLAGS_MESSAGE


cdef inline bint may_await_index(WorkerState worker, const CommandSpec *spec) except -1:
    """Whether the coordinator must see a fan-out even for a single shard, to hold it back."""
    return spec.flags & FLAG_READONLY and worker.page is not None and worker.page.index_builds()


cdef bint takes_long(WorkerState worker, Session session, const CommandSpec *spec,
                     const char *raw) except -1:
    """Whether a fan-out should take the cross-shard path, on which only its client waits for it."""
    if session.attention & ATTENTION_MULTI:
        return False
    command = worker.table.table.by_id[spec.id]
    name = command.name
    if name not in LONG_COMMANDS:
        long = command.cross.long if spec.strategy == CROSS_FAN_OUT else None
        return long is not None and long.when(split_command(raw))
    cdef const Span *mode = &worker.scan.spans[worker.scan.argc - 1]
    if name != "KEYS" and mode.length == 5 and raw[mode.offset:mode.offset + 5].upper() == b"ASYNC":
        return False
    return is_large(worker.page, -1 if name == "FLUSHALL" else <int>session.database)


cdef inline bint may_miss_window(Session session, const CommandSpec *spec, size_t length) noexcept:
    """Whether an append may execute after its position, when its key's window has moved."""
    return has_windows() and is_append(spec) and (
        exceeds(length, BULK_BYTES) or (not ring_is_empty(&session.ring) and (
            session.sent_bulk or session.attention & ATTENTION_SCRIPT)))


cdef int32_t route(WorkerState worker, Session session, const CommandSpec *spec, const char *raw,
                   size_t length, CommandHeader *header) noexcept:
    """Fill in a command's header and return its shard, or SEVERAL_SHARDS if its keys differ."""
    cdef uint32_t argc = worker.scan.argc
    cdef uint32_t first = 0, index
    cdef int32_t last, shard, found = 0
    cdef uint32_t indexes[KEY_INDEXES_MAX]
    header[0] = CommandHeader(length, 0, 0, spec.id, 0)
    if likely(spec.key_mode == KEYS_RANGE):
        first = spec.key_first
        if first >= argc:
            return ANY_SHARD if session.pinned < 0 else session.pinned
    elif spec.key_mode == KEYS_DECLARED:
        found = worker.table.key_indexes(
            spec.id, raw, worker.scan.spans, argc, indexes, KEY_INDEXES_MAX)
        if found <= 0:
            if session.pinned >= 0:
                return session.pinned
            return KEYLESS if spec.flags & FLAG_SCRIPT and worker.shard_count > 1 else ANY_SHARD
        if (found > KEY_INDEXES_MAX and worker.gate is None) or (
                unlikely(spec.extractor == EXTRACT_MIGRATE) and session.pinned < 0):
            return SEVERAL_SHARDS       # the host connects to the other server
        first = indexes[0]
    elif session.pinned >= 0:
        return session.pinned
    elif spec.place == PLACE_FANOUT and (worker.shard_count > 1 or not spec.flags & FLAG_FAST and (
            may_await_index(worker, spec) or takes_long(worker, session, spec, raw))):
        return SEVERAL_SHARDS
    elif is_message(spec) and worker.shard_count > 1:
        return KEYLESS
    else:
        return ANY_SHARD
    header.key_offset = worker.scan.spans[first].offset
    header.key_length = worker.scan.spans[first].length
    header.slot = key_slot(raw + header.key_offset, header.key_length)
    if unlikely(session.pinned >= 0):
        return session.pinned
    shard = worker.owner[header.slot]
    cdef bint one_key = has_one_key(spec)
    if worker.open_slots is not None and (not one_key or header.slot in worker.open_slots):
        return SEVERAL_SHARDS       # the host finds out where its keys are
    if (unlikely(spec.flags & FLAG_LINKED) and worker.shard_count > 1 and worker.gate is None
            and (needs_links(spec, raw) or may_miss_window(session, spec, length))):
        return SEVERAL_SHARDS
    if likely(one_key) or worker.shard_count == 1 or worker.gate is not None:
        return shard                # a gate admits one slot only
    if spec.key_mode == KEYS_DECLARED:
        for index in range(2, argc if spec.incomplete else 0):
            if memchr(raw + worker.scan.spans[index].offset, c"*", worker.scan.spans[index].length):
                return SEVERAL_SHARDS   # a SORT pattern
        for index in indexes[1:found]:
            if shard_of_argument(worker, raw, index) != shard:
                return SEVERAL_SHARDS
        return shard
    last = spec.key_last if spec.key_last >= 0 else <int32_t>argc + spec.key_last
    index = first + spec.key_step
    while <int32_t>index <= last and index < argc:
        if shard_of_argument(worker, raw, index) != shard:
            return SEVERAL_SHARDS
        index += spec.key_step
    return shard


cdef int32_t count_wait(WorkerState worker) noexcept:
    """Tell `shards auto` that a pipeline has to wait for another shard. Return -1."""
    worker.host.pipeline_waits += 1
    return -1


cdef int32_t route_keyless(WorkerState worker, Session session, const CommandSpec *spec,
                           const char *raw) noexcept:
    """The shard of a message, or of a script or EXEC (`spec` NULL) without keys. O(runs in flight)

    It must follow the client's earlier commands, whose effects a subscriber may read at once. So it
    goes to their shard. If they are on several, it waits (-1) unless it `may_publish_early`.
    A script with a `script_home` goes there instead, as if it had declared its keys.
    """
    cdef bint publishes = spec != NULL and is_message(spec)
    cdef int32_t home = -1 if spec == NULL or publishes else script_home(worker, raw)
    if home >= 0:
        session.gathers_scripts = False     # a batch would have to discover its keys
        return home
    cdef int32_t shard = shard_in_flight(worker, session)
    if shard == NOTHING_IN_FLIGHT:
        shard = idle_shard(worker, session, raw if publishes else NULL)
    else:
        if shard == SEVERAL_SHARDS and publishes and may_publish_early(worker, session):
            shard = worker.run_shard if session.publisher == NO_PUBLISHER else session.publisher
            if shard < 0:
                shard = ring_last(&session.ring).shard
        if shard < 0 or not worker.shards[shard].has_slots:
            return count_wait(worker)
    if publishes:
        session.publisher = shard
    return shard


cdef bint waits_to_publish(WorkerState worker, Session session, int32_t shard,
                           uint32_t flags) except -1:
    """Stop the client if an EXEC or script with these flags could publish out of order on `shard`.

    Shards run in parallel, so only one may have a client's messages in flight: its `publisher`.
    A script need not become the publisher, as nothing follows it to another shard (rerouting).
    """
    cdef bint publishes = flags & FLAG_PUBSUB != 0
    if worker.shard_count == 1 or session.pinned >= 0:
        return False
    if shard < 0:   # the coordinator or `route_keyless` picks one, after the earlier commands
        session.publisher = ANY_PUBLISHER
        return False
    cdef bint is_ordered = session.publisher in (NO_PUBLISHER, shard)
    if is_ordered and not publishes:
        return False
    cdef int32_t busy = SEVERAL_SHARDS
    if ring_count(&session.ring) <= EARLY_PUBLISH_RUNS_MAX:
        busy = shard_in_flight(worker, session)
    if busy == NOTHING_IN_FLIGHT and not publishes:
        session.publisher = NO_PUBLISHER
    elif busy in (NOTHING_IN_FLIGHT, shard) or (is_ordered and may_publish_early(worker, session)):
        session.publisher = shard
    else:
        worker.finish(session)
        await_replies(session)
        count_wait(worker)
        return True
    return False


cdef int32_t script_home(WorkerState worker, const char *raw) noexcept:
    """The probable shard of the scanned script's keys (router/worker/scripts/homes.py), or -1."""
    cdef dict homes = worker.host.script_homes
    cdef const Span *span = &worker.scan.spans[1]
    cdef bytes key = b""
    if not homes or worker.gate is not None or some_are_busy(worker):
        return -1
    template = homes.get(hash(raw[span.offset:span.offset + span.length]))
    if template is None:
        return -1
    for part in <tuple>template:
        if isinstance(part, bytes):
            key += <bytes>part
            continue
        if part >= worker.scan.argc or worker.scan.spans[<uint32_t>part].length > HOME_BYTES_MAX:
            return -1
        span = &worker.scan.spans[<uint32_t>part]
        key += raw[span.offset:span.offset + span.length]
    cdef int32_t shard = worker.owner[key_slot(key, len(key))]
    return shard if worker.shards[shard].up and not worker.shards[shard].stuck else -1


cdef int32_t shard_in_flight(WorkerState worker, Session session) noexcept:
    """The shard of the client's unanswered commands, SEVERAL_SHARDS or NOTHING_IN_FLIGHT."""
    cdef int32_t found = worker.run_shard if worker.run_shard >= 0 else <int32_t>NOTHING_IN_FLIGHT
    cdef const Pending *pending
    cdef uint32_t i
    for i in range(ring_count(&session.ring)):
        pending = ring_at(&session.ring, session.ring.head + i)
        if not pending.done:
            if pending.shard < 0 or (found >= 0 and pending.shard != found):
                return SEVERAL_SHARDS
            found = pending.shard
    return found


cdef bint may_publish_early(WorkerState worker, Session session) noexcept:
    """Whether a message may go out while other shards still execute the client's earlier commands.

    Whatever a subscriber sends in response has a later position, and so sees their effects. That
    order does not cover other messages, invalidations, shard ports, replicas or the disk.
    """
    cdef const Pending *pending
    cdef uint32_t i
    if (session.publisher == ANY_PUBLISHER or ring_count(&session.ring) > EARLY_PUBLISH_RUNS_MAX
            or session.attention & ATTENTION_SUBSCRIBED or session.sent_bulk or worker.strict_order
            or worker.cluster is not None or worker.coordinator.replicated
            or (worker.run_shard >= 0 and worker.shards[worker.run_shard].syncs)):
        return False
    for i in range(ring_count(&session.ring)):
        pending = ring_at(&session.ring, session.ring.head + i)
        if not pending.done and (pending.shard < 0 or worker.shards[pending.shard].syncs):
            return False
    return not is_observed(worker, OBSERVES_EVENTS | OBSERVES_KEYS)


cdef int32_t idle_shard(WorkerState worker, Session session, const char *publish) noexcept:
    """Spread messages by channel, which batches a hot channel's deliveries, and the rest by client.

    `publish` is the scanned command if that is a message, or else NULL.
    """
    cdef int32_t step, shard, found
    for shard in range(worker.shard_count if some_are_busy(worker) else 0):
        if worker.busy(shard) is not None:
            return shard            # it gets BUSY, whichever shard the slow script is on
    # The cluster bus relays each shard's messages separately, so there a client keeps to one shard.
    if publish != NULL and worker.gate is None:
        found = shard_of_argument(worker, publish, 1)
    else:
        found = worker.owner[<uint64_t>session.id * CLIENT_STRIDE % SLOTS]
    for step in range(worker.shard_count):
        shard = (found + step) % worker.shard_count
        if (worker.shards[shard].has_slots and worker.shards[shard].up
                and not worker.shards[shard].stuck):
            return shard
    return found


cdef bint refuse_if_unavailable(WorkerState worker, Session session, uint16_t id, int32_t shard,
                                bint if_busy) except -1:
    """Refuse a command if its shard is down or, with `if_busy`, runs a script for too long."""
    cdef bytes error = worker.busy(shard) if if_busy else None
    if unlikely(not worker.shards[shard].up):
        worker.unreachable += 1
        error = LOADING
    if unlikely(error is not None):
        session._refuse(id, error)
    return error is not None


cdef bint must_wait(WorkerState worker, Session session, int32_t shard) noexcept:
    """Whether the session needs its replies from another shard before it sends to this one.

    A bulk command has no place in the order until its bytes have arrived.
    """
    if unlikely(would_overtake(session, shard_place(shard))):
        return True
    if ring_is_empty(&session.ring):
        session.sent_bulk = False
        return False
    if likely(not (worker.strict_order or session.sent_bulk)):
        return False
    cdef uint32_t sequence = session.ring.tail
    cdef const Pending *last
    while sequence != session.ring.head:
        sequence -= 1
        last = ring_at(&session.ring, sequence)
        # Skip local replies, such as QUEUED or the confirmation of a subscription.
        if last.shard >= 0 or (last.shard < -1 and not last.done):
            return last.shard != shard
    return False
