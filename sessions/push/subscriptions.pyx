"""Subscriptions of the clients of one process; the contract is in subscriptions.pxd."""

import logging

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_Next
from cpython.memoryview cimport PyMemoryView_GET_BUFFER
from cpython.ref cimport PyObject
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.counters cimport COUNTER_START
from protocol.envelope cimport (
    MESSAGE_FORWARD, MESSAGE_READ, MESSAGE_SUBSCRIBE, FORWARD_KNOWN, FORWARD_LOST, FORWARD_MESSAGE,
    FORWARD_MISSED, FORWARD_SHARD_MESSAGE, RUN_REPLY_OFF, TO_CHANNEL, TO_PATTERN, TO_SHARD_CHANNEL,
    ForwardEntry, ForwardHeader, ReadHeader, SubscribeHeader, SubscriptionEntry,
)
from protocol.glob cimport glob_match
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, likely, unlikely
from protocol.native_knobs cimport Knob, at_least, knob
from protocol.reply cimport Reply, reply_bulk
from protocol.slots cimport key_slot
from sessions.buffers.output cimport (
    Output, Shared, output_append, output_append_shared, shared_new, shared_release,
)
from sessions.buffers.ring cimport ring_is_empty
from sessions.core.session cimport STATE_CLOSED, Session, Subscribed
from sessions.push.ordering cimport FORWARD_HOLD, FORWARD_LIFT, FORWARD_SERIAL, MessageOrder
from sessions.push.queued_changes cimport confirm_queued, enqueue, must_hold, output_before
from sessions.push.subscribers cimport Change, Subscribers, is_counted, may_extend, update_mode

cdef enum:
    MESSAGE_KEEP_BYTES = 65536
    GATHERED_MIN = 4            # clients: for fewer, messages are not gathered
    GATHERED_BYTES_MAX = 65536
    GATHERED_SHARED_MIN = 1024  # of what was gathered: a copy for each of many takes longer
    LAGGING_SHARED_MIN = 512    # for a subscriber with a backlog, which would keep its copy

# Subscribers share one copy of a message of this size.
cdef Knob SHARED_BYTES_MIN = knob("shared-message-bytes", 16384, lowest=32)

ORDER_CHECK_SECONDS = 0.25
"""Messages stop waiting for another shard's after two such periods without progress."""

logger = logging.getLogger("shardis")


@cython.final
@cython.internal
cdef class Entries:
    """The body of a subscribe message."""

    cdef Buffer data

    def __dealloc__(self):
        buffer_free(&self.data)

    cdef void add(self, uint8_t kind, bytes name, int32_t clients) noexcept:
        cdef SubscriptionEntry entry
        memset(&entry, 0, sizeof(entry))
        entry.clients, entry.length, entry.kind = clients, <uint32_t>len(name), kind
        buffer_append(&self.data, &entry, sizeof(entry))
        buffer_append(&self.data, PyBytes_AS_STRING(name), entry.length)

    cdef int add_change(self, Change change) except -1:
        cdef uint8_t kind
        for kind in range(3):
            for name in <dict>change.by_kind[kind]:
                self.add(kind, name, 1 if change.joins else -1)
        return 0

    cdef bytes to_bytes(self):
        return PyBytes_FromStringAndSize(self.data.data, self.data.used)

    cdef int send(self, dispatcher, shards, uint32_t number=0, int64_t since_ns=0) except -1:
        data = self.to_bytes()
        for shard in shards:
            dispatcher.send_subscriptions(shard, number, data, since_ns)
        return 0


cdef int64_t replay_start(Change change) except? -1:
    """Fix the time from which each new name gets missed messages. Returns the earliest, or 0."""
    cdef dict left = change.session.subscribed.left or {}, names, times
    cdef int64_t earliest = 0, since
    for kind, names in enumerate(change.by_kind):
        times = left.get(kind)
        for name, since in names.items():
            if since and times:
                since = max(since, <int64_t>times.get(name, times.get(None, 0)))
                names[name] = since
            if since and (earliest == 0 or since < earliest):
                earliest = since
    return earliest


