"""The input loop: parse a session's commands and send each to where it runs."""

import errno
import os

from actors.system import disk_space
from protocol.commands import F, Place
from protocol.errors import MISCONF_AOF, quoted, unknown_command, unknown_subcommand, wrong_count
from sessions.core.fieldsets import Fieldsets

from cpython.buffer cimport PyBUF_READ
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.memoryview cimport PyMemoryView_FromMemory
from libc.stdint cimport int32_t, int64_t, uint32_t, uint8_t
from libc.string cimport memset

from actors.ipc.page cimport SHARED_BUSY, atomic_load, page_shared
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport CLOCK_MONOTONIC, CLOCK_REALTIME, clock_ns, likely, unlikely
from protocol.numbers cimport parse_int64
from protocol.reply cimport Reply, reply_bulk_integer, reply_header
from protocol.resp cimport SCAN_COMMAND, SCAN_MORE, Limits, ScanResult, Span, scan
from protocol.table cimport UNKNOWN_COMMAND, UNKNOWN_SUBCOMMAND, CommandSpec, has_one_key, takes
from sessions.buffers.ring cimport ring_is_empty
from sessions.core.admission cimport (
    ADMITTED, HOSTED, POSTPONED, QUEUED, admit, is_permitted, may_pipeline, note_command,
    refuse_busy,
)
from sessions.core.exposure cimport EXPOSED_BY_REPLY, expose
from sessions.core.late_subscriptions cimport (
    PUBLISHING_FLAGS, may_publish, may_subscribe_to, resume_replay, stop_replay, suspend_replay,
)
from sessions.core.multi cimport host_command, queue_command
from sessions.core.session cimport DispatcherBase, Session
from sessions.core.state cimport (
    ATTENTION_AUTH, ATTENTION_CACHING, ATTENTION_CLIENT, ATTENTION_FEED, ATTENTION_MULTI,
    ATTENTION_SCRIPT, ATTENTION_SUBSCRIBED, HOLD, STATE_BARRIER, STATE_CLOSING, STATE_THROTTLED,
    TAKEN, WAIT,
)

cdef extern from "<time.h>":
    const int CLOCK_MONOTONIC_COARSE
    const int CLOCK_THREAD_CPUTIME_ID

cdef struct Turn:               # one call of `consume`
    uint32_t commands
    int64_t tick_ns             # the coarse clock at the last check
    int64_t began_ns            # CPU time when that first advanced

cdef enum:
    TURN_NS = 10_000_000        # then other clients are served
    COMMANDS_PER_CHECK = 4
    HUGE_WRITE_BYTES = 2 << 20      # smaller ones fit in the space that each AOF has reserved
    GATHERED_MIN = 4            # scripts, by the size of the first one

cdef uint8_t PLACE_SESSION = Place.SESSION.value
cdef uint8_t PLACE_SHARD = Place.SHARD.value
cdef uint8_t PLACE_FANOUT = Place.FANOUT.value
cdef uint8_t PLACE_HOST = Place.HOST.value
cdef uint32_t FLAG_INTERNAL = F.INTERNAL
cdef uint32_t FLAG_PROTECTED = F.PROTECTED
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint32_t FLAG_NO_AUTH = F.NO_AUTH
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS     # EVAL, FCALL and their relatives have it
cdef uint32_t FLAG_DENYOOM = F.DENYOOM
cdef uint32_t FLAGS_DATA = F.WRITE | F.READONLY | F.NO_MANDATORY_KEYS
cdef uint32_t FLAGS_WRITES = F.WRITE | F.NO_MANDATORY_KEYS
cdef uint32_t FLAGS_WITHOUT_DATA = F.LOADING | F.STALE
assert F.MAY_REPLICATE | F.NO_MANDATORY_KEYS == PUBLISHING_FLAGS


cdef inline void note_exposure(Session session, uint32_t flags) noexcept:
    """For a command that shards execute. PUBLISH, DEBUG and SCRIPT LOAD reveal no write."""
    session.unplaced_writes += flags & FLAGS_WRITES != 0
    if likely(flags & FLAGS_DATA or not flags & FLAGS_WITHOUT_DATA):
        expose(session, EXPOSED_BY_REPLY)


