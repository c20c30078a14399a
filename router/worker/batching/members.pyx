"""See members.pxd."""

from protocol.commands import F, Place
from protocol.probes import ENDS_EXEC, IN_EXEC, MAY_BLOCK, STANDALONE

cimport cython
from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcmp

from protocol.cross cimport CROSS_LOCAL
from protocol.envelope cimport CommandHeader
from protocol.native cimport unlikely
from protocol.native_knobs cimport Knob, exceeds, knob
from protocol.reply cimport Reply
from protocol.resp cimport Scan, Span
from protocol.slots cimport key_slot
from protocol.table cimport EXTRACT_MIGRATE, KEYS_NONE, CommandSpec, takes
from protocol.value_checks cimport reads_value
from router.worker.dispatch.batches cimport Batches
from router.worker.dispatch.move_guard cimport some_move_is_blocked, targets_used
from router.worker.dispatch.state cimport WorkerState
from sessions.buffers.input cimport input_data, input_size, input_skip
from sessions.buffers.queue cimport CommandQueue, split_command
from sessions.core.admission cimport is_permitted
from sessions.core.session cimport ATTENTION_ACL, ATTENTION_FEED, STATE_BARRIER, Session

cdef enum:
    KEYS_MAX = 4096                 # of one command
    COMMANDS_MAX = 64               # of a pipeline
    PLAIN_COMMANDS_MAX = 8          # in a row, between two of a pipeline that need a batch
    SHARD_SWITCHES_MIN = 3          # in a pipeline; their round trips cost as much as a batch
    RECENT_KEYS_MAX = 16            # that `repeats_keys` compares with

# Of a command or EXEC, which then fills a batch by itself.
cdef Knob REQUEST_BYTES_MAX = knob("batch-request-bytes", 4 << 20, lowest=128)

cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS
cdef uint32_t FLAGS_KEYLESS = F.NO_MANDATORY_KEYS | F.PUBSUB
cdef uint32_t FLAG_BLOCKING = F.BLOCKING
cdef uint32_t FLAG_READONLY = F.READONLY
cdef uint32_t FLAG_DENYOOM = F.DENYOOM
cdef uint32_t FLAGS_NOT_PIPELINED = F.BLOCKING | F.PUBSUB | F.INTERNAL
cdef int PLACE_SHARD = Place.SHARD.value
cdef Reply encoder = Reply(2)


@cython.final
@cython.freelist(64)
@cython.no_gc       # it holds only bytes
cdef class Command:
    pass


cdef inline bytes argument(const char *raw, Span span):
    return raw[span.offset:span.offset + span.length]


cdef bytes script_of(Member member, const char *raw, Span span):
    """The scanned command's script. Calls of the same one share an object, and thus its hash."""
    if (member.name is not None and <size_t>len(member.name) == span.length
            and memcmp(<const char *>member.name, raw + span.offset, span.length) == 0):
        return member.name
    return argument(raw, span)


cdef Command add(Member member, int32_t id, bytes raw):
    """Add a command that has been validated. O(its bytes)

    Returns None if it exceeds a limit, or one of its shards is down.
    """
    if not member.dispatcher.scan_command(&member.dispatcher.no_limits, raw, len(raw)):
        return None
    return add_scanned(member, id, raw)


cdef Command add_scanned(Member member, int32_t id, bytes raw):
    cdef Batches dispatcher = member.dispatcher
    if exceeds(member.size + len(raw), REQUEST_BYTES_MAX):
        return None
    cdef const Span *spans = dispatcher.scan.spans
    cdef uint32_t indexes[KEYS_MAX]
    cdef uint32_t at
    cdef uint16_t slot
    cdef int32_t count = dispatcher.table.key_indexes(
        id, raw, spans, dispatcher.scan.argc, indexes, KEYS_MAX)
    if count < 0 or count > <int32_t>KEYS_MAX:
        return None
    cdef Command command = Command.__new__(Command)
    cdef uint8_t rule = (<const uint8_t *>member.value_rules)[id]
    cdef const char *end = <const char *>raw + len(raw)
    cdef const char *options = end
    if dispatcher.scan.argc > 3:
        options = <const char *>raw + spans[3].offset
    command.raw = raw
    command.role = STANDALONE
    command.header = CommandHeader(len(raw), 0, 0, id, 0)
    for at in indexes[:count]:
        key = argument(raw, spans[at])
        slot = <uint16_t>key_slot(key, len(key))
        if unlikely(not dispatcher.shards[dispatcher.owner[slot]].up):
            return None
        if not command.header.key_offset:
            command.header = CommandHeader(len(raw), spans[at].offset, len(key), id, slot)
            member.name = key if member.name is None else member.name
        command.spans_shards |= dispatcher.owner[slot] != dispatcher.owner[command.header.slot]
        if not reads_value(rule, at, options, end):
            if member.unread is None:
                member.unread = []
            member.unread.append(len(member.keys))
        member.keys.append(key)
        member.key_bytes += len(key)
    if dispatcher.table.specs[id].incomplete and dispatcher.scan.argc > 2:      # a pattern?
        command.spans_shards |= raw.find(b"*", spans[2].offset) >= 0
    if dispatcher.table.specs[id].flags & FLAG_SCRIPT:
        command.script = script_of(member, raw, spans[1])
        member.has_scripts = True
        if member.is_exec or not member.commands:
            member.name = command.script
    member.commands.append(command)
    member.size += len(raw)
    return command


