"""The checks before a command runs: AUTH, ACLs, redirection, pauses and the state of the server."""

from actors.ipc.pressure import PRESSURE
from protocol.commands import F
from protocol.errors import BUSY, LOADING, STUCK, UNCONFIRMED
from sessions.acl.accounts import sort_denial

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport int32_t, int64_t, uint32_t, uint8_t

from actors.ipc.page cimport (
    PROCESS_SCRIPT, SCRIPT_RUNS, SHARED_BUSY, SharedPage, atomic_load, page_shard, page_shards,
    page_shared, page_worker, page_workers,
)
from protocol.native cimport likely, unlikely
from protocol.table cimport CommandSpec
from sessions.acl.permissions cimport PERMITTED
from sessions.buffers.queue cimport CommandQueue
from sessions.cluster.gate cimport Gate
from sessions.core.rules cimport CLASS_REPLICA
from sessions.core.session cimport DispatcherBase, Session
from sessions.core.state cimport (
    ATTENTION_ACL, ATTENTION_AUTH, ATTENTION_CACHING, ATTENTION_CLIENT, ATTENTION_DEBUG,
    ATTENTION_FEED, ATTENTION_HELD, ATTENTION_MULTI, ATTENTION_PAUSE_ALL, ATTENTION_PAUSE_WRITE,
    ATTENTION_REFUSE, ATTENTION_SUBSCRIBED, STATE_PAUSED, STATE_SHARD_FULL, cluster_flags,
)

cdef uint32_t FLAG_ASKING = F.ASKING                # the second half of a MIGRATE, which has begun
cdef uint32_t FLAG_ALLOW_BUSY = F.ALLOW_BUSY
cdef uint32_t FLAG_NO_AUTH = F.NO_AUTH
cdef uint32_t FLAGS_PAUSED = F.WRITE | F.MAY_REPLICATE
cdef uint32_t FLAGS_KEYSPACE = F.WRITE | F.READONLY | F.MAY_REPLICATE
cdef bytes NOT_AUTHENTICATED = b"NOAUTH Authentication required."
cdef bytes SUBSCRIBED_ONLY = (
    b"ERR Can't execute '%b': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are "
    b"allowed in this context"
)
cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_DENYOOM = F.DENYOOM
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint32_t FLAG_LOADING = F.LOADING
cdef uint32_t FLAG_STALE = F.STALE
cdef uint32_t FLAG_NO_ASYNC_LOADING = F.NO_ASYNC_LOADING
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS     # EVAL, FCALL and their relatives have it
cdef uint32_t FLAGS_DATA = F.WRITE | F.READONLY | F.NO_MANDATORY_KEYS
cdef uint32_t FLAG_NO_MULTI = F.NO_MULTI
# Redis treats a monitoring client as a replica.
cdef bytes MONITOR_ONLY = b"ERR Replica can't interact with the keyspace"


cdef inline bint is_suspended(Session session) noexcept:
    """Whether another client's EXEC has the server to itself; see `Dispatcher.set_pause`."""
    return not session.attention & ATTENTION_PAUSE_WRITE and session.attention & ATTENTION_PAUSE_ALL


cdef bint refuse_busy(Session session, const CommandSpec *spec) except -1:
    """Refuse PING and transactions while any script is past busy-reply-threshold, as Redis does.

    If it runs in the only shard, refuse all other commands too.
    """
    return refuse_behind_script(
        session, spec,
        <int32_t>spec.id == session.dispatcher.ping_id or session.attention & ATTENTION_MULTI)