cdef int note_exec_exposure(Session session) except -1:
    cdef const CommandSpec *spec
    session.unplaced_writes += session.waiting.flags & FLAGS_WRITES != 0
    if likely(session.waiting.flags & FLAGS_DATA != 0) or session.watched:
        expose(session, EXPOSED_BY_REPLY)
        return 0
    for id in session.waiting.ids():    # FUNCTION LIST has none of those flags
        spec = &session.dispatcher.table.specs[<int32_t>id]
        if spec.place == PLACE_SHARD or spec.place == PLACE_FANOUT:
            note_exposure(session, spec.flags)
    return 0


cdef bint lacks_disk_space(Session session, const CommandSpec *spec, size_t length) except -1:
    """A shard cannot refuse its part of a cross-shard write, so the size is checked beforehand."""
    if not spec.flags & FLAG_DENYOOM or session.pinned >= 0:
        return False
    settings = session.dispatcher.host.settings
    return bool(settings.get("appendonly")) and disk_space.free_bytes(settings["dir"]) < length


cdef bint may_reach_itself(DispatcherBase dispatcher, const CommandSpec *spec, const char *raw,
                           const char *data, size_t n) noexcept:
    """Whether the rest of this input may subscribe to what its first command publishes."""
    cdef size_t length = dispatcher.scan.length
    if not spec.flags & FLAG_PUBSUB or dispatcher.scan.argc < 2 or dispatcher.renames is not None:
        return True
    return may_subscribe_to(raw + dispatcher.scan.spans[1].offset, dispatcher.scan.spans[1].length,
                            data + length, n - length)


cdef inline bint is_turn_over(Turn *turn) noexcept:
    """For commands that run in this process, as at a shard port. CPU time costs a system call."""
    turn.commands += 1
    if turn.commands % <uint32_t>COMMANDS_PER_CHECK:
        return False
    cdef int64_t before_ns = turn.tick_ns
    turn.tick_ns = clock_ns(CLOCK_MONOTONIC_COARSE)
    if likely(before_ns == turn.tick_ns or before_ns == 0):
        return False
    cdef int64_t used_ns = clock_ns(CLOCK_THREAD_CPUTIME_ID)
    turn.began_ns = turn.began_ns or used_ns
    return used_ns - turn.began_ns > TURN_NS


def _take_turn(Session session):
    session.state &= ~STATE_THROTTLED
    session.resume()
    session.dispatcher.host.schedule_flush()