cdef bint uses_move_target(WorkerState worker, const CommandSpec *spec, const char *raw) except -1:
    """Whether the scanned command may use the target of a blocked move."""
    return some_move_is_blocked(worker) and targets_used(worker, spec, raw) is not None


cdef bint rivals_blocked_move(WorkerState worker, list keys) except -1:
    return some_move_is_blocked(worker) and worker.host.blocked.fences.has_move_between(keys)


cdef Command add_pipelined(Member member, size_t at, skips):
    """Add the command at this offset of the input; None unless it is complete and may join."""
    cdef Batches dispatcher = member.dispatcher
    cdef Scan *found = &dispatcher.scan
    cdef size_t size = min(input_size(&member.session.input) - at, BYTES_MAX - member.size)
    cdef const char *raw = input_data(&member.session.input) + at
    if not (size and dispatcher.scan_command(&dispatcher.limits, raw, size) and found.argc):
        return None
    cdef int32_t id = dispatcher.table.lookup(raw, found.spans, found.argc)
    if id < 0:
        return None
    cdef const CommandSpec *spec = &dispatcher.table.specs[id]
    if (spec.place != PLACE_SHARD or spec.key_mode == KEYS_NONE
            or spec.flags & FLAGS_NOT_PIPELINED or not takes(spec, found.argc)
            or (spec.is_subcommand and id in dispatcher.import_ids)     # the parser completes it
            or not is_permitted(member.session, spec, raw)
            or (spec.flags & FLAG_DENYOOM and dispatcher.memory_full())
            or (spec.flags & FLAG_SCRIPT and skips is not None
                and skips(script_of(member, raw, found.spans[1])))):
        return None
    if uses_move_target(<WorkerState>dispatcher, spec, raw):
        return None     # it needs a fence first
    return add_scanned(member, id, raw[:found.length])


cdef bint alternates_shards(Member member) except -1:
    cdef Command command = member.commands[0]
    cdef int32_t shard = member.dispatcher.owner[command.header.slot]
    cdef int switches = 0
    for command in member.commands:
        if command.header.key_offset and member.dispatcher.owner[command.header.slot] != shard:
            shard = member.dispatcher.owner[command.header.slot]
            switches += 1
            if switches == SHARD_SWITCHES_MIN:
                return True
    return False


cdef bint repeats_keys(Member member, Py_ssize_t start) except -1:
    """Whether the keys from this index on are among those just before it.

    A command on such keys, like the read of a stored result, needs no further lock or copy.
    """
    cdef list recent = member.keys[max(start - RECENT_KEYS_MAX, 0):start]
    for key in member.keys[start:]:
        if key not in recent:
            return False
    return True


cdef bint is_stateless(Member member, const CommandSpec *spec, const char *raw) except -1:
    """Whether any process can answer a keyless command. SELECT must keep the database."""
    if spec.strategy != CROSS_LOCAL:
        return False
    if spec.id == member.dispatcher.table.find(b"SELECT", 6):
        return split_command(raw)[1] == b"%d" % member.session.database
    return member.dispatcher.table.table.by_id[spec.id].cross.stateless


