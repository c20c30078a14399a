"""Commands that a shard returns: scripts that need other shards, and moved blocked commands.

A pipeline continues behind a script or a blocking command as long as it stays on that shard. If the
script needs another shard, or the command would block, the shard returns it with all that followed.
The worker then sends it alone. Confined scripts are never returned (confinement.pxd).
"""

from protocol.commands import F
from router.worker.dispatch.reply_merging import EnvelopeError

from libc.stdint cimport int32_t, uint8_t, uint32_t

from protocol.envelope cimport PART_DONE, RUN_REPLY_OFF, CommandHeader, PartHeader
from protocol.native cimport unlikely
from protocol.native_knobs cimport exceeds
from protocol.resp cimport Span
from protocol.table cimport CommandSpec
from router.worker.dispatch.bulk cimport BULK_BYTES
from router.worker.dispatch.confinement cimport is_confined_call
from router.worker.dispatch.routing cimport KEYLESS, route, route_keyless
from router.worker.dispatch.state cimport WorkerState
from sessions.buffers.queue cimport CommandQueue, split_command
from sessions.buffers.ring cimport Pending, ring_is_empty
from sessions.cluster.gate cimport Gate
from sessions.core.admission cimport may_pipeline
from sessions.core.session cimport (
    ATTENTION_ACL, ATTENTION_ASKING, ATTENTION_CACHING, ATTENTION_FEED, ATTENTION_SCRIPT,
    ATTENTION_SKIP, STATE_BARRIER, STATE_CLOSED, Session,
)

cdef enum:
    BACKOFF_SCRIPTS = 63  # scripts and blocking commands sent alone after one was returned

cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS  # EVAL, FCALL and their relatives
cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_BLOCKING = F.BLOCKING


cdef bint stops_pipeline(WorkerState worker, Session session, int32_t shard,
                         const CommandSpec *spec, const char *raw, size_t length) except -1:
    """Whether the client's next command must wait for this command's reply."""
    if spec.flags & FLAG_SCRIPT:
        if worker.single:
            return False
        if keeps_pipeline(worker, session, shard, spec, raw, length):
            session.gathers_scripts = False
            return False
        if session.hosts_script or session.gathers_scripts:
            return True
        if unlikely(session.attention & ATTENTION_FEED):
            # Only a batch can show MONITOR each script's calls before the next command.
            session.gathers_scripts = may_gather(worker, session, shard, length)
            return True
    elif not worker.may_block(spec, raw):
        return False
    elif not (session.unparsed or session.attention & ATTENTION_SCRIPT) or reads_from_now(
            worker, spec, raw):
        return True
    if (
        shard < 0 or spec.renamed or not may_pipeline(session)
        or session.run_flags & RUN_REPLY_OFF or exceeds(length, BULK_BYTES)
        or worker.open_slots is not None or (session.sent_bulk and not worker.single)
        or worker.strict_order or not worker.shards[shard].up
        or (worker.script_backoff and in_backoff(worker, session))
    ):
        return True
    if not session.attention & ATTENTION_SCRIPT:
        worker.finish(session)      # earlier commands must not be returned
        session.attention |= ATTENTION_SCRIPT
        session.script_shard = shard
        if session.round == 0:
            session.round = next_generation(worker)
    return False


cdef bint keeps_pipeline(WorkerState worker, Session session, int32_t shard,
                         const CommandSpec *spec, const char *raw, size_t length) except -1:
    """Whether a pipelined script can join a run like any other command."""
    return (
        (session.unparsed or worker.run_shard >= 0 or not ring_is_empty(&session.ring))
        and shard >= 0 and not session.hosts_script and not exceeds(length, BULK_BYTES)
        and not session.attention & ~<uint32_t>ATTENTION_ACL
        and worker.open_slots is None and worker.gate is None and worker.renames is None
        and is_confined_call(worker, shard, spec, raw)
    )


cdef bint may_gather(WorkerState worker, Session session, int32_t shard, size_t length) except -1:
    """Whether a script that one shard could run should start a batch for its pipeline instead."""
    return (
        shard >= 0 and session.unparsed >= length
        and not session.attention & ~<uint32_t>(ATTENTION_FEED | ATTENTION_ACL | ATTENTION_SCRIPT)
        and worker.renames is None and worker.gate is None and session.tracker is None
        and not session.run_flags & RUN_REPLY_OFF
        and not (worker.script_backoff and in_backoff(worker, session))
    )


cdef bint reads_from_now(WorkerState worker, const CommandSpec *spec, const char *raw) noexcept:
    """Whether a blocking read names the end of a stream, which may move before a second attempt."""
    cdef Span span
    if not spec.flags & FLAG_WRITE:
        for span in worker.scan.spans[:worker.scan.argc]:
            if span.length == 1 and raw[span.offset] in b"$+":
                return True
    return False


cdef bint in_backoff(WorkerState worker, Session session) except -1:
    """Whether a recent command of the client was returned. Pipelining would resend too much."""
    left = worker.script_backoff.pop(session.slot, 0)
    if left > 1:
        worker.script_backoff[session.slot] = left - 1
    return left > 0


