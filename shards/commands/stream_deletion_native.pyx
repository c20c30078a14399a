"""Native handlers of XDELEX and XACKDEL in their usual form: `[policy] IDS count id ...`.

Errors, unusual IDs and long lists are left to stream_deletion.py.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memchr

from protocol.buffer cimport Buffer
from protocol.numbers cimport parse_int64
from protocol.reply cimport reply_header, reply_integer
from shards.commands.common_native cimport is_word, reply_wrong_type
from shards.keyspace.entry cimport TYPE_STREAM, Entry, entry_pointer, entry_type
from shards.keyspace.store cimport store_pool, store_write
from shards.lane.effects cimport log_argument
from shards.lane.events cimport EVENT_GROUP_STATE, EVENT_XDEL
from shards.lane.handler cimport (
    NATIVE_DECLINED, NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed, shard_log,
    shard_log_arg, shard_logs,
)
from shards.types.idtree cimport Id
from shards.types.stream cimport (
    Group, NamePlace, Stream, names_next, pending_find, stream_acknowledge, stream_delete,
    stream_group,
)
from shards.views.stream cimport format_id

cdef enum:
    IDS_MAX = 256
    ID_BYTES_MAX = 48

cdef enum Outcome:              # the reply for each ID
    NOT_FOUND = -1
    DELETED = 1
    STILL_REFERENCED = 2

cdef enum Policy:
    KEEP_REFERENCES
    DELETE_REFERENCES
    ONLY_ACKNOWLEDGED

cdef struct IdList:
    uint32_t count
    Id ids[IDS_MAX]


cdef bint parse_id(const Arg *arg, Id *id) noexcept nogil:
    """`ms-sequence`, both in their shortest form and below 2^63."""
    cdef const char *dash = <const char *>memchr(arg.data, c"-", arg.length)
    cdef int64_t ms = 0, sequence = 0
    if dash == NULL:
        return False
    cdef size_t n = <size_t>(dash - arg.data)
    if not (parse_int64(arg.data, n, &ms) and parse_int64(dash + 1, arg.length - n - 1, &sequence)):
        return False
    id[0] = Id(<uint64_t>ms, <uint64_t>sequence)
    return sequence >= 0


cdef bint parse_request(const Argv *argv, uint32_t at, Policy *policy,
                        IdList *named) noexcept nogil:
    cdef const Arg *word = &argv.args[at]
    cdef int64_t count = 0
    cdef uint32_t i
    policy[0] = KEEP_REFERENCES
    if is_word(word, b"delref", 6):
        policy[0] = DELETE_REFERENCES
    elif is_word(word, b"acked", 5):
        policy[0] = ONLY_ACKNOWLEDGED
    at += policy[0] != KEEP_REFERENCES or is_word(word, b"keepref", 7)
    if not (at + 2 < argv.argc and is_word(&argv.args[at], b"ids", 3)
            and parse_int64(argv.args[at + 1].data, argv.args[at + 1].length, &count)
            and count == <int64_t>(argv.argc - at - 2) and count <= IDS_MAX):
        return False
    named.count = <uint32_t>count
    for i in range(named.count):
        if not parse_id(&argv.args[at + 2 + i], &named.ids[i]):
            return False
    return True


cdef void log_ids(Shard *shard, const IdList *listed) noexcept nogil:
    cdef char text[ID_BYTES_MAX]
    cdef uint32_t i
    for i in range(listed.count):
        log_argument(shard.store, text, <size_t>format_id(text, listed.ids[i]))


cdef void acknowledge(Shard *shard, const Argv *argv, Stream *stream, Group *group,
                      const IdList *named, Outcome *outcomes, bint is_required) noexcept nogil:
    """Acknowledge the IDs still to be deleted. If required, those not pending are not found."""
    cdef IdList done
    cdef uint32_t i
    done.count = 0
    for i in range(named.count):
        if outcomes[i] != DELETED:
            continue
        if stream_acknowledge(
                store_pool(shard.store, argv.key.database), stream, group, named.ids[i]):
            done.ids[done.count] = named.ids[i]
            done.count += 1
        elif is_required:
            outcomes[i] = NOT_FOUND
    if done.count and shard_logs(shard):
        shard_log(shard, 3 + done.count, b"XACK", 4)
        shard_log_arg(shard, &argv.args[1])
        log_argument(shard.store, group.named.name, group.named.length)
        log_ids(shard, &done)
    shard_changed(shard, &argv.key, EVENT_GROUP_STATE, done.count)


cdef bint is_needed(const Group *group, Id id) noexcept nogil:
    """Whether a group has yet to read or to acknowledge an entry."""
    if id.ms > group.last_id.ms or (
            id.ms == group.last_id.ms and id.sequence > group.last_id.sequence):
        return True
    return pending_find(group, id) != NULL


cdef void apply_policy(Shard *shard, const Argv *argv, Stream *stream, Policy policy,
                       const IdList *named, Outcome *outcomes) noexcept nogil:
    """O(groups) for each ID."""
    cdef NamePlace place = NamePlace(0, 0)
    cdef Group *group = <Group *>names_next(&stream.groups, &place)
    cdef uint32_t i
    while group != NULL:
        if policy == DELETE_REFERENCES:
            acknowledge(shard, argv, stream, group, named, outcomes, False)
        else:
            for i in range(named.count):
                if outcomes[i] == DELETED and is_needed(group, named.ids[i]):
                    outcomes[i] = STILL_REFERENCED
        group = <Group *>names_next(&stream.groups, &place)


cdef int delete_entries(Shard *shard, const Argv *argv, Buffer *out, bint has_group) noexcept:
    """With a group, only entries that are pending in it are acknowledged and deleted."""
    cdef IdList named, deleted
    cdef Outcome outcomes[IDS_MAX]
    cdef Policy policy
    cdef Stream *stream = NULL
    cdef Group *group = NULL
    cdef uint32_t i
    if not parse_request(argv, 2 + has_group, &policy, &named):
        return NATIVE_DECLINED
    cdef Entry *entry = store_write(shard.store, &argv.key)
    if entry != NULL:
        if entry_type(entry) != TYPE_STREAM:
            return reply_wrong_type(out)
        stream = <Stream *>entry_pointer(entry)
        if has_group:
            group = stream_group(stream, argv.args[2].data, argv.args[2].length)
    cdef bint found = group != NULL if has_group else stream != NULL
    for i in range(named.count):
        outcomes[i] = DELETED if found else NOT_FOUND
    if group != NULL:
        acknowledge(shard, argv, stream, group, &named, outcomes, True)
    if found and policy != KEEP_REFERENCES:
        apply_policy(shard, argv, stream, policy, &named, outcomes)

    deleted.count = 0
    reply_header(out, c"*", named.count)
    for i in range(named.count):
        if outcomes[i] == DELETED:
            if stream_delete(store_pool(shard.store, argv.key.database), stream, &named.ids[i], 1):
                deleted.ids[deleted.count] = named.ids[i]
                deleted.count += 1
            elif not has_group:
                outcomes[i] = NOT_FOUND
        reply_integer(out, outcomes[i])
    if deleted.count and shard_logs(shard):
        shard_log(shard, 2 + deleted.count, b"XDEL", 4)
        shard_log_arg(shard, &argv.args[1])
        log_ids(shard, &deleted)
    shard_changed(shard, &argv.key, EVENT_XDEL, deleted.count)
    return NATIVE_DONE


cdef int xdelex(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return delete_entries(shard, argv, out, False)


cdef int xackdel(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return delete_entries(shard, argv, out, True)


def register(NativeLane lane):
    """Add these native handlers to a shard's lane."""
    lane.add("XDELEX", xdelex)
    lane.add("XACKDEL", xackdel)