@cython.final
@cython.freelist(64)
cdef class Member:
    def __cinit__(self):
        self.keys = []
        self.commands = []

    cdef bint take_command(self) except -1:
        cdef const CommandSpec *spec = &self.dispatcher.table.specs[self.id]
        cdef size_t size = 0
        for arg in self.args:
            size += len(<bytes>arg)
        if size > (<size_t>BYTES_MAX if self.has_shard else REQUEST_BYTES_MAX.value):
            return False
        encoder.bulks(self.args)
        cdef bytes raw = encoder.take()
        cdef Command command = add(self, self.id, raw)
        if command is None:
            return False
        if spec.flags & FLAG_BLOCKING and self.dispatcher.may_block(spec, raw):
            if rivals_blocked_move(<WorkerState>self.dispatcher, self.keys):
                return False    # its lock on the target would cost a woken move its turn
            self.may_block = True
            command.role = MAY_BLOCK
        return True

    cdef int take_pipeline(self, uint32_t count_max, skips) except -1:
        cdef Session session = self.session
        cdef Py_ssize_t count = 1, keys = len(self.keys)    # up to the last that needs a batch
        cdef size_t size = self.size, key_bytes = self.key_bytes
        cdef Command command
        cdef set known = None
        if (session.attention & ~(ATTENTION_ACL | ATTENTION_FEED) or session.state != STATE_BARRIER
                or self.dispatcher.renames is not None or self.size >= BYTES_MAX):
            return 0
        while (len(self.commands) < min(<int>COMMANDS_MAX, count + PLAIN_COMMANDS_MAX + 1)
               and self.key_bytes < KEY_BYTES_MAX):
            command = add_pipelined(self, self.size - size, skips)
            if command is None:
                break
            if len(self.commands) > <Py_ssize_t>count_max:
                if command.script is not None or not (
                        self.dispatcher.table.specs[command.header.id].flags & FLAG_READONLY):
                    break
                known = known or set(self.keys[:keys])
                if not known.issuperset(self.keys[keys:]):
                    break
            if command.script is not None or command.spans_shards or (
                    len(self.commands) == count + 1 and repeats_keys(self, keys)):
                input_skip(&session.input, self.size - size)
                count, keys = len(self.commands), len(self.keys)
                size, key_bytes = self.size, self.key_bytes
        if len(self.commands) > count or len(self.keys) > keys:
            del self.commands[count:], self.keys[keys:]
            self.size, self.key_bytes = size, key_bytes
        return 0

    cdef bint watches_are_in_place(self) except -1:
        for (_, key), shard in self.session.watched.items() if self.session.watched else ():
            if shard_of(self.dispatcher, key) != shard:
                return False
        return True

    cdef bint take_exec(self) except -1:
        cdef CommandQueue queue = self.session.waiting
        cdef const char *raw = queue.raw.data
        cdef const CommandHeader *header
        cdef const CommandSpec *spec
        cdef Command command
        cdef uint32_t i
        cdef bint fits
        if queue.rechecks or queue.count == 0 or self.dispatcher.single:
            return False
        for i in range(queue.count):
            header = queue.header(i)
            spec = &self.dispatcher.table.specs[header.id]
            command = add(self, header.id, raw[:header.length])
            if command is None:
                return False
            # The queued header has no key if the command has too many to route.
            fits = spec.place == PLACE_SHARD and spec.extractor != EXTRACT_MIGRATE and (
                command.header.key_offset or spec.flags & FLAGS_KEYLESS)
            if not fits and not is_stateless(self, spec, raw):
                return False
            command.role = IN_EXEC if i + 1 < queue.count else ENDS_EXEC
            raw += header.length
        self.keys += [key for _, key in self.session.watched or ()]
        # A block of only stateless commands must not depend on a shard.
        return bool(self.keys) or queue.flags & FLAGS_KEYLESS

    cdef int put_back(self, Py_ssize_t done) except -1:
        if not self.is_exec and done < len(self.commands):
            self.session.put_back(b"".join([(<Command>one).raw for one in self.commands[done:]]))
            del self.commands[done:]
        return 0

    cdef int answer(self, list replies, const uint64_t *nanoseconds) except -1:
        cdef Batches dispatcher = self.dispatcher
        cdef Command command
        cdef Py_ssize_t i
        cdef uint64_t total_ns = 0
        cdef bytes reply
        for i, reply in enumerate(replies):
            command = self.commands[i]
            dispatcher.record(
                self.session, command.header.id, command.raw, reply, len(reply), nanoseconds[i])
            total_ns += nanoseconds[i]
        reply = b"".join(replies)
        if self.is_exec:
            reply = b"*%d\r\n%b" % (len(replies), reply)
            dispatcher.counts.count_call(dispatcher.exec_id, total_ns)
            self.session.end_multi()
            if self.watches:
                self.session.end_watches()      # the batch has told the shards
        self.put_back(len(replies))
        if self.has_shard and alternates_shards(self):
            # Its next pipeline probably will too, so do not send its first scripts ahead.
            self.session.gathers_scripts = True
        self.session.complete_barrier(reply)
        return 0


cdef Py_ssize_t command_count(list members) noexcept:
    cdef Py_ssize_t count = 0
    for member in members:
        count += len((<Member>member).commands)
    return count


cdef set unread_keys(list members):
    cdef set unread = set()
    cdef list read = []
    cdef Member member
    cdef Py_ssize_t at, start
    for member in members:
        if member.unread:
            break
    else:
        return unread
    for member in members:
        start = len(read)
        read += member.keys
        for at in member.unread or ():
            if at < len(member.keys):       # else its command did not join
                unread.add(member.keys[at])
                read[start + at] = None
    if unread:
        unread.difference_update(read)
    return unread


cdef list joined(list members):
    cdef CommandQueue queue = CommandQueue.__new__(CommandQueue)
    cdef bytearray roles = bytearray()
    cdef Command command
    for member in members:
        for command in (<Member>member).commands:
            queue.add(&command.header, command.raw, 0, 0)
            roles.append(command.role)
    return [queue.headers.data[:queue.headers.used], queue.raw.data[:queue.raw.used], bytes(roles)]


cdef object root_of(dict parents, member):
    while parents[member] is not member:
        member = parents[member]
    return member


cdef list independent_groups(list members):
    cdef dict parents = {}, first_users = {}, groups = {}
    cdef Member member
    for member in members:
        parents[member] = member
        shards = frozenset([shard_of(member.dispatcher, key) for key in member.keys])
        for key in member.keys:
            first = first_users.setdefault((shards, key), member)
            parents[root_of(parents, member)] = root_of(parents, first)
    for member in members:
        groups.setdefault(root_of(parents, member), []).append(member)
    return list(groups.values())