cdef uint8_t next_generation(WorkerState worker) noexcept:
    """Return the next script generation (1-255). A collision only causes a needless retry."""
    worker.script_generation = worker.script_generation % 255 + 1
    return worker.script_generation


cdef bint may_follow_script(WorkerState worker, Session session, const CommandSpec *spec,
                            const char *raw) except -1:
    """Whether a command may follow a returnable one: the same shard must be able to return it.

    A renamed command would come back under its original name, which the session does not accept.
    """
    cdef CommandHeader header
    cdef int32_t shard = route(worker, session, spec, raw, 0, &header)
    if unlikely(shard == KEYLESS):
        shard = route_keyless(worker, session, spec, raw)
    if 0 <= shard != session.script_shard and (
            worker.run_shard >= 0 or not ring_is_empty(&session.ring)):
        worker.host.pipeline_waits += 1
    return (
        shard == session.script_shard and not spec.renamed
        and not exceeds(worker.scan.length, BULK_BYTES)
        and not (spec.flags & FLAG_BLOCKING and reads_from_now(worker, spec, raw))
        and (worker.gate is None or (<Gate>worker.gate).check_command(
            spec, raw, &worker.scan, session.cluster_flags, worker.now_ms, None) is None)
    )


cdef bint runs_in_worker(WorkerState worker, Session session, int32_t shard) noexcept:
    """Whether the host must run a script, instead of the shard of its keys trying first."""
    if not (
        session.hosts_script or session.gathers_scripts
        # These apply to one command, and would be forgotten if it came back.
        or unlikely(session.attention & (ATTENTION_SKIP | ATTENTION_CACHING | ATTENTION_ASKING))
    ):
        return False
    session.gathers_scripts &= shard >= 0 and not session.hosts_script
    session.hosts_script = False
    return True


cdef int32_t returned_command(WorkerState worker, const char *raw, size_t n) except -1:
    """The ID of the first command in the bytes that a shard returned."""
    cdef int32_t id = -1
    if worker.scan_command(&worker.no_limits, raw, n) and worker.scan.argc:
        id = worker.table.lookup_list(split_command(raw))
    if id < 0:
        raise EnvelopeError("unknown command returned for rerouting")
    return id


cdef int take_returned(WorkerState worker, Session session, const Pending *pending,
                       const PartHeader *part, const char *raw) except -1:
    """Store a returned script, or a blocked command whose keys have moved to another shard.

    `reroute` runs it once the client's earlier commands are answered: they must not see its writes.
    """
    cdef int32_t id
    if part.status != PART_DONE or not (part.bytes or session.slot in worker.scripts):
        raise EnvelopeError("command returned for rerouting was never sent")
    if part.bytes:
        id = returned_command(worker, raw, part.bytes)
        if worker.scan.length != part.bytes:
            raise EnvelopeError("more than one command returned for rerouting")
        if not split_command(raw).pop().isdigit():
            raise EnvelopeError("command returned for rerouting lacks its start time")
        worker.scripts[session.slot] = id, raw[:part.bytes]
    session.state |= STATE_BARRIER
    if pending.muted and not session.reply_off:     # it followed CLIENT REPLY SKIP
        session.attention |= ATTENTION_SKIP
        session.run_flags |= RUN_REPLY_OFF
    return 0


cdef int take_returned_pipeline(WorkerState worker, Session session, const char *raw,
                                size_t n) except -1:
    """Put a returned command, or the commands pipelined behind it, back into the input."""
    if session.returned == 0:
        id = returned_command(worker, raw, n)
        session.hosts_script = worker.table.specs[<uint32_t>id].flags & FLAG_SCRIPT != 0
        session.round = next_generation(worker)
        worker.script_backoff[session.slot] = BACKOFF_SCRIPTS
    session.take_back(raw, n)
    return 0


cdef int reroute_block(WorkerState worker, Session session, CommandQueue queue) except -1:
    """Have the host run an EXEC whose scripts need more than their shard."""
    queue.mixed = True
    session.waiting = queue
    session.begin_multi()
    session.last_command = worker.exec_id
    if worker.counts.calls[worker.exec_id]:     # the host counts it again, unless stats were reset
        worker.counts.calls[worker.exec_id] -= 1
        worker.counts.commands -= 1
    worker.script_backoff[session.slot] = BACKOFF_SCRIPTS
    worker.host.run_barrier(session, worker.table.table.by_id[worker.exec_id], [b"EXEC"])
    return 0


cdef int reroute(WorkerState worker, Session session) except -1:
    """Have the host run a returned command as a cross-shard command."""
    id, raw = worker.scripts.pop(session.slot)
    if id == worker.exec_id:
        return reroute_block(worker, session, raw)
    cdef list args = split_command(raw)
    cdef bint is_script = worker.table.specs[<uint32_t>id].flags & FLAG_SCRIPT
    if not is_script and (session.input_ended or session.state & STATE_CLOSED):
        session.complete_barrier(b"")       # as in Redis it waits no longer
    elif not is_script:
        queued_ns = int(args.pop())
        worker.host.wait_again(session, worker.table.table.by_id[id], args, queued_ns)
    else:
        session.last_command = id
        worker.host.run_barrier(session, worker.table.table.by_id[id], args)
    return 0
