"""Clients of this process that track keys; the contract is in tracking.pxd."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport (
    INVALID_ALL, INVALID_BROADCAST, INVALID_KEY, INVALID_WATCH, InvalidationEntry,
)
from protocol.native cimport likely, unlikely
from protocol.reply cimport reply_bulk, reply_header
from sessions.core.session cimport (
    ATTENTION_CACHING, ATTENTION_SUBSCRIBED, TRACKING_BCAST, TRACKING_BROKEN, TRACKING_CACHING,
    TRACKING_NOLOOP, TRACKING_ON, TRACKING_OPTIN, TRACKING_OPTOUT, Session,
)
from sessions.push.observers cimport OBSERVES_KEYS, set_observed

cdef enum:
    PAYLOAD_KEEP_BYTES = 65536

NAMES = {
    "on": TRACKING_ON, "bcast": TRACKING_BCAST, "optin": TRACKING_OPTIN, "optout": TRACKING_OPTOUT,
    "caching": TRACKING_CACHING, "noloop": TRACKING_NOLOOP, "broken_redirect": TRACKING_BROKEN,
}
cdef dict FLAGS = NAMES
cdef bytes NULL2 = b"$-1\r\n"
cdef bytes NULL3 = b"_\r\n"


@cython.final
cdef class Trackers:
    def __cinit__(self, dispatcher, int32_t shards):
        self.dispatcher = dispatcher
        self.by_id = {}
        self.watching = {}
        self.prefixes = {}
        self.flushes = {}
        self.routes = {}
        self.targets = {}
        self.shards = shards

    def __dealloc__(self):
        buffer_free(&self.payload)

    def set_shards(self, int32_t shards):
        """There are so many shards from now on."""
        if self.flushes:
            self.forget_all()       # nobody knows any more who has yet to tell of these
        self.shards = shards

    # -- CLIENT TRACKING

    def set(self, Session session not None, flags, tracker):
        """Let a client track from now on. `flags`: of NAMES; `tracker`: what it has said."""
        cdef uint8_t bits = 0
        for name in flags:
            bits |= <int>FLAGS[name]
        if session.tracking & TRACKING_BCAST and not bits & TRACKING_BCAST:
            self._leave_prefixes(session)
        # A CACHING that was said holds, as in Redis.
        session.tracking = bits | TRACKING_ON | (session.tracking & TRACKING_CACHING)
        session.tracker = tracker
        self.by_id[session.id] = session
        set_observed(session.rules, OBSERVES_KEYS, True)
        for prefix in tracker.prefixes:
            self.prefixes.setdefault(prefix, {})[session] = None
        session.decide_tracks()

    def stop(self, Session session not None):
        """A client tracks no more. Shards still think so, if that changes `wanted`."""
        if session.tracking & TRACKING_BCAST:
            self._leave_prefixes(session)
        session.tracking = 0
        self.by_id.pop(session.id, None)
        set_observed(session.rules, OBSERVES_KEYS, len(self.by_id) > 0)
        session.decide_tracks()

    def leave(self, Session session not None, bint gone=False):
        """The same for one that was reset or has gone; shards are told."""
        if session.tracker is None:
            return
        before = self.wanted
        self.stop(session)
        if gone:
            session.tracker = None
        self.dispatcher.host.tracking_ended(session.id if gone else 0, self.wanted != before)

    cdef int _leave_prefixes(self, Session session) except -1:
        for prefix in session.tracker.prefixes:
            sessions = self.prefixes[prefix]
            del sessions[session]
            if not sessions:
                del self.prefixes[prefix]
        session.tracker.prefixes = []
        return 0

    @property
    def wanted(self):
        """What shards have to know, as arguments of SHARDIS.LISTEN. O(prefixes)"""
        return [b"1" if self.by_id else b"0", *sorted(self.prefixes)]

    def add_target(self, Session session not None):
        """Another client redirects its invalidations to this one."""
        self.targets[session.id] = session

    def cache_next(self, Session session not None):
        """CLIENT CACHING: it is about what the next command reads."""
        session.tracking |= TRACKING_CACHING
        session.attention |= ATTENTION_CACHING
        session.decide_tracks()

    def flags_of(self, Session session not None):
        """The names of NAMES that hold for a client, in the order of CLIENT TRACKINGINFO."""
        return [name for name, flag in FLAGS.items() if session.tracking & <int>flag]

    # -- what shards tell

    cdef int take(self, int32_t shard, const char *data, size_t n) except -1:
        """Invalidation entries. Raises ValueError for what can't be right."""
        cdef InvalidationEntry entry
        cdef const char *key
        cdef const char *ids
        cdef uint32_t i
        cdef uint64_t id
        cdef Session session
        cdef dict changed = None
        while n:
            if unlikely(n < sizeof(entry)):
                raise ValueError("truncated invalidation header")
            memcpy(&entry, data, sizeof(entry))
            key = data + sizeof(entry)
            n -= sizeof(entry)
            if unlikely(<size_t>entry.length + <size_t>entry.clients * sizeof(uint64_t) > n):
                raise ValueError("invalidation is longer than its message")
            ids = key + entry.length
            data = ids + entry.clients * sizeof(uint64_t)
            n -= entry.length + entry.clients * sizeof(uint64_t)
            if likely(entry.kind == INVALID_KEY):
                self.payload.used = 0
                buffer_append(&self.payload, b"*1\r\n", 4)
                reply_bulk(&self.payload, key, entry.length)
                for i in range(entry.clients):
                    memcpy(&id, ids + i * sizeof(uint64_t), sizeof(uint64_t))
                    found = self.by_id.get(id)
                    if found is None:
                        continue
                    session = <Session>found
                    if session.tracking & TRACKING_BCAST or (
                        session.tracking & TRACKING_NOLOOP and id == entry.changed_by
                    ):
                        continue
                    self._tell(session, shard)
            elif entry.kind == INVALID_BROADCAST:
                if changed is None:
                    changed = {}
                changed[PyBytes_FromStringAndSize(key, entry.length)] = entry.changed_by
            elif entry.kind == INVALID_ALL:
                self._flushed(shard, entry.transaction)
            elif entry.kind == INVALID_WATCH:
                for i in range(entry.clients):
                    memcpy(&id, ids + i * sizeof(uint64_t), sizeof(uint64_t))
                    found = self.watching.get(id)
                    if found is not None:
                        (<Session>found).watched_changed = True
        if changed is not None:
            self._broadcast(changed, shard)
        if unlikely(self.payload.size > PAYLOAD_KEEP_BYTES):
            buffer_free(&self.payload)
        return 0

    cdef int _broadcast(self, dict changed, int32_t shard) except -1:
        """Tell of changed keys, given with who has changed them, by prefix. O(prefixes * keys)"""
        cdef Session session
        cdef list keys = sorted(changed)
        for prefix in sorted(self.prefixes):
            found = [key for key in keys if key.startswith(prefix)]
            if not found:
                continue
            for session in list(self.prefixes[prefix]):
                mine = found
                if session.tracking & TRACKING_NOLOOP:
                    mine = [key for key in found if changed[key] != session.id]
                if session.permissions.limited:
                    mine = [key for key in mine if session.permissions.may_read_key(key)]
                if not mine:
                    continue
                self.payload.used = 0
                reply_header(&self.payload, c"*", len(mine))
                for key in mine:
                    reply_bulk(&self.payload, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
                self._tell(session, shard)
        return 0

    cdef int _flushed(self, int32_t shard, uint64_t transaction) except -1:
        """All keys of a database have gone: in this shard alone, or in all, as one transaction.

        Clients are told once, when all shards have told of it: they may get answers before.
        """
        cdef list counts
        if transaction:
            counts = self.flushes.setdefault(transaction, [0] * self.shards)
            counts[shard] += 1
            if not all(counts):
                return 0
            counts[:] = [count - 1 for count in counts]
            if not any(counts):
                del self.flushes[transaction]
        return self._forget_all()

    cdef int _forget_all(self) except -1:
        cdef Session session
        cdef bytes null
        for session in list(self.by_id.values()):
            null = NULL2 if session.resp == 2 else NULL3
            self.payload.used = 0
            buffer_append(&self.payload, PyBytes_AS_STRING(null), PyBytes_GET_SIZE(null))
            self._tell(session, -1)
        return 0

    def forget_all(self):
        """Let clients forget what they keep: nobody knows what they have missed. O(clients)"""
        self.flushes.clear()
        self._forget_all()

    # -- what clients are told

    cdef int _tell(self, Session session, int32_t shard) except -1:
        """Send a client the payload, or to whom it redirects that."""
        if unlikely(session.tracker.redirect):
            payload = PyBytes_FromStringAndSize(self.payload.data, self.payload.used)
            if not session.tracker.send(payload):
                self.redirection_broken(session)
            return 0
        if likely(session.resp > 2):
            session.push_after_reads(
                shard, b">2\r\n$10\r\ninvalidate\r\n", 21, self.payload.data, self.payload.used)
        return 0

    def redirection_broken(self, Session session not None):
        """Whom a client redirects to has gone."""
        cdef bytes message
        session.tracking |= TRACKING_BROKEN
        if session.resp > 2:
            message = b">2\r\n$21\r\ntracking-redir-broken\r\n:%d\r\n" % session.tracker.redirect
            session.push_after_reads(
                -1, PyBytes_AS_STRING(message), PyBytes_GET_SIZE(message), NULL, 0)

    def deliver(self, Session session not None, bytes payload not None):
        """Another client's message comes to this one, which in RESP2 must be a subscriber."""
        cdef bytes head
        if session.resp > 2:
            head = b">2\r\n$10\r\ninvalidate\r\n"
        elif session.attention & ATTENTION_SUBSCRIBED:
            head = b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n"
        else:
            return
        session.push_after_reads(
            -1, PyBytes_AS_STRING(head), PyBytes_GET_SIZE(head), PyBytes_AS_STRING(payload),
            PyBytes_GET_SIZE(payload))