cdef bint refuse_behind_script(Session session, const CommandSpec *spec, bint anywhere) except -1:
    """Refuse the command if a script is busy in the only shard or, with `anywhere`, at all."""
    cdef SharedPage page = session.dispatcher.page
    cdef int64_t state = 0
    cdef int i
    if likely(page is None or atomic_load(page_shared(page, SHARED_BUSY)) <= 0):
        return False
    if anywhere:
        for i in range(page_shards(page)):
            state |= atomic_load(page_shard(page, i) + <int>PROCESS_SCRIPT)
        for i in range(page_workers(page)):
            state |= atomic_load(page_worker(page, i) + <int>PROCESS_SCRIPT)
    elif page_shards(page) == 1:
        state = atomic_load(page_shard(page, 0) + <int>PROCESS_SCRIPT)
    if state == 0 or spec.flags & FLAG_ALLOW_BUSY or session.pinned >= 0:
        return False
    session.dispatcher.finish(session)
    session._refuse(spec.id, BUSY % (b"SCRIPT" if state & SCRIPT_RUNS else b"FUNCTION"))
    return True


cdef bint all_have_flag(Session session, const CommandSpec *spec, uint32_t flag) noexcept:
    """Whether a command has this flag; for EXEC, whether all queued commands have it."""
    cdef uint32_t i
    if session.attention & ATTENTION_MULTI and <int32_t>spec.id == session.dispatcher.exec_id:
        for i in range(session.waiting.count):
            if not session.dispatcher.table.specs[session.waiting.header(i).id].flags & flag:
                return False
    return spec.flags & flag != 0


cdef bint only_reads(Session session, const CommandSpec *spec, const char *raw) except -1:
    """Whether a command that may write is a read-only script, or an EXEC of only such. O(bytes)"""
    cdef const CommandSpec *specs = session.dispatcher.table.specs
    cdef uint32_t flags
    if spec.flags & FLAG_PUBSUB:
        return session.dispatcher.host.pause_passes_messages()
    if spec.flags & FLAG_SCRIPT:
        arguments = session._arguments(raw)
        session.argument_bytes = 0
        return session.dispatcher.host.only_reads(arguments)
    if spec.id != <uint32_t>session.dispatcher.exec_id or session.waiting.flags & FLAG_WRITE:
        return False
    for id, arguments in session.waiting.commands():
        flags = specs[<int32_t>id].flags
        if flags & FLAGS_PAUSED and not (
                flags & FLAG_SCRIPT and session.dispatcher.host.only_reads(arguments)):
            return False
    return True


cdef int64_t declared_flags(Session session, const CommandSpec *spec, const char *raw) except -2:
    """See `Barriers.declared_flags`: for a script in MULTI, or those of an EXEC. -1: not known yet.

    They are only looked up while the state of the server could refuse them.
    """
    cdef DispatcherBase dispatcher = session.dispatcher
    if not (session.attention & ATTENTION_REFUSE or dispatcher.memory_full()):
        return FLAG_STALE
    if spec.flags & FLAG_SCRIPT:
        calls = [session._arguments(raw)]
        session.argument_bytes = 0
    else:
        calls = [arguments for id, arguments in session.waiting.commands()
                 if dispatcher.table.specs[<int32_t>id].flags & FLAG_SCRIPT]
    flags = dispatcher.host.declared_flags(session, calls)
    return -1 if flags is None else flags


cdef bint redirect(Session session, const CommandSpec *spec, const char *raw) except -1:
    """Answer the scanned command if this cluster node does not serve its keys."""
    cdef DispatcherBase dispatcher = session.dispatcher
    cdef Gate gate = <Gate>dispatcher.gate
    cdef CommandQueue queue = session.waiting if session.attention & ATTENTION_MULTI else None
    cdef uint8_t client = cluster_flags(session)
    cdef bytes error
    if queue is not None and <int32_t>spec.id == dispatcher.exec_id:
        error = gate.check_exec(queue, session.watched, client, dispatcher.now_ms)
    else:
        if <int32_t>spec.id == dispatcher.watch_id:
            queue = None
        error = gate.check_command(spec, raw, &dispatcher.scan, client, dispatcher.now_ms, queue)
    if likely(error is None):
        return False
    dispatcher.finish(session)
    session._refuse(spec.id, error)
    return True


