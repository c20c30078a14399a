"""See members.pxd."""

from protocol.commands import F, Place
from protocol.probes import ENDS_EXEC, IN_EXEC, MAY_BLOCK, STANDALONE

cimport cython
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memchr, memset

from protocol.envelope cimport CommandHeader
from protocol.native cimport unlikely
from protocol.resp cimport SCAN_COMMAND, Limits, Progress, Span, scan
from protocol.slots cimport key_slot
from protocol.table cimport KEYS_NONE, CommandSpec, takes
from router.worker.dispatch.batches cimport Batches, add_command
from sessions.buffers.input cimport input_data, input_size, input_skip
from sessions.buffers.queue cimport CommandQueue, split_command
from sessions.core.session cimport STATE_BARRIER, Session

cdef enum:
    KEYS_MAX = 4096                 # of one command
    PLAIN_COMMANDS_MAX = 8          # in a row, between two of a pipeline that need a batch
    REQUEST_BYTES_MAX = 4 << 20     # of a command or EXEC, which then fills a batch by itself

cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS
cdef uint32_t FLAGS_KEYLESS = F.NO_MANDATORY_KEYS | F.PUBSUB
cdef uint32_t FLAG_BLOCKING = F.BLOCKING
cdef uint32_t FLAG_DENYOOM = F.DENYOOM
cdef uint32_t FLAGS_NOT_PIPELINED = F.BLOCKING | F.PUBSUB | F.INTERNAL
cdef int PLACE_SHARD = Place.SHARD.value


@cython.final
@cython.freelist(64)
@cython.no_gc       # it holds only bytes and a list of bytes
cdef class Command:
    pass


cdef bint scan_command(Batches dispatcher, const Limits *limits, const char *raw,
                       size_t n) noexcept:
    """Scan a command with the dispatcher's scanner; whether it is complete."""
    cdef Progress progress
    memset(&progress, 0, sizeof(progress))
    return raw[0] == c"*" and scan(&dispatcher.scan, &progress, limits, raw, n) == SCAN_COMMAND


cdef Command scanned(Batches dispatcher, int32_t id, const char *raw):
    """The command just scanned; None if it has too many keys, or a shard is down. O(its bytes)"""
    cdef const Span *spans = dispatcher.scan.spans
    cdef uint32_t indexes[KEYS_MAX]
    cdef uint32_t at
    cdef uint16_t slot
    cdef int32_t count = dispatcher.table.key_indexes(
        id, raw, spans, dispatcher.scan.argc, indexes, KEYS_MAX)
    if count < 0 or count > <int32_t>KEYS_MAX:
        return None
    cdef Command command = Command.__new__(Command)
    command.keys = []
    command.role = STANDALONE
    for at in indexes[:count]:
        slot = <uint16_t>key_slot(raw + spans[at].offset, spans[at].length)
        if unlikely(not dispatcher.shards[dispatcher.owner[slot]].up):
            return None
        if not command.keys:
            command.header.slot = slot
            command.header.key_offset = <uint32_t>spans[at].offset
            command.header.key_length = <uint32_t>spans[at].length
        command.spans_shards |= dispatcher.owner[slot] != dispatcher.owner[command.header.slot]
        command.keys.append((raw + spans[at].offset)[:spans[at].length])
    if dispatcher.table.specs[id].flags & FLAG_SCRIPT:
        command.script = (raw + spans[1].offset)[:spans[1].length]
    command.header.id = <uint16_t>id
    command.header.length = <uint32_t>dispatcher.scan.length
    command.raw = raw[:dispatcher.scan.length]
    return command


cdef Command pipelined(Member member, size_t at):
    """The command at this offset of the input; None unless it is complete and may join a batch."""
    cdef Batches dispatcher = member.dispatcher
    cdef size_t size = min(input_size(&member.session.input), BYTES_MAX - member.size)
    cdef const char *raw = input_data(&member.session.input) + at
    if not (at < size and scan_command(dispatcher, &dispatcher.limits, raw, size - at)
            and dispatcher.scan.argc):
        return None
    cdef int32_t id = dispatcher.table.lookup(raw, dispatcher.scan.spans, dispatcher.scan.argc)
    if id < 0:
        return None
    cdef const CommandSpec *spec = &dispatcher.table.specs[id]
    if (spec.place != PLACE_SHARD or spec.key_mode == KEYS_NONE or spec.incomplete
            or spec.flags & FLAGS_NOT_PIPELINED or not takes(spec, dispatcher.scan.argc)
            or (spec.flags & FLAG_DENYOOM and dispatcher.memory_full())):
        return None
    return scanned(dispatcher, id, raw)


cdef Command take(Member member, int32_t id, const char *raw, size_t n):
    """Add a command that the session has validated; None if it cannot join a batch."""
    if member.size + n > REQUEST_BYTES_MAX or not scan_command(
            member.dispatcher, &member.dispatcher.no_limits, raw, n):
        return None
    cdef Command command = scanned(member.dispatcher, id, raw)
    if command is not None:
        add(member, command)
    return command


cdef int add(Member member, Command command) except -1:
    cdef bytes key
    for key in command.keys:
        member.keys[key] = member.dispatcher.owner[key_slot(key, len(key))]
        member.key_bytes += len(key)
        if member.name is None:
            member.name = key
    if command.script is not None:
        member.has_scripts = True
        if member.is_exec or not member.commands:
            member.name = command.script
    member.commands.append(command)
    member.size += command.header.length
    return 0