cdef int consume(Session session, const char *data, size_t n, size_t *consumed) except -1:
    """Parse and dispatch commands until the input ends or the session has to wait."""
    cdef DispatcherBase dispatcher = session.dispatcher
    # What the process itself sends has passed a client's limits, or come from another shard.
    cdef const Limits *limits = (
        &dispatcher.limits if likely(session.pinned < 0) else &dispatcher.no_limits)
    cdef size_t position = 0
    cdef size_t length
    cdef const char *raw
    cdef ScanResult result
    cdef const CommandSpec *spec
    cdef int32_t id = session.last_command
    cdef int admission, submitted
    cdef bint gated = dispatcher.gate is not None and session.id != 0
    cdef Turn turn = Turn(0, 0, 0)
    session.wanted = 0
    dispatcher.limits.unauthenticated = session.attention & ATTENTION_AUTH
    if unlikely(session.attention & ATTENTION_SCRIPT) and ring_is_empty(&session.ring):
        session.attention &= ~ATTENTION_SCRIPT
    if unlikely(may_own_slow_script(session)) and n and session.state == 0:
        session.waits_for_barrier = True
        session.state |= STATE_BARRIER
    if n:
        session.heed_unread()
    while position < n and session.state == 0:
        result = scan(
            &dispatcher.scan, &session.input.progress, limits, data + position, n - position)
        if unlikely(result != SCAN_COMMAND):
            if result == SCAN_MORE:
                session.wanted = dispatcher.scan.wanted
            elif session.attention & ATTENTION_SCRIPT and waits_for_script(session, -1, NULL):
                memset(&session.input.progress, 0, sizeof(session.input.progress))
            else:
                dispatcher.finish(session)
                protocol_error(session)
                position = n
            break
        if unlikely(dispatcher.scan.is_inline):
            raw = dispatcher.scan.inline_.data
            length = dispatcher.scan.inline_.used
        else:
            raw = data + position
            length = dispatcher.scan.length
        if unlikely(dispatcher.scan.argc == 0):
            position += dispatcher.scan.length
            if session.attention:
                session._command_ended()
            continue
        id = dispatcher.table.lookup(raw, dispatcher.scan.spans, dispatcher.scan.argc)
        if unlikely(dispatcher.renames is not None) and session.pinned < 0 and (
            id < 0 or dispatcher.table.specs[id].renamed
        ):
            id = translate(session, id, &raw, &length)
        if id >= 0 and unlikely(dispatcher.table.specs[id].is_subcommand) and (
                id in dispatcher.import_ids):
            use_fieldsets(session, &dispatcher.table.specs[id], &raw, &length)
        if unlikely(session.attention & ATTENTION_SCRIPT) and waits_for_script(session, id, raw):
            # If more follows, the host may run the scripts as one batch.
            session.gathers_scripts = (
                id >= 0 and may_pipeline(session) and dispatcher.renames is None
                and not gated and dispatcher.table.specs[id].flags & FLAG_SCRIPT != 0
                and n - position > <size_t>GATHERED_MIN * dispatcher.scan.length
            )
            break
        if unlikely(id < 0):
            dispatcher.finish(session)
            reject_unknown(session, raw, id)
            session._check_output()
            position += dispatcher.scan.length
            if session.attention:
                session._command_ended()
            continue
        spec = &dispatcher.table.specs[id]
        if unlikely(may_publish(dispatcher, spec)):
            suspend_replay(session)
            if session.arrived_ns and may_reach_itself(
                    dispatcher, spec, raw, data + position, n - position):
                stop_replay(session)
        if unlikely(
            not takes(spec, dispatcher.scan.argc)
            or (spec.flags & FLAG_INTERNAL and session.pinned < 0)
        ):
            dispatcher.finish(session)
            reject(session, spec, raw)
            session._check_output()
        elif unlikely(length >= HUGE_WRITE_BYTES) and lacks_disk_space(session, spec, length):
            dispatcher.finish(session)
            session._refuse(spec.id, MISCONF_AOF + os.strerror(errno.ENOSPC).encode())
            session._check_output()
        elif unlikely(session.attention or (gated and not has_one_key(spec))) and (
                admission := admit(session, spec, raw)) != ADMITTED:
            if admission == HOSTED:
                expose(session, EXPOSED_BY_REPLY)
            if admission == QUEUED:
                queue_command(session, spec, raw, length)
            elif admission == POSTPONED or (
                    admission == HOSTED and session._barrier(spec, raw) == HOLD):
                break
            session._check_output()
        elif likely(
            spec.place == PLACE_SHARD
            or (
                spec.place == PLACE_FANOUT
                # What is protected (DEBUG) has to be allowed by the host first.
                and (session.pinned >= 0 or not spec.flags & FLAG_PROTECTED)
            )
        ):
            session.unparsed = n - position - dispatcher.scan.length
            note_exposure(session, spec.flags)
            submitted = dispatcher.submit(session, spec, raw, length)
            if unlikely(submitted != TAKEN):
                if submitted == WAIT or session._barrier(spec, raw) == HOLD:
                    break
            elif unlikely(session.input_replaced):
                if session.attention:
                    session._command_ended()
                break
            elif unlikely(dispatcher.scan.is_inline):
                dispatcher.finish(session)
        elif unlikely(refuse_busy(session, spec)):
            session._check_output()
        elif id == dispatcher.ping_id and unlikely(gets_invalidations(session)):
            if session._barrier(spec, raw) == HOLD:
                break
        elif (
            id == dispatcher.ping_id and dispatcher.scan.argc == 1 and dispatcher.slow_us > 0
            and not session.attention & ATTENTION_SUBSCRIBED
        ):
            # Too fast to be timed, unless the slow log wants every command.
            dispatcher.finish(session)
            dispatcher.counts.calls[id] += 1
            dispatcher.counts.commands += 1
            session.reply_here(b"+PONG\r\n", 7)
        elif id == dispatcher.multi_id and not session.attention & ATTENTION_MULTI:
            dispatcher.finish(session)
            if unlikely(session.state & STATE_CLOSING):
                break
            dispatcher.counts.calls[id] += 1
            dispatcher.counts.commands += 1
            session.begin_multi()
            session.reply_here(b"+OK\r\n", 5)
        elif spec.place == PLACE_SESSION and unlikely(awaits_changes(session, spec)):
            break
        elif spec.place == PLACE_SESSION and not awaits_pushes(session, spec):
            dispatcher.finish(session)
            if unlikely(session.state & STATE_CLOSING):
                break       # a command in front of this one was its last
            if not (select_database(session, spec, raw) or tell_time(session, spec)):
                run_here(session, spec, raw)
            session._check_output()
        elif spec.place == PLACE_HOST:
            session.unparsed = n - position - dispatcher.scan.length
            if id == dispatcher.exec_id and session.attention & ATTENTION_MULTI:
                note_exec_exposure(session)
            if spec.flags & FLAG_PUBSUB and (
                    length := queue_changes(session, spec, data + position, n - position)):
                position += length
                id = session.last_command
                session._check_output()
                continue
            if host_command(session, spec, raw) == HOLD:
                break
            if spec.flags & FLAG_PUBSUB and dispatcher.subscriptions is not None:
                position += dispatcher.scan.length
                session._command_ended()
                position += <size_t>dispatcher.subscriptions.take_pipeline(
                    session,
                    PyMemoryView_FromMemory(<char *>data + position, n - position, PyBUF_READ))
                id = session.last_command
                session._check_output()
                break
            session._check_output()
        elif session._barrier(spec, raw) == HOLD:
            break
        position += dispatcher.scan.length
        if unlikely(session.attention):
            session._command_ended()
        if unlikely(is_turn_over(&turn)) and position < n and session.fd >= 0 and not session.state:
            session.state |= STATE_THROTTLED
            dispatcher.host.loop.call_soon(_take_turn, session)
    dispatcher.finish(session)
    if unlikely(session.attention & ATTENTION_FEED):
        dispatcher.feed.retract()       # of the command at which it has stopped
    resume_replay(session)
    session.last_command = id
    consumed[0] = position
    return 0


