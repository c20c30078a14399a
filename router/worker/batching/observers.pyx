"""See observers.pxd."""

from libc.stdint cimport uint64_t

from router.worker.batching.members cimport Command, Member
from router.worker.dispatch.batches cimport Batches
from sessions.core.session cimport TRACKING_NOLOOP, Session
from shards.execution.speculation.callers cimport TAG_BITS, TAG_NOLOOP, TAG_TRACKS


cdef bytes tracking_tags(list members):
    cdef list tags = []
    cdef Member member
    cdef Session session
    cdef uint64_t tag
    for member in members:
        if member.session.tracking:
            break
    else:
        return b""
    for member in members:
        session = member.session
        tag = session.id << TAG_BITS
        if session.tracks:
            tag |= TAG_TRACKS
        if session.tracking & TRACKING_NOLOOP:
            tag |= TAG_NOLOOP
        tags.append((<char *>&tag)[:sizeof(tag)] * len(member.commands))
    return b"".join(tags)


cdef int record_for_monitor(list members, Py_ssize_t count, list script_lines) except -1:
    cdef Member member
    cdef Command command
    cdef Batches dispatcher
    cdef Session session
    cdef Py_ssize_t i, at = 0
    for member in members:
        if at == count:
            break
        dispatcher, session = member.dispatcher, member.session
        for i, command in enumerate(member.commands[:count - at]):
            # The session has recorded the command that it waits for, except in these cases.
            if (i or member.is_exec or member.has_shard) and dispatcher.scan_command(
                    &dispatcher.no_limits, command.raw, len(command.raw)):
                dispatcher.feed.note(command.header.id, session.feed_source, session.database,
                                     command.raw, dispatcher.scan.spans, dispatcher.scan.argc)
            if at < len(script_lines) and script_lines[at]:
                dispatcher.feed.replay(script_lines[at])
            at += 1
        if member.is_exec:
            dispatcher.feed.note_arguments(
                member.id, session.feed_source, session.database, member.args)
        dispatcher.feed.settle()
    return 0
