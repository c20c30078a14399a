"""Reads the shards' messages, and passes replies to sessions and transactions."""

import logging

from router.worker.dispatch.reply_merging import EnvelopeError
from sessions.stats.disconnections import close_for_output

from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uintptr_t
from libc.string cimport memcpy

from actors.ipc.mailbox cimport Link, Message, message_move_zmq, message_release, zmq_message_close
from protocol.claim_part cimport CLAIMS
from protocol.envelope cimport (
    FORWARDS, INVALIDATIONS, MESSAGE_CLAIM, MESSAGE_FORWARD, MESSAGE_READ, MESSAGE_REPLIES,
    PART_BLOCKED, PART_BULK, PART_DONE, PART_ELSEWHERE, PART_SLOW, PART_UNBLOCKED, ClaimHeader,
    ForwardHeader, PartHeader, ReadHeader, ReplyHeader,
)
from protocol.backpressure cimport PART_SUSPENDED
from protocol.native cimport likely, unlikely
from protocol.native_knobs cimport Knob, exceeds, knob
from protocol.oversize cimport PART_OVERSIZE
from protocol.part_times cimport SlowCommand, executed_ns, slow_commands, slow_count
from protocol.reply_pieces cimport unread_bytes
from router.worker.dispatch.batches cimport ShardState, mark_due, shard_window
from router.worker.dispatch.bundler cimport bundler_ms
from router.worker.dispatch.busy_reads cimport drop_late_reply
from router.worker.dispatch.cancellation cimport resolve_unblocks
from router.worker.dispatch.flushing cimport note_synced, send_batches, send_control
from router.worker.dispatch.move_guard cimport unlink_command
from router.worker.dispatch.rerouting cimport take_returned, take_returned_pipeline
from router.worker.dispatch.shard_set cimport shard_add, shard_after, shard_remove
from router.worker.dispatch.state cimport WorkerState, executed_of, duplicate
from router.worker.dispatch.weighing cimport WEIGHED_BYTES_MIN, weigh_reply
from sessions.buffers.output cimport (
    Block, Output, block_free, block_new, output_append, output_append_block, release_buffer,
)
from sessions.buffers.ring cimport Pending, ring_at, ring_has
from sessions.core.rules cimport note_traffic
from sessions.core.session cimport (
    ATTENTION_SCRIPT, STATE_BLOCKED, STATE_CLOSED, STATE_SHARD_FULL, Session,
)
from sessions.net.direct cimport DIRECT_BYTES_MIN, send_directly
from sessions.push.ordering cimport MessageOrder, is_in_flight
from sessions.push.subscriptions cimport Subscriptions
from sessions.push.tracking cimport Trackers

cdef enum:
    BULK_BYTES_GUESS = 512 << 10    # for a large reply, until it has arrived

# From one link. Then the replies are written out, while they are still in the CPU's cache.
cdef Knob RECEIVED_BYTES_MAX = knob("received-bytes", 512 << 10, lowest=256)

logger = logging.getLogger("shardis")


cdef void release_zmq_block(void *block) noexcept nogil:
    zmq_message_close((<Block *>block).context)


cdef int receive_replies(WorkerState worker) except -1:
    """Read the links that are due, and send the batches that were waiting for these replies.

    Other links are skipped, because polling an empty link costs system calls (four inside libzmq).

    Replies that a shard holds back until these are acknowledged are left for the next call, so that
    the clients' output is written, and its limits are checked, in between.
    """
    cdef int32_t i
    cdef bint more = True, has_polled = False
    worker.receive_due = False
    while more:
        i = shard_after(&worker.woken, -1, worker.shard_count)
        while i >= 0:
            shard_remove(&worker.woken, i)
            if likely(worker.shards[i].up):
                receive_from(worker, i)
            i = shard_after(&worker.woken, i, worker.shard_count)
        if unlikely(len((<Subscriptions>worker.subscriptions).order.waiting) > 0):
            if not has_polled and wake_publishers(worker):
                has_polled = True   # only once: what is still missing will wake this process
                continue
            (<Subscriptions>worker.subscriptions).deliver()
        resume_throttled(worker)
        worker.coordinator.wake()
        more = send_batches(worker)
    report_read(worker)
    if unlikely(worker.on_received is not None):
        worker.on_received()
    return 0