cdef inline bint may_own_slow_script(Session session) noexcept:
    """Whether a script past busy-reply-threshold may be this client's, which must not get BUSY."""
    return (
        not ring_is_empty(&session.ring) and session.pinned < 0
        and session.dispatcher.page is not None
        and atomic_load(page_shared(session.dispatcher.page, SHARED_BUSY)) > 0
    )


cdef bint waits_for_script(Session session, int32_t id, const char *raw) except -1:
    """Stop the session if the next command could overtake one that a shard may return.

    `id` is negative for an invalid command.
    """
    cdef DispatcherBase dispatcher = session.dispatcher
    cdef const CommandSpec *spec
    if id >= 0 and may_pipeline(session):
        spec = &dispatcher.table.specs[id]
        # An error from this process could not be taken back.
        if (spec.place == PLACE_SHARD and takes(spec, dispatcher.scan.argc)
                and not spec.flags & FLAG_INTERNAL and is_permitted(session, spec, raw)
                and dispatcher.follows(session, spec, raw)):
            return False
    dispatcher.finish(session)
    if ring_is_empty(&session.ring):
        session.attention &= ~ATTENTION_SCRIPT
        return False
    session.waits_for_barrier = True
    session.state |= STATE_BARRIER
    return True


cdef int32_t translate(Session session, int32_t id, const char **raw, size_t *length) except? -3:
    """Rewrite a command's rename-command alias to its real name. Returns the command ID."""
    cdef DispatcherBase dispatcher = session.dispatcher
    cdef list words = session._arguments(raw[0])
    cdef bytes name = dispatcher.renames.get(words[0].upper())
    session.argument_bytes = 0
    if name is None:
        return id
    if not name:
        return UNKNOWN_COMMAND
    words[0] = name
    rewrite(session, words, raw, length)
    return dispatcher.table.lookup(raw[0], dispatcher.scan.spans, dispatcher.scan.argc)