cdef int check_user(Session session, const CommandSpec *spec, const char *raw) except -1:
    """Refuse the scanned command if its user may not run it."""
    cdef DispatcherBase dispatcher = session.dispatcher
    cdef uint32_t at = 0
    cdef int verdict = session.permissions.check(
        spec, raw, dispatcher.scan.spans, dispatcher.scan.argc, &at)
    if likely(verdict == PERMITTED and not spec.incomplete):
        return ADMITTED
    if session.attention & ATTENTION_MULTI and spec.flags & FLAG_NO_MULTI:
        return ADMITTED         # it is refused for that
    if verdict == PERMITTED:
        if session.attention & ATTENTION_MULTI:
            session.waiting.rechecks = True        # its error belongs into the reply of EXEC
            return ADMITTED
        message = sort_denial(session.permissions, session._arguments(raw))
        session.argument_bytes = 0
        if message is None:
            return ADMITTED
        dispatcher.finish(session)
        session._fail(spec.id, message)
        return REFUSED
    subject = PyBytes_FromStringAndSize(
        raw + dispatcher.scan.spans[at].offset, dispatcher.scan.spans[at].length)
    message = dispatcher.accounts.refuse(
        session, dispatcher.table.table.by_id[spec.id], verdict, subject)
    dispatcher.finish(session)
    session._refuse(spec.id, message)
    return REFUSED


cdef bint refuse_for_now(Session session, const CommandSpec *spec, uint32_t flags,
                         bint allows_stale) except -1:
    """Refuse the command if the state of the server rules it out; whether it did."""
    cdef DispatcherBase dispatcher = session.dispatcher
    cdef bytes error
    if not dispatcher.attention & ATTENTION_REFUSE:     # only this client's: see `note_error`
        error = (<object>dispatcher).outage()
        if error is None:
            session.attention &= ~ATTENTION_REFUSE
        if error is None or not flags & (FLAG_WRITE | FLAG_SCRIPT):
            return False
    elif dispatcher.refused_ping and <int32_t>spec.id == dispatcher.ping_id:
        error = dispatcher.refused_ping
    elif dispatcher.refused_writes and flags & FLAG_WRITE:
        error = dispatcher.refused_writes
        if session.follows_redirects and session.pinned < 0 and error.startswith(b"READONLY"):
            primary = dispatcher.host.settings["replicaof"]
            if primary:
                error = b"REDIRECT " + b":".join(primary.encode(errors="replace").split())
    elif dispatcher.refused_data and (
        flags & FLAGS_DATA != 0 if dispatcher.refused_data == UNCONFIRMED
        else not (allows_stale and all_have_flag(session, spec, FLAG_STALE))
    ):
        error = dispatcher.refused_data
    elif dispatcher.loading and not all_have_flag(session, spec, FLAG_LOADING):
        error = LOADING
    elif dispatcher.loads_async and flags & FLAG_NO_ASYNC_LOADING:
        error = LOADING
    else:
        return False
    dispatcher.finish(session)
    session._refuse(spec.id, error)
    return True


cdef int note_command(Session session, const CommandSpec *spec, const char *raw) except -1:
    """Note the scanned command, which is about to run, in the feed."""
    session.dispatcher.feed.retract()
    session.dispatcher.feed.note(
        spec.id, session.feed_source, session.database, raw, session.dispatcher.scan.spans,
        session.dispatcher.scan.argc)
    return 0


cdef int postpone(Session session) except -1:
    session.state |= STATE_PAUSED
    session.dispatcher.paused.append(session)
    return POSTPONED


cdef bint awaits_feed(Session session, const CommandSpec *spec) except -1:
    """Stop a client until the router has fetched enough of the lines for MONITOR."""
    cdef DispatcherBase dispatcher = session.dispatcher
    if (not dispatcher.feed.is_behind or dispatcher.feed.hidden[spec.id] or session.id == 0
            or session.output_class == CLASS_REPLICA or spec.flags & FLAG_ASKING
            or not dispatcher.host.monitors.hold(session)):
        return False
    session.state |= STATE_SHARD_FULL
    return True


