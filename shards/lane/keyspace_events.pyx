"""Keyspace events; see keyspace_events.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint32_t
from libc.string cimport memcpy, memset, strlen

from protocol.buffer cimport buffer_append, buffer_free, buffer_reserve
from protocol.envelope cimport TO_CHANNEL
from protocol.native cimport likely, unlikely
from protocol.numbers cimport format_int64
from shards.keyspace.store cimport LISTEN_CHANGED, LISTEN_REMOVED
from shards.lane.channels cimport Channels, Member
from shards.lane.effects cimport (
    LISTEN_OVERWRITES, effects_attach, effects_detach, event_class, event_name, event_named,
    logical_database,
)
from shards.lane.events cimport (
    CLASS_EVICTED, CLASS_EXPIRED, CLASS_GENERIC, CLASS_HASH, CLASS_KEY_MISS, CLASS_LIST, CLASS_NEW,
    CLASS_OVERWRITTEN, CLASS_SET, CLASS_STREAM, CLASS_STRING, CLASS_TYPE_CHANGED, CLASS_ZSET,
)
from shards.lane.module_events cimport CLASS_MODULE

cdef dict CLASSES = {
    "g": CLASS_GENERIC, "$": CLASS_STRING, "l": CLASS_LIST, "s": CLASS_SET, "h": CLASS_HASH,
    "z": CLASS_ZSET, "x": CLASS_EXPIRED, "e": CLASS_EVICTED, "t": CLASS_STREAM, "d": CLASS_MODULE,
}
CLASSES["A"] = sum(CLASSES.values())
CLASSES.update(m=CLASS_KEY_MISS, n=CLASS_NEW, o=CLASS_OVERWRITTEN, c=CLASS_TYPE_CHANGED)


cdef void on_changed(void *owner, Store *store, const Key *key, Event event,
                     int64_t count) noexcept nogil:
    if (<EventHook *>owner).classes & event_class(event):
        tell((<EventHook *>owner).events, store, key, event)


cdef void tell(void *events, Store *store, const Key *key, Event event) noexcept with gil:
    (<KeyspaceEvents>events).tell(store, key, event)


@cython.final
@cython.no_gc_clear
cdef class KeyspaceEvents:
    def __cinit__(self, Keyspace keyspace not None, Channels channels not None):
        self.keyspace = keyspace
        self.channels = channels
        channels.on_events = self.attach
        memset(&self.consumer, 0, sizeof(Consumer))
        self.hook.events = <void *>self
        self.consumer.owner = &self.hook
        self.consumer.changed = on_changed

    def __dealloc__(self):
        if self.attached and self.keyspace.store.hooks.effects != NULL:
            effects_detach(self.keyspace.store, &self.consumer)
        buffer_free(&self.channel)

    def set_classes(self, str letters not None):
        """Publish these from now on: the letters of notify-keyspace-events."""
        self.by_key = "K" in letters
        self.by_event = "E" in letters
        self.hook.classes = 0
        for letter in letters:
            self.hook.classes |= <uint32_t>CLASSES.get(letter, 0)
        if self.attached:       # what the consumer wants is read when it attaches
            effects_detach(self.keyspace.store, &self.consumer)
            self.attached = False
        self.consumer.wants = LISTEN_CHANGED
        if self.hook.classes & (CLASS_OVERWRITTEN | CLASS_TYPE_CHANGED):
            self.consumer.wants |= LISTEN_REMOVED | LISTEN_OVERWRITES
        self.attach()

    def attach(self):
        """Listen to what happens while there is somebody to tell."""
        cdef bint wanted = self.hook.classes and (
            (self.by_key and self.channels.key_names)
            or (self.by_event and self.channels.event_names))
        if wanted == self.attached:
            return
        if wanted:
            effects_attach(self.keyspace.store, &self.consumer)
        else:
            effects_detach(self.keyspace.store, &self.consumer)
        self.attached = wanted

    def announce(self, uint32_t database, bytes key not None, bytes event not None):
        """Publish an event for a key of any shard, with no other effect."""
        cdef Key native = self.keyspace.key(key, database)
        on_changed(&self.hook, self.keyspace.store, &native, event_named(event), 0)

    def capture(self, function, *args):
        """Call a function, and return the database, key and name of its events, unpublished."""
        self.captured = []
        try:
            function(*args)
            return self.captured
        finally:
            self.captured = None

    cdef int tell(self, Store *store, const Key *key, Event event) except -1:
        cdef uint32_t database = logical_database(store, key.database), i
        cdef Channels channels = self.channels
        cdef Audience *audience
        cdef Member *member
        cdef const char *name
        if unlikely(self.captured is not None):
            self.captured += b"%d" % database, key.data[:key.length], <bytes>event_name(event)
            return 0
        if self.by_key and channels.key_names:
            name = event_name(event)
            self.name_channel(b"__keyspace@", database, key.data, key.length)
            channels.publish(
                TO_CHANNEL, self.channel.data, self.channel.used, name, strlen(name), True)
        if self.by_event and channels.event_names and event >= EVENT_COUNT:
            name = event_name(event)    # a module's, whose audience is not cached
            self.name_channel(b"__keyevent@", database, name, strlen(name))
            channels.publish(
                TO_CHANNEL, self.channel.data, self.channel.used, key.data, key.length, True)
        elif self.by_event and channels.event_names:
            audience = &self.audiences[<int>event]
            if unlikely(audience.version != channels.version or audience.database != database):
                self.find_audience(audience, database, event)
            if unlikely(audience.count > AUDIENCE_MAX):
                channels.publish(
                    TO_CHANNEL, audience.channel, audience.length, key.data, key.length, True)
                return 0
            for i in range(audience.count):
                member = &channels.members[audience.members[i]]
                if likely(not member.overrun and not member.neighbour):
                    channels._append(member, TO_CHANNEL, 0, audience.channel, audience.length,
                                     key.data, key.length)
        return 0

    cdef int name_channel(self, const char *kind, uint32_t database, const char *name,
                          size_t n) except -1:
        cdef Buffer *channel = &self.channel
        channel.used = 0
        buffer_append(channel, kind, 11)
        channel.used += <size_t>format_int64(buffer_reserve(channel, 24), database)
        buffer_append(channel, b"__:", 3)
        buffer_append(channel, name, n)
        return 0

    cdef int find_audience(self, Audience *audience, uint32_t database, Event event) except -1:
        """Look up who hears an event of this database. O(patterns + members)"""
        cdef Channels channels = self.channels
        cdef const char *name = event_name(event)
        cdef uint32_t i
        self.name_channel(b"__keyevent@", database, name, strlen(name))
        assert self.channel.used <= CHANNEL_BYTES_MAX
        memcpy(audience.channel, self.channel.data, self.channel.used)
        audience.length = <uint32_t>self.channel.used
        audience.count = 0
        channels.find_receivers(TO_CHANNEL, audience.channel, audience.length)
        for i in range(channels.count):
            if channels.members[i].receives:
                channels.members[i].receives = False
                if audience.count < AUDIENCE_MAX:
                    audience.members[audience.count] = i
                audience.count += 1
        audience.database = database
        audience.version = channels.version
        return 0