cdef int use_fieldsets(Session session, const CommandSpec *spec, const char **raw,
                       size_t *length) except -1:
    """Give a HIMPORT SET its fields, or note a change of fieldsets that is about to be queued."""
    if not takes(spec, session.dispatcher.scan.argc):
        return 0
    cdef list words = session._arguments(raw[0])
    session.argument_bytes = 0
    session.fieldsets = session.fieldsets or Fieldsets()
    if spec.place == PLACE_SHARD:
        if session.fieldsets.resolve(words):
            rewrite(session, words, raw, length)
    elif session.attention & ATTENTION_MULTI:
        session.fieldsets.queue(words)
    return 0


cdef int rewrite(Session session, list words, const char **raw, size_t *length) except -1:
    """Replace the scanned command by one of as many arguments, as if that had come inline."""
    cdef DispatcherBase dispatcher = session.dispatcher
    cdef Buffer *out = &dispatcher.scan.inline_
    cdef bytes word
    cdef uint32_t i
    dispatcher.finish(session)
    out.used = 0
    head = b"*%d\r\n" % len(words)
    buffer_append(out, PyBytes_AS_STRING(head), PyBytes_GET_SIZE(head))
    for i in range(dispatcher.scan.argc):
        word = words[i]
        head = b"$%d\r\n" % len(word)
        buffer_append(out, PyBytes_AS_STRING(head), PyBytes_GET_SIZE(head))
        dispatcher.scan.spans[i].offset = out.used
        dispatcher.scan.spans[i].length = PyBytes_GET_SIZE(word)
        buffer_append(out, PyBytes_AS_STRING(word), PyBytes_GET_SIZE(word))
        buffer_append(out, b"\r\n", 2)
    dispatcher.scan.is_inline = True
    raw[0] = out.data
    length[0] = out.used
    return 0


cdef size_t queue_changes(Session session, const CommandSpec *spec, const char *data,
                          size_t n) except? 0:
    """Send the scanned change of subscriptions, and adjacent ones, without stopping the session.

    Returns their length, or 0 if it needs a barrier (sessions/push/queued_changes.pxd).
    """
    cdef DispatcherBase dispatcher = session.dispatcher
    dispatcher.finish(session)
    if dispatcher.subscriptions is None or spec.renamed or session.state:
        return 0
    session.asked_ns = session._arrival(data + dispatcher.scan.length)
    return dispatcher.subscriptions.queue(
        session, PyMemoryView_FromMemory(<char *>data, n, PyBUF_READ))


cdef bint awaits_changes(Session session, const CommandSpec *spec) except -1:
    """Stop the session if the command could affect the messages of its queued subscriptions."""
    if likely(session.subscribed is None) or <int32_t>spec.id == session.dispatcher.ping_id or (
            not session.dispatcher.subscriptions.has_queued(session)):
        return False
    session.waits_for_barrier = True
    session.state |= STATE_BARRIER
    return True


cdef inline bint gets_invalidations(Session session) except -1:
    """Whether a PONG must follow the invalidations of all writes that were acknowledged before."""
    if session.resp == 2 and not session.attention & ATTENTION_SUBSCRIBED:
        return False
    trackers = session.rules.trackers
    return trackers is not None and (session.tracking or session.id in trackers.targets)


cdef bint awaits_pushes(Session session, const CommandSpec *spec) except -1:
    """Whether a command of the session's own must wait for the pushes in flight.

    RESET, QUIT, HELLO and AUTH can end or change what a subscriber receives. CLIENT TRACKINGINFO
    tells if invalidations have reached the REDIRECT target.
    """
    if unlikely(session.attention & ATTENTION_SUBSCRIBED) and spec.flags & FLAG_NO_AUTH:
        return True
    return (session.tracker is not None and session.tracker.redirect != 0
            and session.rules.table.table.by_id[spec.id].name == "CLIENT|TRACKINGINFO")


