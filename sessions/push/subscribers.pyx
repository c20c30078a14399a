"""See subscribers.pxd."""

import sys

from protocol.commands import F
from protocol.errors import CommandError

cimport cython
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_free
from protocol.envelope cimport TO_CHANNEL, TO_PATTERN, TO_SHARD_CHANNEL
from protocol.native cimport CLOCK_MONOTONIC, clock_ns
from protocol.reply cimport reply_bulk, reply_header, reply_integer, reply_null
from protocol.resp cimport SCAN_COMMAND, Progress, Scan, scan
from protocol.table cimport CommandSpec, takes
from sessions.buffers.arrival cimport monotonic_time
from sessions.cluster.gate cimport Gate
from sessions.core.admission cimport is_permitted, note_command
from sessions.core.rules cimport CLASS_NORMAL, CLASS_PUBSUB
from sessions.core.session cimport DispatcherBase, Session
from sessions.core.state cimport (
    ATTENTION_ACL, ATTENTION_FEED, ATTENTION_PAUSE_WRITE, ATTENTION_REFUSE, ATTENTION_SUBSCRIBED,
    Subscribed, cluster_flags,
)
from sessions.push.observers cimport OBSERVES_COMMANDS, OBSERVES_EVENTS, set_observed

cdef enum:
    PIPELINE_BYTES_MAX = 128 << 10      # of the commands in one change; other clients wait for it
    LEFT_MAX = 1000             # names of each kind whose time of unsubscription is remembered
    SUBSCRIPTION_BYTES = 88     # a name's object without its text, and its entry in the client
    RECEIVER_BYTES = 48         # an entry among several receivers
    RECEIVERS_BYTES = 176       # their dict

# With any other flag, each command has to pass through the parser.
cdef uint32_t PIPELINED_ATTENTION = (
    ATTENTION_SUBSCRIBED | ATTENTION_ACL | ATTENTION_FEED | ATTENTION_REFUSE
    | ATTENTION_PAUSE_WRITE)
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef bytes EVENT_PREFIX = b"__key"


@cython.final
cdef class Verb:
    """One of the six commands."""

    cdef bytes word
    cdef uint8_t kind
    cdef bint joins

    def __cinit__(self, bytes word, uint8_t kind):
        self.word, self.kind, self.joins = word, kind, b"unsubscribe" not in word


cdef dict VERBS = {
    prefix + word: Verb(prefix + word, kind)
    for prefix, kind in ((b"", TO_CHANNEL), (b"p", TO_PATTERN), (b"s", TO_SHARD_CHANNEL))
    for word in (b"subscribe", b"unsubscribe")
}


cdef bint may_match_events(int kind, bytes name) except -1:
    """Whether a subscription may match a keyspace event's channel, going by its first bytes."""
    cdef const char *text = name
    cdef const char *prefix = EVENT_PREFIX
    cdef Py_ssize_t i
    for i in range(min(len(name), len(EVENT_PREFIX))):
        if kind == TO_PATTERN and text[i] in b"*?[\\":
            return True
        if text[i] != prefix[i]:
            return False
    return kind != TO_SHARD_CHANNEL and len(name) > len(EVENT_PREFIX)


cdef bint matches_only_removals(bytes name) except -1:
    """Whether a channel or pattern matches no other events than `expired` or `evicted`."""
    return (name.startswith(b"__keyevent@") and name.endswith((b":expired", b":evicted"))
            and b"[" not in name)


cdef int count_event_name(Subscribers self, Session session, bytes name, int by) except -1:
    self.removal_names += by * matches_only_removals(name)
    set_observed(session.rules, OBSERVES_EVENTS, len(self.event_names) > 0)
    set_observed(session.rules, OBSERVES_COMMANDS, len(self.event_names) > self.removal_names)
    return 0


cdef int64_t subscription_bytes(bytes name, Py_ssize_t others) noexcept:
    """The estimated size of a subscription to a name with so many other receivers."""
    return (len(name) + <int>SUBSCRIPTION_BYTES + (others > 0) * <int>RECEIVER_BYTES
            + (others == 1) * <int>RECEIVERS_BYTES)


cdef inline int discard(dict names, bytes name) except -1:
    del names[name]
    if not names:
        names.clear()           # deletions never shrink a dict
    return 0


cdef int update_mode(Session session) except -1:
    if session.subscribed is not None and any(session.subscribed.by_kind):
        session.attention |= ATTENTION_SUBSCRIBED
        session.output_class = CLASS_PUBSUB
    else:
        session.attention &= ~<uint32_t>ATTENTION_SUBSCRIBED
        session.output_class = CLASS_NORMAL
    return 0


cdef int confirm(Session session, Verb verb, bytes name, Buffer *out) except -1:
    cdef list own = session.subscribed.by_kind
    reply_header(out, c"*" if session.resp == 2 else c">", 3)
    reply_bulk(out, verb.word, len(verb.word))
    if name is None:
        reply_null(out, session.resp)
    else:
        reply_bulk(out, name, len(name))
    if verb.kind == TO_SHARD_CHANNEL:
        reply_integer(out, len(<dict>own[verb.kind]))
    else:
        reply_integer(out, len(<dict>own[<int>TO_CHANNEL]) + len(<dict>own[<int>TO_PATTERN]))
    return 0