cdef int receive_from(WorkerState worker, int32_t shard) except -1:
    cdef ShardState *state = &worker.shards[shard]
    try:
        if unlikely(state.bulk_due):
            receive_bulk(worker, shard, worker.bulk_links[shard])
        if state.due:
            receive_main(worker, shard, worker.links[shard])
    except EnvelopeError as error:
        logger.error("Disconnecting from shard %d after a protocol error: %s", shard, error)
        worker.host.link_broken(shard)
    if unlikely(state.bytes_read >= worker.read_bytes_min):
        shard_add(&worker.unreported, shard)
    return 0


cdef int resume_throttled(WorkerState worker) except -1:
    """Resume the sessions whose shard has room again."""
    cdef Session session
    cdef list waiting = worker.full
    if not waiting:
        return 0
    worker.full = []
    for session, shard in waiting:
        if worker.shards[<int32_t>shard].bytes_in_flight > shard_window(worker) // 2:
            worker.full.append((session, shard))
            continue
        session.state &= ~STATE_SHARD_FULL
        session.resume()
    return 0


cdef int receive_main(WorkerState worker, int32_t shard, Link link) except -1:
    cdef Message message
    cdef size_t received = 0
    worker.shards[shard].due = False
    while link.receive(&message):
        worker.shards[shard].stuck = False    # before the supervisor has found out
        worker.coordinator.answered_ms[shard] = worker.now_ms
        worker.coordinator.bundler.alive_ms[shard] = bundler_ms(worker.coordinator.bundler)
        worker.shards[shard].bytes_read += message.size
        received += message.size
        try:
            demux(worker, shard, message.data, message.size)
        finally:
            message_release(&message)
        if unlikely(exceeds(received, RECEIVED_BYTES_MAX)):
            mark_due(worker, shard, False)
            worker.receive_due = True
            break
    return note_traffic(worker, received)


cdef bint wake_publishers(WorkerState worker) noexcept:
    """Mark the links on which published messages are in flight; whether there are any."""
    cdef MessageOrder order = (<Subscriptions>worker.subscriptions).order
    cdef bint found = False
    cdef int32_t i
    for i in range(worker.shard_count):
        if is_in_flight(order, i):
            mark_due(worker, i, False)
            found = True
    return found


cdef int take_push(WorkerState worker, int32_t shard, uint32_t kind, const char *data,
                   size_t n) except -1:
    """Take published messages (FORWARDS), or changes to keys that clients have read."""
    try:
        if kind == FORWARDS:
            (<Subscriptions>worker.subscriptions).take(shard, data, n)
        else:
            (<Trackers>worker.trackers).take(shard, data, n)
    except ValueError as error:
        raise EnvelopeError(str(error)) from None
    return 0


cdef int take_claim(WorkerState worker, int32_t shard, const char *data, size_t n) except -1:
    """Keys are locked for a blocked command, or its reply follows the header."""
    if n < sizeof(ClaimHeader):
        raise EnvelopeError(f"invalid wake-up message ({n} bytes)")
    cdef const ClaimHeader *header = <const ClaimHeader *>data
    if header.epoch != worker.shards[shard].epoch:
        return 0
    if n == sizeof(ClaimHeader):
        worker.host.claimed(shard, header.id)
    else:
        worker.host.blocked.served(shard, header.id, data[sizeof(ClaimHeader):n])
    return 0


cdef int report_read(WorkerState worker) except -1:
    """Acknowledge the bytes read from each shard, once they reach `read_bytes_min`."""
    cdef int32_t i = shard_after(&worker.unreported, -1, worker.shard_count)
    cdef ReadHeader header
    cdef ShardState *state
    while i >= 0:
        shard_remove(&worker.unreported, i)
        state = &worker.shards[i]
        if state.up and state.bytes_read:
            header = ReadHeader(MESSAGE_READ, [0, 0, 0], state.epoch, state.bytes_read)
            state.bytes_read = 0
            send_control(worker, i, &header, sizeof(header))
            worker.receive_due = True
        i = shard_after(&worker.unreported, i, worker.shard_count)
    return 0


