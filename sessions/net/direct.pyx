"""Writes that bypass a session's output; see direct.pxd."""

from sessions.buffers.output cimport output_empty
from sessions.core.session cimport ATTENTION_ACL, CLASS_NORMAL, STATE_BLOCKED, Session
from sessions.net.reactor cimport Reactor

cdef extern from "sys/socket.h" nogil:
    ssize_t c_send "send"(int, const void *, size_t, int)
    int MSG_NOSIGNAL
    int MSG_DONTWAIT


cdef inline bint is_plain(Session session) noexcept:
    """Whether no earlier bytes, pushes or limits stand between a reply and this client."""
    return (
        session.fd >= 0 and output_empty(&session.output) and not session.state & ~STATE_BLOCKED
        and not session.attention & ~ATTENTION_ACL and session.output_class == CLASS_NORMAL
        and not (session.rules.output_hard[CLASS_NORMAL] or session.rules.output_soft[CLASS_NORMAL])
    )


cdef size_t send_directly(Session session, const char *data, size_t n) noexcept:
    if not (is_plain(session) and isinstance(session.driver, Reactor)):
        return 0
    cdef Reactor reactor = session.driver
    if reactor.held is not None and reactor.held.may_hold(session):
        return 0
    if reactor.before_output is not None or (
            session.fd < len(reactor.tls_streams) and reactor.tls_streams[session.fd] is not None):
        return 0
    cdef ssize_t sent = c_send(session.fd, data, n, MSG_NOSIGNAL | MSG_DONTWAIT)
    if sent <= 0:
        return 0    # the reactor's next write handles a failure
    reactor.writes += 1
    reactor.output_bytes += sent
    session.active_ms = session.rules.now_ms
    session.sent_bytes += sent
    return sent