cdef int add_missed(Change change, int64_t time_ns, bytes channel, bytes message,
                    list pushes) except -1:
    """Append (time, push) for each new name that gets a replayed message. O(patterns)"""
    cdef bytes push
    matches = [(<int>(TO_SHARD_CHANNEL if change.is_sharded else TO_CHANNEL), channel)]
    for name in <dict>change.by_kind[<int>TO_PATTERN]:
        if glob_match(name, PyBytes_GET_SIZE(name), channel, len(channel), False):
            matches.append((<int>TO_PATTERN, name))
    for kind, name in matches:
        if 0 < change.by_kind[kind].get(name, 0) <= time_ns:
            push = push_head(kind, name, channel) + bulk(message)
            pushes.append((time_ns, push if change.session.resp == 2 else b">" + push[1:]))
    return 0


cdef int number_change(Subscriptions self, Change change) except -1:
    self.number = (self.number + 1) & 0x7FFFFFFF or 1
    change.number = self.number
    self.changes[change.number] = change
    return 0


cdef int queue_change(Subscriptions self, Change change) except -1:
    """Even a change without names is sent: its confirmations need their place among messages."""
    cdef Entries entries = Entries()
    entries.add_change(change)
    number_change(self, change)
    change.missing = {0}
    change.since_ns = replay_start(change) if change.joins else 0
    self.dispatcher.queue_subscriptions(
        change.session, change.number, entries.to_bytes(), change.since_ns)
    return enqueue(self.subscribers, change)


cdef int finish_queued(Subscriptions self, Change change, int64_t time_ns) except -1:
    """The shard has applied a client's oldest queued change at this time, or has died."""
    cdef Session session = change.session
    cdef list pushes = change.held
    changes = self.subscribers.queued[session]
    oldest = changes.popleft()
    assert oldest is change
    del self.changes[change.number]
    self.channel = None
    if change.missed is not None:
        replay_start(change)    # an UNSUBSCRIBE in front of it may have completed since it was sent
        pushes = pushes or []
        for published_ns, channel, message in change.missed:
            add_missed(change, published_ns, channel, message, pushes)
    self.subscribers.complete(change, time_ns)
    if not changes:
        del self.subscribers.queued[session]
        update_mode(session)
        if session.state & STATE_CLOSED:
            self.leave(session)
    return confirm_queued(change, pushes)


cdef int send_change(Subscriptions self, Change change) except -1:
    """Leaving and rejoining changes no name, but must be confirmed after the counted messages."""
    cdef Entries entries = Entries()
    change.session.subscribed.change = None
    change.missing = set()
    entries.add_change(change)
    if entries.data.used or (not change.joins and any(change.session.subscribed.by_kind)):
        change.missing.update(self.dispatcher.hearing_shards())
        number_change(self, change)
        entries.send(self.dispatcher, list(change.missing), change.number,
                     replay_start(change) if change.joins else 0)
        for shard in range(self.order.shards if self.order.waiting else 0):
            if shard not in change.missing and self.order.confirm_last(shard, change.number):
                change.missing.add(shard)
    if not change.missing:
        self.dispatcher.host.loop.call_soon(self._finish_later, change)
    return 0