@cython.final
@cython.freelist(64)
cdef class Member:
    def __cinit__(self):
        self.keys = {}
        self.commands = []

    cdef bint take_command(self) except -1:
        cdef const CommandSpec *spec = &self.dispatcher.table.specs[self.id]
        cdef size_t size = 0
        for arg in self.args:
            size += len(<bytes>arg)
        if size > (<size_t>BYTES_MAX if self.has_shard else <size_t>REQUEST_BYTES_MAX):
            return False
        cdef CommandQueue encoded = add_command(None, self.dispatcher, self.args, 0)
        if spec.incomplete and memchr(encoded.raw.data + 1, c"*", encoded.raw.used - 1):
            return False                            # a SORT pattern
        cdef Command command = take(self, self.id, encoded.raw.data, encoded.raw.used)
        if command is None:
            return False
        if spec.flags & FLAG_BLOCKING and self.dispatcher.may_block(spec, command.raw):
            self.may_block = True
            command.role = MAY_BLOCK
        return True

    cdef int take_pipeline(self, uint32_t count_max, skips) except -1:
        cdef Session session = self.session
        cdef list pending = []      # they join only if a command that needs a batch follows
        cdef size_t at = 0          # where they end in the input
        cdef Command command
        if (session.attention or session.state != STATE_BARRIER
                or self.dispatcher.renames is not None or self.size >= BYTES_MAX):
            return 0
        while (len(self.commands) + len(pending) < count_max
               and len(pending) <= PLAIN_COMMANDS_MAX and self.key_bytes < KEY_BYTES_MAX):
            command = pipelined(self, at)
            if command is None or (skips and command.script is not None and skips(command.script)):
                break
            pending.append(command)
            at += command.header.length
            if command.script is not None or command.spans_shards:
                for command in pending:
                    add(self, command)
                input_skip(&session.input, at)
                pending, at = [], 0
        return 0

    cdef bint watches_are_in_place(self) except -1:
        cdef bytes key
        for (_, key), shard in self.session.watched.items() if self.session.watched else ():
            if self.dispatcher.owner[key_slot(key, len(key))] != shard:
                return False
        return True

    cdef bint take_exec(self) except -1:
        cdef CommandQueue queue = self.session.waiting
        cdef const char *raw = queue.raw.data
        cdef const CommandHeader *header
        cdef const CommandSpec *spec
        cdef Command command
        cdef uint32_t i
        if queue.rechecks or queue.count == 0:
            return False
        for i in range(queue.count):
            header = queue.header(i)
            spec = &self.dispatcher.table.specs[header.id]
            if spec.place != PLACE_SHARD or not (header.key_offset or spec.flags & FLAGS_KEYLESS):
                return False
            command = take(self, header.id, raw, header.length)
            if command is None:
                return False
            command.role = IN_EXEC if i + 1 < queue.count else ENDS_EXEC
            raw += header.length
        for (_, key), shard in self.session.watched.items() if self.session.watched else ():
            self.keys[key] = shard
        return True

    cdef int put_back(self, Py_ssize_t done) except -1:
        if not self.is_exec and done < len(self.commands):
            self.session.put_back(b"".join([(<Command>one).raw for one in self.commands[done:]]))
            del self.commands[done:]
        return 0

    cdef int answer(self, list replies, uint64_t nanoseconds) except -1:
        cdef Batches dispatcher = self.dispatcher
        cdef Command command
        cdef Py_ssize_t i
        cdef bytes reply
        for i, reply in enumerate(replies):
            command = self.commands[i]
            dispatcher.counts.count_call(command.header.id, nanoseconds)
            if unlikely(reply[0] == c"-"):
                dispatcher.counts.count_failure(command.header.id, reply[1:len(reply) - 2])
            if unlikely(<int64_t>(nanoseconds // 1000) >= dispatcher.slow_us):
                dispatcher.note_slow(
                    self.session, command.header.id, split_command(command.raw),
                    nanoseconds // 1000)
        reply = b"".join(replies)
        if self.is_exec:
            reply = b"*%d\r\n%b" % (len(replies), reply)
            dispatcher.counts.count_call(dispatcher.exec_id, nanoseconds * len(replies))
            self.session.end_multi()
            if self.watches:
                self.session.end_watches()      # the batch has told the shards
        self.put_back(len(replies))
        self.session.complete_barrier(reply)
        return 0


cdef list commands_of(list members):
    return [command for member in members for command in (<Member>member).commands]


cdef list joined(list members):
    cdef list commands = commands_of(members)
    cdef Command one
    return [b"".join([(<char *>&one.header)[:sizeof(CommandHeader)] for one in commands]),
            b"".join([one.raw for one in commands]),
            bytes([one.role for one in commands])]


cdef object root_of(dict parents, member):
    while parents[member] is not member:
        member = parents[member]
    return member


cdef list independent_groups(list members):
    cdef dict parents = {}, first_users = {}, groups = {}
    cdef Member member
    for member in members:
        parents[member] = member
        shards = frozenset(member.keys.values())
        for key in member.keys:
            first = first_users.setdefault((shards, key), member)
            parents[root_of(parents, member)] = root_of(parents, first)
    for member in members:
        groups.setdefault(root_of(parents, member), []).append(member)
    return list(groups.values())