cdef bint select_database(Session session, const CommandSpec *spec, const char *raw) except -1:
    """Run a valid SELECT without its handler, unless MONITOR or the slow log may want it."""
    cdef DispatcherBase dispatcher = session.dispatcher
    cdef const Span *spans = dispatcher.scan.spans
    cdef int64_t number = 0
    if not (
        dispatcher.scan.argc == 2 and spec.id == dispatcher.table.find(b"SELECT", 6)
        and dispatcher.slow_us > 0 and dispatcher.cluster is None
        and not session.attention & ATTENTION_FEED
        and parse_int64(raw + spans[1].offset, spans[1].length, &number)
        and 0 <= number < <int64_t>dispatcher.host.databases
    ):
        return False
    session.database = <int>number
    dispatcher.counts.count_call(spec.id, 0)
    session.reply_here(b"+OK\r\n", 5)
    return True


cdef bint tell_time(Session session, const CommandSpec *spec) except -1:
    """Run TIME without its handler, unless the slow log may want it."""
    cdef DispatcherBase dispatcher = session.dispatcher
    if spec.id != dispatcher.table.find(b"TIME", 4) or dispatcher.slow_us <= 0:
        return False
    cdef int64_t now_us = clock_ns(CLOCK_REALTIME) // 1000
    cdef Buffer reply = Buffer(NULL, 0, 0)
    reply_header(&reply, c"*", 2)
    reply_bulk_integer(&reply, now_us // 1_000_000)
    reply_bulk_integer(&reply, now_us % 1_000_000)
    dispatcher.counts.count_call(spec.id, 0)
    session.reply_here(reply.data, reply.used)
    buffer_free(&reply)
    return True


cdef int run_here(Session session, const CommandSpec *spec, const char *raw) except -1:
    cdef DispatcherBase dispatcher = session.dispatcher
    cdef Reply reply = Reply(session.resp)
    cdef int64_t started = clock_ns(CLOCK_MONOTONIC)
    cdef list arguments = session._arguments(raw)
    cdef int database = session.database
    command = dispatcher.table.table.by_id[spec.id]
    session.last_command = spec.id
    session.running_bytes = 0 if session.input.buffer.used else dispatcher.scan.length
    session._call(command, arguments, reply)
    if unlikely(session.attention & ATTENTION_CACHING) and command.container == "CLIENT":
        session.attention |= ATTENTION_CLIENT
    if unlikely(session.attention & ATTENTION_FEED and session.database != database):
        note_command(session, spec, raw)    # again: Redis shows SELECT in the new database
    session._count_here(spec.id, clock_ns(CLOCK_MONOTONIC) - started, arguments)
    session.running_bytes = 0
    session.argument_bytes = 0
    data = reply.take()
    session.reply_here(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
    return 0


cdef int reject(Session session, const CommandSpec *spec, const char *raw) except -1:
    command = session.dispatcher.table.table.by_id[spec.id]
    if F.INTERNAL in command.flags and session.pinned < 0:
        return reject_unknown(session, raw, UNKNOWN_COMMAND)
    if session.attention & ATTENTION_FEED and <int32_t>spec.id == session.dispatcher.exec_id:
        note_command(session, spec, raw)           # it ends its MULTI all the same
    return session._refuse(spec.id, wrong_count(command.name.encode()).message)


cdef int reject_unknown(Session session, const char *raw, int32_t id) except -1:
    cdef list arguments = session._arguments(raw)
    if quoted(arguments[0]).lower() in (b"post", b"host:"):
        # A browser was made to speak to us: whoever did that may not learn or change anything.
        session.dispatcher.warn_of_http(session.address)
        session.abort()
        return 0
    if id != UNKNOWN_SUBCOMMAND:
        return session._refuse(-1, unknown_command(arguments).message)
    return session._refuse(-1, unknown_subcommand(arguments).message)


cdef int protocol_error(Session session) except -1:
    message = PyBytes_FromStringAndSize(
        session.dispatcher.scan.error, session.dispatcher.scan.error_length
    )
    session._refuse(-1, message)
    session.close_after_reply()
    return 0