@cython.final
cdef class Subscriptions:
    def __cinit__(self, dispatcher, bint may_queue=False):
        self.dispatcher = dispatcher
        self.may_queue = may_queue
        self.subscribers = Subscribers()
        self.by_kind = self.subscribers.by_kind
        self.changes = {}
        self.order = MessageOrder()
        self.number = COUNTER_START
        self.speaking = set()

    def __dealloc__(self):
        for i in range(2):
            buffer_free(&self.forms[i])
            buffer_free(&self.gathered[i])

    # -- what a client hears

    def change(self, Session session not None, bytes word not None, list names not None,
               Reply reply not None):
        """Subscribe a client, or the opposite, and write the confirmations. O(names)

        `announce` is due.
        """
        self.channel = None
        self.speaks(session)
        cdef Change change = self.subscribers.begin(session, word, names, reply.out)
        session.subscribed.change = change
        if change.joins and session.subscribed.after_reply is None:
            session.subscribed.after_reply = []

    def announce(self, Session session not None, done, bint is_pipelined=False):
        """Tell the shards what `change` has changed. `done()` is called once they know, never now.

        The caller then answers the client, and lets `complete_barrier` send the rest.
        is_pipelined: leave the sending to `take_pipeline`, which the parser calls next.
        """
        cdef Change change = None if session.subscribed is None else session.subscribed.change
        if change is None:
            self.dispatcher.host.loop.call_soon(done)
            return
        change.done = done
        if not is_pipelined:
            send_change(self, change)

    def take_pipeline(self, Session session not None, memoryview rest not None):
        """Send a change together with the commands that follow it. Returns the bytes consumed."""
        cdef Change change = None if session.subscribed is None else session.subscribed.change
        cdef Py_buffer *view = PyMemoryView_GET_BUFFER(rest)
        if change is None:
            return 0
        consumed = self.subscribers.extend(change, <const char *>view.buf, view.len)
        send_change(self, change)
        return consumed

    def queue(self, Session session not None, memoryview rest not None):
        """Start a queued change with the scanned command, which begins `rest`.

        Returns the bytes consumed, or 0 if the command has to be a barrier.
        """
        cdef Py_buffer *view = PyMemoryView_GET_BUFFER(rest)
        if not (
            self.may_queue and may_extend(session) and not session.run_flags & RUN_REPLY_OFF
            # No message may overtake an invalidation, which has to wait for the reads behind it.
            and session.tracker is None and session.id not in self.dispatcher.trackers.targets
            and session.monitoring is None and self.dispatcher.may_queue_change(session)
        ):
            return 0
        self.speaks(session)
        cdef Change change = self.subscribers.begin_queued(session)
        consumed = self.subscribers.extend(change, <const char *>view.buf, view.len)
        if consumed:
            queue_change(self, change)
        return consumed

    def has_channel(self, bytes name not None):
        return name in self.by_kind[<int>TO_CHANNEL]

    def awaits_order(self, int64_t published_ns):
        """Whether a message from before this monotonic time waits for its turn. O(waiting)"""
        return any([waiter[0] <= published_ns for waiter in self.order.waiting])

    def has_queued(self, Session session not None):
        return session in self.subscribers.queued

    def confirm(self, Session session not None, bytes reply not None):
        """Answer a command that has changed what a client hears; even with CLIENT REPLY OFF."""
        cdef Subscribed mine = session.subscribed
        if mine is None or reply.startswith(b"-"):
            session.complete_barrier(reply)
            return
        mine.after_reply = [(0, reply), *(mine.after_reply or ())]
        session.complete_barrier(b"")

    def _finish_later(self, Change change):
        self._finish(change)

    cdef int _known(self, Change change, int32_t shard, int64_t time_ns) except -1:
        if change.is_queued:
            return finish_queued(self, change, time_ns)
        change.missing.discard(shard)
        if not change.missing:
            self._finish(change)
        return 0

    cdef int _finish(self, Change change) except -1:
        """All shards know: what the client hears from now on is no exception any more."""
        cdef Subscribed mine = change.session.subscribed
        self.changes.pop(change.number, None)
        self.channel = None
        self.subscribers.complete(change, clock_ns(CLOCK_MONOTONIC))
        if mine is not None and change.replies.used:
            replies = PyBytes_FromStringAndSize(change.replies.data, change.replies.used)
            mine.after_reply = [(0, replies), *(mine.after_reply or ())]
        change.done()
        return 0

    def leave(self, Session session not None):
        """A client has gone, or was reset: it hears nothing more. O(its subscriptions)"""
        cdef Subscribed mine = session.subscribed
        cdef Entries entries = Entries()
        cdef int kind
        if mine is None or session in self.subscribers.queued:     # then `finish_queued` calls it
            return
        self.channel = None
        self.speaking.discard(session)
        for kind in range(3):
            for name in <dict>mine.by_kind[kind]:
                self.subscribers.remove(kind, name, session)
                entries.add(kind, name, -1)
        del self.subscribers.alone[session]
        session.subscribed = None
        update_mode(session)
        if entries.data.used:
            entries.send(self.dispatcher, self.dispatcher.hearing_shards())

    def leave_slots(self, bytes slots not None):
        """These are another node's by now, a byte for each, 1: it is one. Who hears a shard channel
        of theirs hears it no more, and is told so. O(shard channels)"""
        cdef dict names = self.by_kind[<int>TO_SHARD_CHANNEL]
        cdef dict receivers
        cdef Entries entries = Entries()
        cdef const uint8_t *lost = <const uint8_t *>PyBytes_AS_STRING(slots)
        cdef bytes name
        self.release()
        for name in list(names):
            if not lost[key_slot(PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))]:
                continue
            receivers = names[name]
            for session, change in list(receivers.items()):
                if change is None or (<Change>change).joins:    # else it leaves by itself
                    self.subscribers.remove(TO_SHARD_CHANNEL, name, session)
                    end_shard_channel(session, name)
                    entries.add(TO_SHARD_CHANNEL, name, -1)
        if entries.data.used:
            self.channel = None
            entries.send(self.dispatcher, self.dispatcher.hearing_shards())

    # -- shards that come and go

    def shard_up(self, int32_t shard, bint awaited=False):
        """Tell a new incarnation all that this process wants to hear. O(subscriptions)

        `awaited`: it has had predecessors, and serves nobody before it has heard from everybody.
        """
        cdef int kind
        cdef Change change
        cdef Entries entries = Entries()
        self.order.skip(shard)
        for kind in range(3):
            for name, receivers in (<dict>self.by_kind[kind]).items():
                clients = 0
                for change in (<dict>receivers).values():
                    clients += change is None or change.joins
                if clients:
                    entries.add(kind, name, clients)
        for changes in self.subscribers.queued.values():
            for change in changes:
                entries.add_change(change)
        if entries.data.used or awaited:
            entries.send(self.dispatcher, [shard])

    def shard_down(self, int32_t shard):
        """What it has not answered yet, nobody waits for."""
        cdef Change change
        self.order.skip(shard)
        is_lost = self.order.drop_holds(shard)
        for change in list(self.changes.values()):
            if shard in change.missing and not self.order.confirm_last(shard, change.number):
                self._known(change, shard, clock_ns(CLOCK_MONOTONIC))
        if is_lost:     # their transactions may still commit
            self.close_all(f"shard {shard} was lost with messages for them")

    # -- messages

    cdef int take(self, int32_t shard, const char *data, size_t n) except -1:
        """Forward entries. Raises ValueError for what can't be right."""
        cdef ForwardEntry entry
        cdef size_t size
        while n:
            if unlikely(n < sizeof(ForwardEntry)):
                raise ValueError("truncated pub/sub entry header")
            memcpy(&entry, data, sizeof(ForwardEntry))
            size = <size_t>entry.channel + entry.message
            if unlikely(size > n - sizeof(ForwardEntry)):
                raise ValueError("pub/sub entry is longer than its message")
            data += sizeof(ForwardEntry)
            if entry.kind == FORWARD_SERIAL:
                self.order.received[shard] = entry.number
            elif entry.kind == FORWARD_HOLD:
                self.order.hold(shard, &entry, data)
            elif entry.kind == FORWARD_LIFT:
                self.order.lift(shard, entry.number)
            elif self.sorts or self.order.waiting:
                self.order.add(shard, &entry, data)
            else:
                self._entry(shard, &entry, data)
            data += size
            n -= sizeof(ForwardEntry) + size
        return 0

    def hear(self, int32_t shard, uint32_t epoch, bytes message not None):
        """A message of a shard, for processes that are told nothing else; `deliver_all` is due."""
        cdef const ForwardHeader *header = <const ForwardHeader *>PyBytes_AS_STRING(message)
        if (
            len(message) >= <Py_ssize_t>sizeof(ForwardHeader) and header.kind == MESSAGE_FORWARD
            and header.epoch == epoch
        ):
            self.take(
                shard, PyBytes_AS_STRING(message) + sizeof(ForwardHeader),
                len(message) - sizeof(ForwardHeader))

    def deliver_all(self):
        """`deliver`, for hosts in Python."""
        self.deliver()

    cdef int deliver(self) except -1:
        """Deliver, in publication order, what no message in flight can precede."""
        cdef ForwardEntry entry
        for _, shard, _, whole in self.order.take_ready():
            memcpy(&entry, PyBytes_AS_STRING(whole), sizeof(ForwardEntry))
            self._entry(shard, &entry, PyBytes_AS_STRING(whole) + sizeof(ForwardEntry))
        if unlikely(len(self.order.waiting) > 0) and not self.watches_order:
            self._check_order(-1, False)
        return 0

    def _check_order(self, int64_t delivered_ns, bint was_stalled):
        """Stop waiting for a shard that is stopped, or busy with a long command.

        It takes two checks, because the first may follow a pause of this process itself.
        """
        cdef bint is_stalled = delivered_ns == self.order.delivered_ns
        host = self.dispatcher.host
        if is_stalled and was_stalled:
            for shard in self.order.awaited():
                self.order.skip(shard)
            self.deliver()
            host.schedule_flush()
        self.watches_order = len(self.order.waiting) > 0
        if self.watches_order:
            host.loop.call_later(
                ORDER_CHECK_SECONDS, self._check_order, self.order.delivered_ns, is_stalled)

    cdef int _entry(self, int32_t shard, const ForwardEntry *entry, const char *body) except -1:
        cdef Change change
        if likely(entry.kind == FORWARD_MESSAGE or entry.kind == FORWARD_SHARD_MESSAGE):
            self.time_ns = entry.time_ns
            self.publish(
                entry.kind, body, entry.channel, body + entry.channel, entry.message, shard)
        elif entry.kind == FORWARD_KNOWN:
            change = self.changes.get(entry.number)
            if change is not None:
                self._known(change, shard, entry.time_ns)
        elif entry.kind == FORWARD_MISSED:
            change = self.changes.get(entry.number)
            if change is not None and change.session.subscribed is not None:
                self._catch_up(change, entry, body)
        elif entry.kind == FORWARD_LOST:
            self.close_all()
        return 0

    cdef int _catch_up(self, Change change, const ForwardEntry *entry, const char *body) except -1:
        """After the answer to its SUBSCRIBE, a client gets a message that was faster. O(names)"""
        cdef Subscribed mine = change.session.subscribed
        cdef bytes channel = body[:entry.channel]
        cdef bytes message = body[entry.channel:entry.channel + entry.message]
        if change.is_queued:
            change.missed = change.missed or []
            change.missed.append((entry.time_ns, channel, message))
        elif mine.after_reply is not None:      # else it was reset meanwhile
            add_missed(change, entry.time_ns, channel, message, mine.after_reply)
            mine.catches_up = True      # others may have come before it
        return 0

    def close_all(self, reason="this process fell behind and messages were dropped"):
        """Messages were lost: as in Redis, who can't keep up is closed."""
        cdef Session session
        sessions = {
            session for names in self.by_kind for found in (<dict>names).values()
            for session in <dict>found
        }
        if sessions:
            logger.warning("Disconnecting %d subscribers: %s", len(sessions), reason)
        for session in sessions:
            session.abort()

    cdef int publish(self, uint8_t kind, const char *channel, size_t n, const char *message,
                     size_t m, int32_t shard) except -1:
        """Push a message to its subscribers.

        O(receivers), and O(patterns) for another channel than the last one.
        """
        cdef Buffer *out = &self.forms[0]
        cdef bytes head
        cdef dict receivers
        if (
            self.channel is None or kind != self.channel_kind
            or n != <size_t>PyBytes_GET_SIZE(self.channel)
            or memcmp(channel, PyBytes_AS_STRING(self.channel), n) != 0
        ):
            self._find_audience(kind, channel, n)
        for head, receivers in self.audience:
            self.forms[0].used = self.forms[1].used = 0
            buffer_append(out, PyBytes_AS_STRING(head), PyBytes_GET_SIZE(head))
            reply_bulk(out, message, m)
            if len(receivers) >= GATHERED_MIN and self.gathers and self._gather(receivers):
                continue
            self.release()
            self._push(receivers, shard, self.forms)
        if unlikely(out.size > MESSAGE_KEEP_BYTES):
            buffer_free(&self.forms[0])
            buffer_free(&self.forms[1])
        return 0

    cdef bint _gather(self, dict receivers) except -1:
        """Keep the message for all of these, unless something else is to be sent to one. O(1)"""
        cdef size_t start = self.gathered[1].used
        cdef int i
        if len(self.audience) > 1 or at_least(self.forms[0].used, SHARED_BYTES_MIN):
            return False
        if not self._all_listen():
            return False
        if self.gathered_for is not receivers or start > GATHERED_BYTES_MAX:
            self.release()
            self.gathered_for = receivers
            start = 0
        for i in range(2):
            buffer_append(&self.gathered[i], self.forms[0].data, self.forms[0].used)
        self.gathered[1].data[start] = c">"
        return True

    cdef bint _all_listen(self) except -1:
        """Whether all clients that hear something have been answered all that they have sent."""
        cdef Session session
        while self.speaking:
            session = self.speaking.pop()
            if not (session.state & STATE_CLOSED) and (
                session.state or not ring_is_empty(&session.ring) or session.input.buffer.used
                or (session.subscribed is not None and session.subscribed.after_reply is not None)
            ):
                self.speaking.add(session)
                return False
        return True

    def speaks(self, Session session not None):
        """A client that hears something has sent something: its reply comes after what it heard."""
        if self.gathers:
            self.release()
            self.speaking.add(session)

    def settle(self):
        """Something else is about to be sent to a client that hears something."""
        self.release()

    cdef int release(self) except -1:
        """Put what was gathered into the receivers' outputs. O(receivers)"""
        cdef int i
        if self.gathered[0].used:
            self._push(self.gathered_for, -1, self.gathered)
            for i in range(2):
                self.gathered[i].used = 0
                if self.gathered[i].size > MESSAGE_KEEP_BYTES:
                    buffer_free(&self.gathered[i])
            self.gathered_for = None
        return 0

    cdef int _find_audience(self, uint8_t kind, const char *channel, size_t n) except -1:
        """Look up who hears a channel. O(patterns)"""
        cdef bytes name = PyBytes_FromStringAndSize(channel, n), pattern
        self.channel = None
        self.audience = []
        receivers = (<dict>self.by_kind[kind]).get(name)
        if receivers is not None:
            self.audience.append((push_head(kind, name, name), receivers))
        if kind == TO_CHANNEL:
            for pattern, receivers in (<dict>self.by_kind[<int>TO_PATTERN]).items():
                if glob_match(PyBytes_AS_STRING(pattern), PyBytes_GET_SIZE(pattern),
                              channel, n, False):
                    self.audience.append((push_head(TO_PATTERN, pattern, name), receivers))
        self.channel = name
        self.channel_kind = kind
        return 0

    cdef int _push(self, dict receivers, int32_t shard, Buffer *forms) except -1:
        """Put this into the outputs of the subscribers that the shard knows of.

        The second form is made when somebody wants it, unless it is there.
        """
        cdef PyObject *key = NULL
        cdef PyObject *value = NULL
        cdef Py_ssize_t position = 0
        cdef Session session
        cdef Output *output
        cdef Buffer *form
        cdef size_t shared_min = (
            <size_t>GATHERED_SHARED_MIN if forms == self.gathered else SHARED_BYTES_MIN.value)
        cdef bint may_share = len(receivers) > 1 and (
            forms[0].used >= LAGGING_SHARED_MIN or at_least(forms[0].used, SHARED_BYTES_MIN))
        cdef dict queued = self.subscribers.queued
        cdef Change change
        cdef Shared *shared[2]
        cdef int i
        shared[0] = shared[1] = NULL
        while PyDict_Next(receivers, &position, &key, &value):
            if unlikely(value != <PyObject *>None) and not is_counted(<Change>value, shard):
                continue
            session = <Session>key
            if unlikely(session.state & STATE_CLOSED):
                continue
            if unlikely(session.subscribed is None):
                continue                # it was reset while it left
            i = 0 if session.resp == 2 else 1
            form = &forms[i]
            if form.used == 0:
                buffer_append(form, forms[0].data, forms[0].used)
                form.data[0] = c">"
            if unlikely(session.subscribed.after_reply is not None):
                session.subscribed.after_reply.append(
                    (self.time_ns, PyBytes_FromStringAndSize(form.data, form.used)))
                continue
            if unlikely(session.after_barrier is not None):
                session.after_barrier.append(PyBytes_FromStringAndSize(form.data, form.used))
                continue
            if likely(ring_is_empty(&session.ring)) or session not in queued:
                output = session.push_output(shard)
            elif must_hold(change := queued[session][0], self.time_ns):
                change.held = change.held or []
                change.held.append((self.time_ns, form.data[:form.used]))
                continue
            else:
                output = output_before(change)
            if unlikely(may_share) and (output.first != NULL or form.used >= shared_min):
                if shared[i] == NULL:
                    shared[i] = shared_new(form.data, form.used)
                output_append_shared(output, shared[i])
            else:
                output_append(output, form.data, form.used)
        for i in range(2):
            if shared[i] != NULL:
                shared_release(shared[i])
        return 0

    @property
    def memory(self):
        """The estimated size of the subscriptions in bytes. O(1)"""
        return self.subscribers.memory

    @property
    def figures(self):
        """How many channels, patterns and shard channels are heard here."""
        return (
            len(self.by_kind[<int>TO_CHANNEL]), len(self.by_kind[<int>TO_PATTERN]),
            len(self.by_kind[<int>TO_SHARD_CHANNEL]))

    def check(self):
        """Raise AssertionError if an invariant is broken. O(all)"""
        self.order.check()
        self.subscribers.check()