def end_feed_wait(Session session not None):
    session.state &= ~STATE_SHARD_FULL
    session.resume()


cdef int admit(Session session, const CommandSpec *spec, const char *raw) except -1:
    """Decide whether a complete, known command may run now. Returns an Admission."""
    cdef DispatcherBase dispatcher = session.dispatcher
    cdef uint32_t flags = spec.flags
    cdef int64_t declared = FLAG_STALE
    if unlikely(is_suspended(session)):
        return postpone(session)
    if session.attention & ATTENTION_MULTI and spec.id == <uint32_t>dispatcher.exec_id:
        flags |= session.waiting.flags
    if session.attention & ATTENTION_AUTH and not spec.flags & FLAG_NO_AUTH:
        dispatcher.finish(session)
        session._refuse(spec.id, NOT_AUTHENTICATED)
        return REFUSED
    if session.attention & ATTENTION_ACL and check_user(session, spec, raw) != ADMITTED:
        return REFUSED
    if unlikely(dispatcher.gate is not None) and session.id and redirect(session, spec, raw):
        return REFUSED
    if unlikely(session.attention & ATTENTION_SUBSCRIBED) and session.resp == 2 and (
        <int32_t>spec.id not in dispatcher.subscriber_ids
    ):
        dispatcher.finish(session)
        name = dispatcher.table.table.by_id[spec.id].name.lower().encode()
        session._refuse(spec.id, SUBSCRIBED_ONLY % name)
        return REFUSED
    if unlikely(flags & FLAG_SCRIPT and session.attention & ATTENTION_MULTI):
        declared = declared_flags(session, spec, raw)
        if declared < 0:
            return postpone(session)
        if declared & FLAG_DENYOOM and dispatcher.memory_full():
            dispatcher.finish(session)
            session._refuse(spec.id, PRESSURE.oom_error)
            return REFUSED
        flags |= declared & FLAG_WRITE
    if unlikely(session.attention & ATTENTION_REFUSE):
        if dispatcher.loads_briefly and not flags & FLAG_LOADING and not (
                dispatcher.refused_ping and <int32_t>spec.id == dispatcher.ping_id):
            return postpone(session)
        if (flags & FLAG_SCRIPT and flags & FLAGS_PAUSED
                and dispatcher.refused_writes.startswith((STUCK, UNCONFIRMED))):
            flags |= FLAG_WRITE     # its shard would not refuse it, or only until the fault ends
        if refuse_for_now(session, spec, flags, declared & FLAG_STALE != 0):
            return REFUSED
    if unlikely(session.monitoring is not None):
        if flags & FLAGS_KEYSPACE:
            dispatcher.finish(session)
            session._refuse(spec.id, MONITOR_ONLY)
            return REFUSED
    elif not flags & FLAG_ASKING:
        if session.attention & ATTENTION_PAUSE_ALL or (
                session.attention & ATTENTION_PAUSE_WRITE and flags & FLAGS_PAUSED
                and not only_reads(session, spec, raw)):
            # A busy script may be the cause of the pause, and may never end.
            return REFUSED if refuse_behind_script(session, spec, True) else postpone(session)
        if session.attention & ATTENTION_HELD and dispatcher.holds(session, spec, raw):
            return postpone(session)
    if session.attention & ATTENTION_MULTI and (
            <int32_t>spec.id not in dispatcher.passes_queue):
        return QUEUED
    if unlikely(session.attention & ATTENTION_FEED):
        if awaits_feed(session, spec):
            return POSTPONED
        if spec.id != <uint32_t>dispatcher.exec_id:
            note_command(session, spec, raw)
    if session.attention & ATTENTION_CACHING and (
            dispatcher.table.table.by_id[spec.id].container == "CLIENT"):
        session.attention |= ATTENTION_CLIENT
    if session.attention & ATTENTION_DEBUG and (
            dispatcher.table.table.by_id[spec.id].is_debuggable):
        return HOSTED
    return ADMITTED