cdef int execute(Subscribers subscribers, Change change, Verb verb, list names,
                 Buffer *out) except -1:
    cdef Session session = change.session
    cdef dict own = session.subscribed.by_kind[verb.kind], changed = change.by_kind[verb.kind]
    cdef bytes name
    for name in names or list(own) or [None]:
        if name is not None and (name in own) != verb.joins:
            if verb.joins:
                own[name] = None
            else:
                discard(own, name)
            if verb.joins == change.joins:
                changed[name] = change.asked_ns
                if not change.is_queued:
                    subscribers.put(verb.kind, name, session, change)
            else:
                del changed[name]
                if not change.is_queued:
                    settle(subscribers, verb.kind, name, session, verb.joins)
        confirm(session, verb, name, out)
    return 0


cdef int settle(Subscribers subscribers, uint8_t kind, bytes name, Session session,
                bint is_subscribed) except -1:
    if is_subscribed:
        return subscribers.put(kind, name, session, None)
    return subscribers.remove(kind, name, session)


cdef bint fits(Change change, Verb verb, list names) except -1:
    """A command in the opposite direction may only cancel commands that arrived together with it.

    Between commands that arrived apart, a message may have been published that needs replaying.
    """
    if (verb.kind == TO_SHARD_CHANNEL) != change.is_sharded:
        return False
    if verb.joins == change.joins:
        return True
    cdef dict own = change.session.subscribed.by_kind[verb.kind]
    cdef dict changed = change.by_kind[verb.kind]
    for name in names or own:
        if (name in own) != verb.joins and changed.get(name) != change.asked_ns:
            return False
    return True


cdef bint is_redirected(Session session, const CommandSpec *spec, const char *raw,
                        list names) except -1:
    """Whether the scanned command names shard channels of another node."""
    cdef DispatcherBase dispatcher = session.dispatcher
    if dispatcher.cluster is not None and dispatcher.cluster.is_node:
        try:
            dispatcher.cluster.require_own(names, session)
        except CommandError:
            return True
    return dispatcher.gate is not None and (<Gate>dispatcher.gate).check_command(
        spec, raw, &dispatcher.scan, cluster_flags(session), dispatcher.now_ms, None) is not None