cdef int demux(WorkerState worker, int32_t shard, const char *data, size_t n) except -1:
    cdef ShardState *state = &worker.shards[shard]
    cdef const char *end = data + n
    cdef ReplyHeader header
    cdef PartHeader part
    cdef Output *output
    if unlikely(n < sizeof(ForwardHeader)):     # the shortest one
        raise EnvelopeError(f"invalid message ({n} bytes)")
    if unlikely(<uint8_t>data[0] == MESSAGE_CLAIM):
        return take_claim(worker, shard, data, n)
    if unlikely(<uint8_t>data[0] == MESSAGE_FORWARD):
        if (<const ForwardHeader *>data).epoch != state.epoch:
            return 0
        data += sizeof(ForwardHeader)
        return take_push(worker, shard, FORWARDS, data, end - data)
    if unlikely(n < sizeof(ReplyHeader)):
        raise EnvelopeError(f"invalid message ({n} bytes)")
    cdef size_t size
    memcpy(&header, data, sizeof(ReplyHeader))
    if header.epoch != state.epoch or header.kind != MESSAGE_REPLIES:
        return 0
    state.messages_in_flight -= min(state.messages_in_flight, <uint32_t>header.messages)
    if unlikely(state.syncs or header.durable != state.durable):
        note_synced(worker, state, &header)
    data += sizeof(ReplyHeader)
    while data < end:
        if unlikely(<size_t>(end - data) < sizeof(PartHeader)):
            raise EnvelopeError("truncated reply chunk header")
        memcpy(&part, data, sizeof(PartHeader))
        data += sizeof(PartHeader)
        if unlikely(part.bytes > <size_t>(end - data)):
            raise EnvelopeError("reply chunk is longer than its message")
        size = part.bytes
        if unlikely(slow_count(&part)):
            if slow_count(&part) * sizeof(SlowCommand) > size:
                raise EnvelopeError("reply chunk is shorter than its command times")
            part.bytes -= slow_count(&part) * sizeof(SlowCommand)
        if likely(part.client < worker.slots_size and worker.slots[part.client] != NULL):
            take_reply(
                worker, <Session>worker.slots[part.client], shard, &part, data, header.position)
        elif part.client == <uint32_t>INVALIDATIONS or part.client == <uint32_t>FORWARDS:
            take_push(worker, shard, part.client, data, part.bytes)
        elif part.client == <uint32_t>CLAIMS:
            take_claim(worker, shard, data, part.bytes)
        else:
            output = worker.coordinator.take(shard, &part, data)
            if output != NULL and append_block(worker, part.client, output, shard, part.bulk):
                worker.coordinator.take_block(part.client, shard)
        data += size
    return 0