cdef bytes bulk(bytes data):
    return b"$%d\r\n%b\r\n" % (len(data), data)


cdef bytes push_head(uint8_t kind, bytes name, bytes channel):
    """How a message begins, in RESP2, for who has subscribed to this name."""
    if kind == TO_PATTERN:
        return b"*4\r\n$8\r\npmessage\r\n" + bulk(name) + bulk(channel)
    return b"*3\r\n" + bulk(b"message" if kind == TO_CHANNEL else b"smessage") + bulk(channel)


def subscribe_message(uint32_t epoch, uint32_t number, bytes entries not None, int64_t since_ns=0):
    """What tells a shard of changes; it answers with `number` if that is not 0.

    `since_ns`: when the client had sent its SUBSCRIBE, in monotonic time, if that is known.
    """
    cdef SubscribeHeader header
    memset(&header, 0, sizeof(header))
    header.kind = MESSAGE_SUBSCRIBE
    header.epoch = epoch
    header.number = number
    header.since_ns = since_ns
    return PyBytes_FromStringAndSize(<const char *>&header, sizeof(header)) + entries


def read_message(uint32_t epoch, uint64_t n):
    """What tells a shard that so many bytes of its messages were read."""
    cdef ReadHeader header
    memset(&header, 0, sizeof(header))
    header.kind = MESSAGE_READ
    header.epoch = epoch
    header.bytes = n
    return PyBytes_FromStringAndSize(<const char *>&header, sizeof(header))


cdef int end_shard_channel(Session session, bytes name) except -1:
    """Let a client know that it has left a shard channel, without having asked for it."""
    cdef Subscribed mine = session.subscribed
    cdef dict heard = mine.by_kind[<int>TO_SHARD_CHANNEL]
    cdef bytes push
    del heard[name]
    update_mode(session)
    push = b"%b3\r\n$12\r\nsunsubscribe\r\n%b:%d\r\n" % (
        b"*" if session.resp == 2 else b">", bulk(name), len(heard))
    if mine.after_reply is not None:
        mine.after_reply.append((clock_ns(CLOCK_MONOTONIC), push))
    else:
        session.push_after_reads(-1, PyBytes_AS_STRING(push), PyBytes_GET_SIZE(push), NULL, 0)
    return 0