cdef int remember_left(Subscribed own, uint8_t kind, dict names, int64_t time_ns) except -1:
    """A new subscription must not replay the messages that the old one has delivered.

    The names are in order of time. The time under None stands for all that have been forgotten.
    """
    if own.left is None:
        own.left = {}
    cdef dict times = own.left.setdefault(kind, {})
    if len(times) >= LEFT_MAX:
        oldest = list(times)[:len(times) - <Py_ssize_t>LEFT_MAX // 2]
        times[None] = max([times.pop(name) for name in oldest] + [times.get(None, 0)])
    for name in names:
        times.pop(name, None)
        times[name] = time_ns
    return 0


cdef bint may_extend(Session session) noexcept:
    return (not session.attention & ~PIPELINED_ATTENTION
            and session.dispatcher.scan.length <= <size_t>PIPELINE_BYTES_MAX)


cdef Change new_change(Subscribers subscribers, Session session):
    cdef Change change = Change.__new__(Change)
    if session.subscribed is None:
        session.subscribed = Subscribed()
        subscribers.alone[session] = {session: None}
    change.session, change.by_kind = session, [{}, {}, {}]
    change.asked_ns = monotonic_time(session.asked_ns)
    return change


cdef set acknowledged_names(Subscribers subscribers, Session session, int kind):
    """A client's names before its queued changes."""
    cdef Change change
    cdef set names = set() if session.subscribed is None else set(session.subscribed.by_kind[kind])
    for change in reversed(subscribers.queued.get(session, ())):
        assert all([(name in names) == change.joins for name in change.by_kind[kind]])
        names.symmetric_difference_update(change.by_kind[kind])
    return names


@cython.final
cdef class Change:
    def __dealloc__(self):
        buffer_free(&self.replies)


@cython.final
cdef class Subscribers:
    def __cinit__(self):
        self.by_kind = [{}, {}, {}]
        self.alone = {}
        self.queued = {}
        self.event_names = set()

    cdef int put(self, uint8_t kind, bytes name, Session session, Change change) except -1:
        cdef dict names = self.by_kind[kind], receivers = names.get(name)
        if receivers is None:
            self.entry_bytes += subscription_bytes(name, 0)
            if may_match_events(kind, name):
                self.event_names.add((kind, name))
                count_event_name(self, session, name, 1)
        elif session not in receivers:
            self.entry_bytes += subscription_bytes(name, len(receivers))
            if len(receivers) == 1:
                receivers = names[name] = receivers.copy()
            receivers[session] = change
            return 0
        elif len(receivers) > 1:
            receivers[session] = change
            return 0
        names[name] = self.alone[session] if change is None else change.alone
        return 0

    cdef int remove(self, uint8_t kind, bytes name, Session session) except -1:
        cdef dict names = self.by_kind[kind], receivers = names[name]
        self.entry_bytes -= subscription_bytes(name, len(receivers) - 1)
        if len(receivers) > 1:
            del receivers[session]
            return 0
        discard(names, name)
        if may_match_events(kind, name):
            self.event_names.discard((kind, name))
            count_event_name(self, session, name, -1)
        return 0

    cdef Change begin(self, Session session, bytes word, list names, Buffer *out):
        cdef Verb verb = VERBS[word]
        cdef Change change = new_change(self, session)
        change.alone = {session: change}
        change.joins, change.is_sharded = verb.joins, verb.kind == TO_SHARD_CHANNEL
        execute(self, change, verb, names, out)
        update_mode(session)
        return change

    cdef Change begin_queued(self, Session session):
        cdef Change change = new_change(self, session)
        change.is_queued = True
        return change

    cdef Py_ssize_t extend(self, Change change, const char *data, size_t n) except -1:
        cdef Session session = change.session
        cdef DispatcherBase dispatcher = session.dispatcher
        cdef Scan *found = &dispatcher.scan
        cdef const CommandSpec *spec
        cdef const char *raw
        cdef Progress progress
        cdef size_t at = 0
        cdef int32_t id
        cdef int64_t asked_ns, started_ns, ended_ns = clock_ns(CLOCK_MONOTONIC)
        cdef Verb verb = None
        cdef list args, names
        n = 0 if session.attention & ~PIPELINED_ATTENTION else min(n, <size_t>PIPELINE_BYTES_MAX)
        while at < n:
            memset(&progress, 0, sizeof(progress))
            if scan(found, &progress, &dispatcher.limits, data + at, n - at) != SCAN_COMMAND:
                break
            raw = <const char *>found.inline_.data if found.is_inline else data + at
            id = dispatcher.table.lookup(raw, found.spans, found.argc) if found.argc else -1
            if id < 0 or not dispatcher.table.specs[id].flags & FLAG_PUBSUB:
                break
            spec = &dispatcher.table.specs[id]
            if verb is None or id != session.last_command:
                verb = VERBS.get(dispatcher.table.table.by_id[id].name.lower().encode())
            if (verb is None or spec.renamed or not takes(spec, found.argc)
                    or not is_permitted(session, spec, raw)):
                break
            args = session._arguments(raw)
            names = args[1:]
            asked_ns = session._arrival(raw + found.length)
            if asked_ns != session.asked_ns:
                session.asked_ns, change.asked_ns = asked_ns, monotonic_time(asked_ns)
            if at == 0 and change.is_queued:
                change.joins, change.is_sharded = verb.joins, verb.kind == TO_SHARD_CHANNEL
            if not fits(change, verb, names) or (
                    change.is_sharded and is_redirected(session, spec, raw, names)):
                break
            if session.attention & ATTENTION_FEED:
                note_command(session, spec, raw)
                dispatcher.feed.settle()
            at += found.length
            session.last_command = id
            execute(self, change, verb, names, &change.replies)
            started_ns, ended_ns = ended_ns, clock_ns(CLOCK_MONOTONIC)
            session._count_here(id, ended_ns - started_ns, args)
        update_mode(session)
        return at

    cdef int complete(self, Change change, int64_t time_ns) except -1:
        cdef Session session = change.session
        cdef dict names, receivers
        cdef uint8_t kind
        for kind in range(3):
            names = change.by_kind[kind]
            for name in names:
                receivers = (<dict>self.by_kind[kind]).get(name)
                if change.is_queued or (
                        receivers is not None and receivers.get(session) is change):  # or it left
                    settle(self, kind, name, session, change.joins)
            if names and not change.joins and session.subscribed is not None:
                remember_left(session.subscribed, kind, names, time_ns)
        change.alone = None     # a reference cycle
        return 0

    @property
    def memory(self):
        """The estimated size in bytes. O(1)"""
        return self.entry_bytes + sum([sys.getsizeof(names) for names in self.by_kind if names])

    def check(self):
        """Raise AssertionError if an invariant is broken. O(subscriptions)"""
        cdef Session session
        cdef Change change
        cdef int64_t size = 0
        cdef dict acknowledged = {}
        assert all(self.queued.values()) and self.queued.keys() <= self.alone.keys()
        for session, receivers in self.alone.items():
            assert receivers == {session: None}
            for kind in range(3):
                own = acknowledged[session, kind] = acknowledged_names(self, session, kind)
                assert all([session in self.by_kind[kind][name] for name in own])
        for kind, names in enumerate(self.by_kind):
            for name, receivers in names.items():
                assert receivers
                assert ((kind, name) in self.event_names) == may_match_events(kind, name)
                for others, (session, change) in enumerate(receivers.items()):
                    size += subscription_bytes(name, others)
                    own = acknowledged.get((session, kind), ())
                    assert (name in own) == (change is None or change.joins)
        assert size == self.entry_bytes
        assert self.removal_names == sum([matches_only_removals(n) for _, n in self.event_names])