cdef int take_reply(WorkerState worker, Session session, int32_t shard, PartHeader *part,
                    const char *data, int64_t position) except -1:
    cdef ShardState *state = &worker.shards[shard]
    cdef Output *output
    cdef size_t sent = 0
    if unlikely(part.flags & PART_SUSPENDED):
        session.note_suspended(shard, part.sequence)
    if unlikely(not ring_has(&session.ring, part.sequence)):
        if not drop_late_reply(worker, session, part):
            raise EnvelopeError(f"reply to request {part.sequence}, which is not in flight")
        if part.flags & PART_BULK:
            append_block(worker, session.slot, NULL, shard, part.bulk)
        return 0
    cdef Pending *pending = ring_at(&session.ring, part.sequence)
    if unlikely(pending.shard != shard or pending.done or part.commands > pending.commands):
        raise EnvelopeError(f"wrong shard or status in reply to request {part.sequence}")
    if pending.writes:
        session.written_at = max(session.written_at, position)
    if unlikely(part.flags & PART_ELSEWHERE):
        session.unplaced_writes += 1
        if session.attention & ATTENTION_SCRIPT and part.bytes:
            part.flags &= ~<uint8_t>PART_ELSEWHERE
            take_returned_pipeline(worker, session, data, part.bytes)
        else:
            take_returned(worker, session, pending, part, data)
    elif likely(not session.state & STATE_CLOSED):
        output = session.output_for(part.sequence)
        if unlikely(part.bytes >= DIRECT_BYTES_MIN) and output == &session.output and (
                not worker.client_limit):
            sent = send_directly(session, data, part.bytes)
        output_append(output, data + sent, part.bytes - sent)
    if unlikely(session.pinned >= 0):
        executed_of(worker, session.slot)[0] += executed_ns(part)
        if unlikely(slow_count(part)):
            worker.slow_commands[session.slot] = slow_commands(part, data)
    elif worker.pacer is not None:
        worker.pacer.spend(
            session.slot, 0 if worker.single else executed_ns(part),
            part.bytes + (<size_t>BULK_BYTES_GUESS if part.flags & PART_BULK else 0))
    if unlikely(part.flags):
        if part.flags & PART_SLOW and session.pinned < 0:
            worker.host.note_slow_client(session)
        if part.flags & PART_OVERSIZE and session.pinned < 0 and not session.state & STATE_CLOSED:
            close_for_output(session)
        if part.flags & PART_UNBLOCKED:
            resolve_unblocks(worker, session, True)
        if part.flags & PART_BULK:
            output = NULL if session.state & STATE_CLOSED else session.output_for(part.sequence)
            append_block(worker, session.slot, output, shard, part.bulk)
            pending.writes = True   # a reply that has begun can't become an error any more
    if unlikely(worker.client_limit):
        weigh_reply(session, <size_t>WEIGHED_BYTES_MIN if part.flags & PART_BULK else part.bytes)
    pending.commands -= part.commands
    if likely(part.status == PART_DONE):
        state.bytes_in_flight -= pending.bytes
        if unlikely(session.state & STATE_BLOCKED) and part.sequence == session.ring.tail - 1:
            unlink_command(worker, session)
            if not part.flags & PART_ELSEWHERE:
                worker.scripts.pop(session.slot, None)        # it has run, and may be large
        if unlikely(session.blocked) and worker.unblocking:
            resolve_unblocks(worker, session, False)
        session.complete_pending(part.sequence)
    elif part.status == PART_BLOCKED:
        # It may block for long, so it must not count towards backpressure.
        session.blocked = not session.state & STATE_CLOSED
        if session.input.buffer.used:
            session.mark_dirty()    # its driver may have stopped reading
        state.bytes_in_flight -= pending.bytes
        session.ring.bytes -= pending.bytes
        pending.bytes = 0
    return 0


cdef void pace_block(WorkerState worker, const Block *block) noexcept:
    if worker.pacer is not None and block.size > BULK_BYTES_GUESS:
        worker.pacer.spend(block.slot, 0, block.size - <size_t>BULK_BYTES_GUESS)


cdef bint append_block(WorkerState worker, uint32_t slot, Output *output, int32_t shard,
                       uint32_t bulk) except -1:
    """Add the large reply `bulk` to an output (NULL: drop it). Return whether it has arrived."""
    cdef Block *block = <Block *><uintptr_t>worker.early_bulks.pop((shard, bulk), 0)
    cdef bint ready = block != NULL
    if not ready:
        block = block_new()
        worker.blocks[shard, bulk] = <uintptr_t>block
    block.slot = slot
    block.shard = shard
    if ready:
        pace_block(worker, block)
    if output != NULL:
        output_append_block(output, block)
    elif ready:
        block_free(block)
    else:
        block.orphan = True
    return ready


cdef int receive_bulk(WorkerState worker, int32_t shard, Link link) except -1:
    cdef Message message
    cdef Block *block
    cdef Session session
    worker.shards[shard].bulk_due = False
    while link.receive(&message):
        worker.shards[shard].bulk_received += 1
        worker.shards[shard].bytes_read += unread_bytes(message.size)
        note_traffic(worker, message.size)
        key = shard, worker.shards[shard].bulk_received
        waiting = worker.blocks.pop(key, None)
        block = block_new() if waiting is None else <Block *><uintptr_t>waiting
        block.size = message.size
        if message.holder == NULL:
            block.data = <char *>message.data
            message_move_zmq(&message, block.context)
            block.release = release_zmq_block
        else:
            block.data = duplicate(message.data, message.size)
            block.release = release_buffer
            message_release(&message)
        block.ready = True
        if waiting is None:
            worker.early_bulks[key] = <uintptr_t>block
        elif block.orphan:
            block_free(block)
        elif unlikely(worker.slots[block.slot] == NULL):
            worker.coordinator.take_block(block.slot, shard)
        else:
            session = <Session>worker.slots[block.slot]
            session.mark_dirty()
            pace_block(worker, block)
            if unlikely(worker.client_limit):
                weigh_reply(session, block.size)
    return 0
