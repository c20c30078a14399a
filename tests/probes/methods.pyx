"""Calls the C methods of extension types, which Python cannot reach."""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint32_t, uint64_t, uint8_t
from libc.string cimport memcpy, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport ForwardEntry
from protocol.slots cimport key_slot
from sessions.core.session cimport Session
from sessions.stats.feed cimport Feed
from shards.execution.state.blocking cimport LINK_PORT
from shards.execution.state.tracking cimport LIMITED_AT_ONCE, Told, Tracking, remember
from shards.execution.undo.undo cimport Undo
from shards.inspect.hot_keys cimport HotKeys
from shards.inspect.survey cimport Survey
from shards.keyspace.keyspace cimport EXPIRE_KEEP, Entry, Keyspace, entry_string, store_hash
from shards.keyspace.store cimport Key, store_set_integer, store_set_range
from shards.lane.channels cimport Channels, Member
from shards.lane.recent cimport Recent


def hot_note_key(HotKeys hot, uint32_t database, bytes key not None, uint64_t hash):
    """A command has this key."""
    hot.note(database, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), hash)


def hot_pass_time(HotKeys hot, double seconds, double stands_for):
    hot.age(seconds, stands_for)


def hot_entries(HotKeys hot):
    """{(database, key): (weight, error)}, in operations that count now. O(KEYS)"""
    return {
        hot.names[at]: (hot.weights[at] / hot.scale, hot.errors[at] / hot.scale)
        for at in range(hot.count)
    }


def survey_note_key(Survey survey, uint32_t database, bytes key not None):
    """A command has this first key; False: enough until the next `fold`."""
    cdef size_t n = PyBytes_GET_SIZE(key)
    return survey.note(database, PyBytes_AS_STRING(key), n, key_slot(PyBytes_AS_STRING(key), n))


def recent_add(Recent recent, int kind, bytes channel not None, bytes message not None, int64_t time_ns):
    cdef ForwardEntry entry
    memset(&entry, 0, sizeof(entry))
    entry.time_ns = time_ns
    entry.kind = kind
    entry.channel = <uint32_t>len(channel)
    entry.message = <uint32_t>len(message)
    recent.note(&entry, channel, message)


def recent_found(Recent recent, dict names not None, int64_t since):
    """`find`: (time, channel, message) each."""
    cdef Buffer out
    cdef ForwardEntry entry
    cdef size_t at = 0
    cdef list found = []
    memset(&out, 0, sizeof(out))
    recent.find(names, since, 0, &out)
    while at < out.used:
        memcpy(&entry, out.data + at, sizeof(ForwardEntry))
        at += sizeof(ForwardEntry)
        found.append((
            entry.time_ns, out.data[at:at + entry.channel],
            out.data[at + entry.channel:at + entry.channel + entry.message]))
        at += <size_t>entry.channel + entry.message
    buffer_free(&out)
    return found


def recent_take(Recent recent, uint64_t mark):
    return recent.take_since(mark)


def recent_end(Recent recent):
    return recent.mark()


def channels_subscribe(Channels channels, uint32_t member, uint8_t kind, bytes name not None, int64_t by):
    channels.change(member, kind, name, by)


def channels_take(Channels channels, uint32_t member):
    """What a member has yet to be sent, for tests."""
    cdef Member *found = channels._member(member)
    data = PyBytes_FromStringAndSize(found.out.data, found.out.used)
    found.out.used = 0
    found.due = False
    return data


def channels_leave(Channels channels, uint32_t member):
    channels.forget(member)


def feed_retract_all(Feed feed):
    feed.retract()


def feed_retract_all_but_last(Feed feed):
    feed.keep_last()


def set_integer(Keyspace keyspace, int database, bytes key, int64_t value,
                int64_t expire_ms=EXPIRE_KEEP) -> None:
    """Set a string to a number, its TTL kept unless another is given. O(1)"""
    cdef Key native = keyspace.key(key, database)
    store_set_integer(keyspace.store, &native, value, expire_ms)


def set_range(Keyspace keyspace, int database, bytes key, Py_ssize_t offset, bytes value not None) -> int:
    """Overwrite a part of a string, zeros before it if need be; returns the new length.

    Raises WRONGTYPE. O(len(value)) and what the string grows by.
    """
    cdef Key native = keyspace.key(key, database)
    if offset < 0:
        raise ValueError("offset is negative")
    keyspace.string_entry(&native, True)
    return store_set_range(keyspace.store, &native, offset, PyBytes_AS_STRING(value),
                           PyBytes_GET_SIZE(value))


def string_length(Keyspace keyspace, int database, bytes key, bint write=False) -> int:
    """The length of a string, 0 without the key. Raises WRONGTYPE. O(1)"""
    cdef Key native = keyspace.key(key, database)
    cdef Entry *entry = keyspace.string_entry(&native, write)
    cdef char scratch[24]
    cdef size_t n = 0
    if entry != NULL:
        entry_string(entry, scratch, &n)
    return n


def wants_input(Session session):
    return session.reads_on()


def kept_bytes(Undo undo):
    """The memory of all undo records in this shard."""
    return undo.keyspace.store.kept.bytes


def set_current_client(Tracking tracking, uint64_t id):
    tracking.table.current = id


def track(Tracking tracking, uint64_t id, uint32_t link, list keys):
    """The client has read these keys."""
    cdef uint64_t tracker = tracking.find(id, link), hash
    cdef bytes key
    for key in keys:
        hash = store_hash(tracking.table.store, key, len(key))
        remember(&tracking.table, hash, key, len(key), tracker)
    tracking.limit(LIMITED_AT_ONCE)


def take_invalidations(Tracking tracking, uint32_t link):
    """Remove and return the invalidation entries of a process."""
    cdef Told *told = &tracking.table.port if link == LINK_PORT else &tracking.table.told[link]
    buffer_append(&told.now, told.later.data, told.later.used)
    data = told.now.data[:told.now.used]
    told.now.used = told.later.used = 0
    return data
