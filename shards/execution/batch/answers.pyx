"""Execute the commands of runs, and send workers their replies; the contract is in answers.pxd."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport free, malloc, realloc
from libc.string cimport memcpy, memset

from actors.ipc.mailbox cimport Link, release_memory
from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.envelope cimport (
    BULK_BYTES_MIN, FORWARDS, INVALIDATIONS, MESSAGE_CLAIM, MESSAGE_FORWARD, MESSAGE_REPLIES, PART_BLOCKED, PART_BULK, PART_DONE, PART_ELSEWHERE, PART_PARKED,
    PART_SLOW, PART_UNBLOCKED, RUN_ATOMIC, RUN_INTERNAL, RUN_MULTI, RUN_REPLY_OFF, RUN_TRANSACTION,
    UNREAD_BYTES_MAX, ClaimHeader, CommandHeader, ForwardHeader, PartHeader, ReplyHeader, RunHeader,
    TransactionHeader, bulk_counted,
)
from protocol.native cimport fatal, out_of_memory, unlikely
from protocol.numbers cimport format_int64
from protocol.reply cimport reply_error
from sessions.cluster.gate cimport Gate
from shards.execution.call.runner cimport (
    GUARD_MEMORY, RAN_BLOB, RAN_BLOCKED, RAN_ELSEWHERE, RAN_SLOW, RAN_UNBLOCKED, Call, Runner,
)
from shards.execution.call.serving cimport Answerer, Serving, has_notes
from shards.execution.state.tracking cimport Told, Tracking, TrackingTable, note_all
from shards.execution.batch.waiting cimport Transaction
from shards.execution.state.watches cimport Watches
from shards.keyspace.keyspace cimport Blob, Key, Store, blob_release, store_hash
from shards.lane.channels cimport Member
from shards.lane.context cimport Context
from shards.lane.effects cimport effects_begin, effects_end
from shards.lane.handler cimport Arg, Argv

cdef enum:
    OUT_BYTES_MAX = 256 << 10
    PART_BYTES_MAX = 1 << 30
    OUT_KEEP_BYTES = 1 << 20
    INVALIDATIONS_UNREAD_MAX = 64 << 20     # with more unread, a worker is told later that all has changed
    FORWARDED_BYTES_MAX = 64 << 20      # with more unread, a worker hears nothing of what is published
    ARGS_FIRST = 64
    ARGS_KEEP = 4096                    # a larger array of arguments is given back


cdef void release_blob(void *data, void *hint) noexcept nogil:
    blob_release(<Blob *>hint)


cdef bint redirects_exec(Answers answers, const RunHeader *run, const char *headers, const char *raw) except -1:
    """Answer an EXEC whose keys this cluster node does not serve."""
    cdef size_t start = answers.out.used
    cdef bytes error = (<Gate>answers.runner.gate).check_block(
        headers, raw, run.commands, run.cluster, answers.store.now_ms)
    if error is None:
        return False
    if run.watches:
        answers.watches.unwatch(run.client_id)
    reply_error(&answers.out, error, len(error))
    answers.runner.note_rejected(answers.runner.table.table["EXEC"].id, &answers.out, start)
    answers.part_commands += 1
    answers.close_part(PART_DONE, 0)
    return True


@cython.final
cdef class Answers(Answerer):
    """The replies of one shard incarnation to its workers."""

    def __cinit__(self, Runner runner not None, uint32_t epoch):
        self.runner = runner
        self.store = runner.shard.store
        self.epoch = epoch
        self.counted = 1
        self.watches = Watches(runner.keyspace)
        runner.context.watches = self.watches
        self.tracking = Tracking(runner.keyspace)
        runner.memory_limit.count_also(self.tracking, &self.tracking.table.bytes)
        self.watches.tracking = self.tracking
        self.tracking.on_attached = runner.set_tracking
        runner.tracking = self.tracking
        runner.context.tracking = self.tracking
        self.channels = (<Context>runner.context).channels
        self.links = []
        self.bulk_links = []
        self.bulk_sent = []
        self.claims = []
        self.served_links = []
        self.serving = Serving(runner, self)
        self.out_bytes_max = self.cut_at = OUT_BYTES_MAX
        self.part_bytes_max = PART_BYTES_MAX
        self.unread_bytes_max = UNREAD_BYTES_MAX
        self.args_size = ARGS_FIRST
        self.args = <Arg *>malloc(self.args_size * sizeof(Arg))
        if self.args == NULL:
            raise MemoryError

    def __dealloc__(self):
        cdef uint32_t i
        for i in range(self.served_size):
            buffer_free(&self.served[i].parts)
            free(self.returned[i].rounds)
        free(self.returned)
        free(self.served)
        free(self.args)
        free(self.unread)
        buffer_free(&self.out)
        buffer_free(&self.message)

    cdef uint32_t add_links(self, Link link, Link bulk_link) except? 0xFFFFFFFF:
        """A worker's two links; returns their number, maybe one that has become free."""
        cdef uint32_t i
        cdef Unread *unread
        cdef Returned *returned
        cdef Served *served
        for i in range(len(self.links)):
            if self.links[i] is None:
                break
        else:
            i = len(self.links)
            unread = <Unread *>realloc(self.unread, (i + 1) * sizeof(Unread))
            if unread == NULL:
                raise MemoryError
            self.unread = unread
            returned = <Returned *>realloc(self.returned, (i + 1) * sizeof(Returned))
            if returned == NULL:
                raise MemoryError
            self.returned = returned
            memset(&self.returned[i], 0, sizeof(Returned))
            served = <Served *>realloc(self.served, (i + 1) * sizeof(Served))
            if served == NULL:
                raise MemoryError
            self.served = served
            self.served_size = i + 1
            memset(&self.served[i], 0, sizeof(Served))
            for column in (self.links, self.bulk_links, self.bulk_sent):
                column.append(None)
        self.tracking.add_link(i)
        self.links[i] = link
        self.bulk_links[i] = bulk_link
        self.bulk_sent[i] = 0
        memset(&self.unread[i], 0, sizeof(Unread))
        if self.returned[i].size:
            memset(self.returned[i].rounds, 0, self.returned[i].size)
        self.served[i].parts.used = 0
        self.served[i].count = 0
        return i

    cdef int claim(self, uint32_t link, uint64_t id) except -1:
        cdef ClaimHeader header
        if self.links[link] is None:
            return 0
        memset(&header, 0, sizeof(header))
        header.kind = MESSAGE_CLAIM
        header.epoch = self.epoch
        header.id = id
        self.claims.append((link, PyBytes_FromStringAndSize(<const char *>&header, sizeof(header))))
        if not self.part_open:
            self.send()
            self._send_claims()
        return 0

    cdef int _send_claims(self) except -1:
        cdef Link link
        cdef list claims = self.claims
        self.claims = []
        for number, message in claims:
            if self.links[number] is not None:
                link = self.links[number]
                link.send(PyBytes_AS_STRING(message), PyBytes_GET_SIZE(message))
                self._note_unread(<uint32_t>number, PyBytes_GET_SIZE(message))
                if number != self.out_link:
                    self.sent_elsewhere = True
        return 0

    cdef int _forward(self) except -1:
        """Send what was published: to `out_link` as a part of the replies that it is about to get."""
        cdef ForwardHeader header
        cdef ReplyHeader replies
        cdef PartHeader part
        cdef Member *member
        cdef Link link
        cdef uint32_t i
        self.channels.due = False
        for i in range(self.channels.count):
            member = &self.channels.members[i]
            if not member.due:
                continue
            member.due = False
            if i >= <uint32_t>len(self.links) or self.links[i] is None:
                pass
            elif i == self.out_link and (self.out.used or self.taken):
                if self.out.used == 0:
                    memset(&replies, 0, sizeof(replies))
                    buffer_append(&self.out, &replies, sizeof(replies))
                    self.parts = 0
                memset(&part, 0, sizeof(part))
                part.client = FORWARDS
                part.bytes = <uint32_t>member.out.used
                buffer_append(&self.out, &part, sizeof(part))
                buffer_append(&self.out, member.out.data, member.out.used)
                self.parts += 1
            else:
                memset(&header, 0, sizeof(header))
                header.kind = MESSAGE_FORWARD
                header.epoch = self.epoch
                self.message.used = 0
                buffer_append(&self.message, &header, sizeof(header))
                buffer_append(&self.message, member.out.data, member.out.used)
                link = self.links[i]
                link.send(self.message.data, self.message.used)
                self._note_unread(i, self.message.used)
                self.sent_elsewhere = True
            # Nobody who publishes is held up by a worker that does not read: it is given up.
            member.overrun = member.overrun or self.unread[i].bytes > FORWARDED_BYTES_MAX
            member.out.used = 0
            if member.out.size > OUT_KEEP_BYTES:
                buffer_free(&member.out)
        if self.message.size > OUT_KEEP_BYTES:
            buffer_free(&self.message)
        return 0

    cdef void _note_unread(self, uint32_t link, size_t n) noexcept:
        self.unread[link].bytes += n
        if unlikely(self.unread[link].bytes > self.unread_bytes_max):
            self.unread[link].stalled = True

    cdef void open_part(self, const RunHeader *run) noexcept:
        cdef ReplyHeader header
        if self.out.used == 0:
            memset(&header, 0, sizeof(header))
            buffer_append(&self.out, &header, sizeof(header))
            self.parts = 0
            self.bulk_bytes = 0
            self.cut_at = self.out_bytes_max
        if run != &self.run:
            memcpy(&self.run, run, sizeof(RunHeader))
        self.call.database = self.run.database
        self.call.resp = self.run.resp
        self.call.cluster = self.run.cluster
        self.call.flags = self.run.flags
        self.call.user = self.run.user
        self.call.client_id = self.run.client_id
        self.call.tracker = 0
        if unlikely(self.run.tracks):
            self.call.tracker = self.tracking.find(self.run.client_id, self.out_link)
        self.call.may_block = not self.run.flags & (RUN_INTERNAL | RUN_TRANSACTION | RUN_MULTI | RUN_ATOMIC)
        self.part_at = self.out.used
        buffer_reserve(&self.out, sizeof(PartHeader))
        self.out.used += sizeof(PartHeader)
        self.part_commands = 0
        self.part_open = True
        self.watches.link = self.out_link

    cdef void close_part(self, uint8_t status, uint32_t bulk) noexcept:
        cdef PartHeader part
        if unlikely(self.run.flags & RUN_REPLY_OFF):
            self.out.used = self.part_at + sizeof(PartHeader)
        if unlikely(self.part_blocked):
            self.part_blocked = False
            status = PART_BLOCKED
        part.client = self.run.client
        part.sequence = self.run.sequence
        part.bytes = <uint32_t>(self.out.used - self.part_at - sizeof(PartHeader))
        part.bulk = bulk
        part.commands = self.part_commands
        part.status = status
        part.flags = (PART_BULK if bulk else 0) | (PART_SLOW if self.part_slow else 0)
        if unlikely(self.part_elsewhere):
            self.part_elsewhere = False
            part.flags |= PART_ELSEWHERE
        self.part_slow = False
        memcpy(self.out.data + self.part_at, &part, sizeof(PartHeader))
        self.parts += 1
        self.part_open = False
        # What is after a bulk reply ends it: both halves go in one message, or a death between
        # would leave the client with half a reply.
        if unlikely(self.out.used > self.cut_at and status == PART_DONE):
            self.send()

    cdef void park_part(self) noexcept:
        """More of the run will come in later parts."""
        if self.part_commands or self.part_slow or self.out.used > self.part_at + sizeof(PartHeader):
            self.close_part(PART_PARKED, 0)
        else:
            self.out.used = self.part_at    # the last reply has gone by the bulk link
            self.part_open = False

    cdef bint cut_part(self) except -1:
        """Send what the run has been answered so far. True: its worker is stalled, and no part is open."""
        if self.run.flags & RUN_REPLY_OFF:
            self.out.used = self.part_at + sizeof(PartHeader)
            return False
        self.park_part()
        self.send()
        if self.unread[self.out_link].stalled:
            return True
        self.open_part(&self.run)
        return False

    cdef void split_part(self) noexcept:
        """Go on in another part, if this one has become long."""
        if unlikely(self.out.used - self.part_at > self.part_bytes_max):
            self.park_part()
            self.open_part(&self.run)

    cdef int send(self) except -1:
        """Send the replies made so far. A part that is open stays for the next message."""
        cdef ReplyHeader header
        cdef Link link
        if self.part_open:
            return 0
        if unlikely(self.tracking.table.due or self.tracking.table.later):
            self._invalidate_rest()
        if unlikely(len(self.served_links) > 0):
            self.send_served()
        if unlikely(self.channels.due):
            self._forward()
        if self.out.used == 0 and self.taken == 0:
            return 0
        if self.out.used == 0:
            # All its runs are parked; the worker learns that the message was taken.
            buffer_reserve(&self.out, sizeof(ReplyHeader))
            self.out.used = sizeof(ReplyHeader)
            self.parts = 0
        if unlikely(self.runner.guards & GUARD_MEMORY):
            self.runner.memory_limit.publish()
        memset(&header, 0, sizeof(header))
        header.kind = MESSAGE_REPLIES
        header.epoch = self.epoch
        header.parts = self.parts
        header.messages = self.taken
        header.durable = self.durable
        self.taken = 0
        memcpy(self.out.data, &header, sizeof(header))
        if self.links[self.out_link] is not None:
            link = self.links[self.out_link]
            link.send(self.out.data, self.out.used)
            self._note_unread(self.out_link, self.out.used)
        self.out.used = 0
        self.parts = 0
        if self.out.size > OUT_KEEP_BYTES:
            buffer_free(&self.out)
        if unlikely(len(self.claims) > 0):
            self._send_claims()
        return 0

    cdef int _bulk_reply(self, size_t start) except -1:
        """The last command's reply (from `start` on) is large: send it by the bulk link."""
        cdef size_t n = self.out.used - start
        cdef char *copy
        cdef Link link = self.bulk_links[self.out_link]
        if unlikely(self.run.flags & RUN_REPLY_OFF):
            self.out.used = start
            return 0
        copy = <char *>malloc(n)
        if copy == NULL:
            out_of_memory(n)
        memcpy(copy, self.out.data + start, n)
        self.out.used = start
        self.bulk_sent[self.out_link] += 1
        self.close_part(PART_PARKED, self.bulk_sent[self.out_link])
        link.send_owned(copy, n, release_memory, copy)
        self._note_bulk(n)
        self.open_part(&self.run)
        return 0

    cdef void _note_bulk(self, size_t n) noexcept:
        """So much has been sent on the bulk link."""
        self.bulk_used = True
        self.unread[self.out_link].bytes += bulk_counted(n)
        self.bulk_bytes += n
        if self.bulk_bytes > self.out_bytes_max:
            self.cut_at = 0     # the worker can do nothing with these bytes before it has their part

    cdef int _blob_reply(self) except -1:
        """A stored blob is the payload of the reply: it goes out uncopied."""
        cdef Blob *blob = self.runner.shard.blob
        cdef size_t n = blob.length     # a copy, as it may be released as soon as it is sent
        cdef Link link = self.bulk_links[self.out_link]
        self.runner.shard.blob = NULL
        if unlikely(self.run.flags & RUN_REPLY_OFF):
            blob_release(blob)
            return 0
        self.bulk_sent[self.out_link] += 1
        self.close_part(PART_PARKED, self.bulk_sent[self.out_link])
        link.send_owned(<char *>blob.data, n, release_blob, blob)
        self._note_bulk(n)
        self.open_part(&self.run)
        buffer_append(&self.out, b"\r\n", 2)
        return 0

    cdef void _resize_args(self, uint32_t size) noexcept:
        self.args_size = size
        self.args = <Arg *>realloc(self.args, size * sizeof(Arg))
        if self.args == NULL:
            out_of_memory(size * sizeof(Arg))

    cdef void parse(self, const char *raw, const CommandHeader *header, Argv *argv) noexcept:
        """Split raw RESP, which the worker's scanner has validated, into arguments."""
        cdef const char *p = raw + 1
        cdef const char *end = raw + header.length
        cdef uint32_t argc = 0, i
        cdef size_t length
        while p[0] != c"\r":
            argc = argc * 10 + <uint32_t>(p[0] - c"0")
            p += 1
        p += 2
        if unlikely(argc > self.args_size or (self.args_size > ARGS_KEEP and argc < ARGS_KEEP)):
            self._resize_args(argc if argc > ARGS_KEEP else ARGS_KEEP)
        for i in range(argc):
            p += 1
            length = <size_t>(p[0] - c"0")
            p += 1
            while p[0] != c"\r":
                length = length * 10 + <size_t>(p[0] - c"0")
                p += 1
            p += 2
            self.args[i].data = p
            self.args[i].length = length
            p += length + 2
            if unlikely(p > end):
                # Never by a worker of ours: nothing in the envelope can be trusted.
                fatal(b"a command in a worker's message is longer than its header says")
        argv.args = self.args
        argv.argc = argc
        argv.raw = raw
        argv.raw_length = header.length

    cdef list arguments(self, const CommandHeader *header, const char *raw):
        cdef Argv argv
        cdef uint32_t i
        self.parse(raw, header, &argv)
        return [
            PyBytes_FromStringAndSize(argv.args[i].data, argv.args[i].length) for i in range(argv.argc)
        ]

    cdef int execute(self, const CommandHeader *header, const Key *key, const char *raw) except -1:
        cdef Call *call = &self.call
        cdef size_t start = self.out.used
        cdef int ran
        if unlikely(self.run.round) and self._is_behind():
            return self._give_back(raw, header.length)
        self.parse(raw, header, &call.argv)
        call.argv.key = key[0]
        call.id = header.id
        call.keyed = header.key_offset != 0
        ran = self.runner.run_one(call, &self.out)
        self.part_commands += self.counted
        if unlikely(ran):
            self.part_slow |= ran & RAN_SLOW != 0   # whose it was, the worker knows
            if ran & RAN_BLOB:
                self._blob_reply()
                start = self.out.used
            elif ran & RAN_BLOCKED:
                self.part_commands -= self.counted
                self.part_blocked = True
                self.serving.block(call, &self.run, self.out_link)
            elif ran & RAN_ELSEWHERE and self.run.round:
                self.part_commands -= self.counted
                self._begin_returning()
                self._give_back(raw, header.length)
                start = self.out.used
            elif ran & RAN_ELSEWHERE:
                self.part_elsewhere = True
        if unlikely(self.out.used - start > BULK_BYTES_MIN):
            self._bulk_reply(start)
        if unlikely(self.tracking.table.due) and self.counted:
            self.invalidate()
        if unlikely(has_notes(self.serving)) and self.counted:
            self.serve_waiters()
            if unlikely(self.tracking.table.due):
                self.invalidate()
        return 0

    cdef int _begin_returning(self) except -1:
        cdef Returned *returned = &self.returned[self.out_link]
        cdef uint32_t size = returned.size
        if self.run.client >= size:
            size = max(2 * size, self.run.client + 64)
            returned.rounds = <uint8_t *>realloc(returned.rounds, size)
            if returned.rounds == NULL:
                out_of_memory(size)
            memset(returned.rounds + returned.size, 0, size - returned.size)
            returned.size = size
        returned.rounds[self.run.client] = self.run.round
        return 0

    cdef bint _is_behind(self) noexcept:
        """Whether the run's client has sent it behind a script that has gone back."""
        cdef const Returned *returned = &self.returned[self.out_link]
        return self.run.client < returned.size and returned.rounds[self.run.client] == self.run.round

    cdef int _give_back(self, const char *raw, size_t n) except -1:
        """In a part without replies."""
        if not self.part_elsewhere and self.part_commands:
            self.park_part()
            self.open_part(&self.run)
        self.part_elsewhere = True
        buffer_append(&self.out, raw, n)
        self.part_commands += self.counted
        return 0

    cdef int serve_waiters(self) except -1:
        """Run those who wait for what has been made now; a transaction's are run at its end."""
        cdef Transaction transaction = self.runner.context.transaction
        if transaction is None:
            self.serving.serve(self.running)
        else:
            notes = self.serving.take_notes()
            transaction.notes = notes if transaction.notes is None else transaction.notes + notes
        return 0

    # -- client-side caching

    cdef int invalidate(self) except -1:
        """Note for each worker what its clients must forget, after all that it was answered here.

        Right after the reply of the command that has just run, if they are of its worker and nobody's
        reply waits to be sent to that in turn.
        """
        cdef TrackingTable *table = &self.tracking.table
        cdef Told *told
        cdef uint32_t i
        cdef bint opened = self.part_open
        table.due = False
        table.later |= table.port.now.used != 0     # who is at the port is told with the next message
        for i in range(table.told_size):
            told = &table.told[i]
            if told.now.used == 0:
                continue
            # What answers nobody may be thrown away; a part that says that its command waits, or is to
            # run elsewhere, is the last.
            if (
                i != self.out_link or self.served[i].count or self.out.used == 0 or self.part_blocked
                or self.part_elsewhere or self.run.flags & RUN_REPLY_OFF
            ):
                self._tell_later(i, &told.now)
                continue
            if opened:
                self.park_part()
            self._append_entries(&self.out, &told.now)
            self.parts += 1
            if opened:
                self.open_part(&self.run)
        return 0

    cdef void _append_entries(self, Buffer *out, Buffer *entries) noexcept:
        """Append a part of invalidation entries, and empty them."""
        cdef PartHeader part
        memset(&part, 0, sizeof(part))
        part.client = INVALIDATIONS
        part.bytes = <uint32_t>entries.used
        buffer_append(out, &part, sizeof(part))
        buffer_append(out, entries.data, entries.used)
        entries.used = 0
        if entries.size > OUT_KEEP_BYTES:
            buffer_free(entries)

    cdef int _tell_later(self, uint32_t link, Buffer *entries) except -1:
        """With the replies of commands that waited: in their order."""
        cdef Served *served = &self.served[link]
        if self.links[link] is None:
            entries.used = 0
            return 0
        if served.count == 0:
            self.served_links.append(link)
        self._append_entries(&served.parts, entries)
        served.count += 1
        return 0

    cdef int _invalidate_rest(self) except -1:
        """The same for all that is to be told, broadcasts and the clients at this shard's port included.

        A worker that does not read for long is told later that everything may have changed.
        """
        cdef TrackingTable *table = &self.tracking.table
        cdef Told *told
        cdef uint32_t i
        for i in range(table.told_size):
            told = &table.told[i]
            if self.unread[i].bytes > INVALIDATIONS_UNREAD_MAX and (told.now.used or told.later.used):
                told.lost = True
                buffer_free(&told.now)
                buffer_free(&told.later)
            elif told.lost and self.unread[i].bytes <= INVALIDATIONS_UNREAD_MAX:
                told.lost = False
                note_all(told, 0, 0)
        self.invalidate()
        table.later = False
        for i in range(table.told_size):
            if table.told[i].later.used:
                self._tell_later(i, &table.told[i].later)
        told = &table.port
        if told.now.used or told.later.used:
            buffer_append(&told.now, told.later.data, told.later.used)
            told.later.used = 0
            data = PyBytes_FromStringAndSize(told.now.data, told.now.used)
            told.now.used = 0
            if self.on_told is not None:
                self.on_told(data)
        return 0

    # -- replies of commands that waited

    cdef void parse_command(self, const char *raw, const CommandHeader *header, Argv *argv) noexcept:
        self.parse(raw, header, argv)

    cdef int answer(self, uint32_t link, const RunHeader *run, const Buffer *reply, int ran) except -1:
        """It goes with what its worker is sent next; a large one is on its way at once."""
        cdef Served *served = &self.served[link]
        cdef PartHeader part
        cdef char *copy
        cdef size_t n = 0 if run.flags & RUN_REPLY_OFF and not ran & RAN_ELSEWHERE else reply.used
        if self.links[link] is None:
            return 0
        memset(&part, 0, sizeof(part))
        part.client = run.client
        part.sequence = run.sequence
        part.bytes = <uint32_t>n
        part.commands = 1 if reply.used else 0
        part.status = PART_DONE
        part.flags = (PART_SLOW if ran & RAN_SLOW else 0) | (PART_UNBLOCKED if ran & RAN_UNBLOCKED else 0)
        if ran & RAN_ELSEWHERE:
            part.flags |= PART_ELSEWHERE
        if n > BULK_BYTES_MIN:
            copy = <char *>malloc(n)
            if copy == NULL:
                out_of_memory(n)
            memcpy(copy, reply.data, n)
            self.bulk_sent[link] += 1
            part.bulk = self.bulk_sent[link]
            part.bytes = 0
            part.flags |= PART_BULK
            (<Link>self.bulk_links[link]).send_owned(copy, n, release_memory, copy)
            self.unread[link].bytes += bulk_counted(n)
            self.bulk_used = True
            self.sent_elsewhere = True
        if served.count == 0:
            self.served_links.append(link)
        buffer_append(&served.parts, &part, sizeof(part))
        buffer_append(&served.parts, reply.data, part.bytes)
        served.count += 1
        return 0

    cdef int send_served(self) except -1:
        """Send what `answer` has gathered: along with the replies under construction, or alone."""
        cdef Served *served
        cdef ReplyHeader header
        cdef Link link
        cdef uint32_t number
        cdef list numbers = self.served_links
        self.served_links = []
        memset(&header, 0, sizeof(header))
        header.kind = MESSAGE_REPLIES
        header.epoch = self.epoch
        header.durable = self.durable
        for number in numbers:
            served = &self.served[number]
            if self.links[number] is None:
                pass
            elif number == self.out_link and (self.out.used or self.taken):
                if self.out.used == 0:
                    buffer_append(&self.out, &header, sizeof(header))
                    self.parts = 0
                buffer_append(&self.out, served.parts.data, served.parts.used)
                self.parts += served.count
            else:
                header.parts = served.count
                self.message.used = 0
                buffer_append(&self.message, &header, sizeof(header))
                buffer_append(&self.message, served.parts.data, served.parts.used)
                link = self.links[number]
                link.send(self.message.data, self.message.used)
                self._note_unread(number, self.message.used)
                self.sent_elsewhere = True
            served.parts.used = 0
            served.count = 0
            if served.parts.size > OUT_KEEP_BYTES:
                buffer_free(&served.parts)
        if self.message.size > OUT_KEEP_BYTES:
            buffer_free(&self.message)
        return 0

    cdef int execute_all(self, const RunHeader *run, const char *headers, const char *raw,
                         const TransactionHeader *label) except -1:
        """Execute an EXEC's commands with nothing in between, at one time; a part with one array.

        Or those of a transaction's part, at the transaction's time if it has one.

        Its effects are one record. O(commands)
        """
        cdef CommandHeader header
        cdef Key key
        cdef char length[24]
        cdef size_t digits
        cdef uint32_t i
        cdef uint64_t next_ms_ticks
        cdef int64_t now_ms
        if self.runner.begun >= self.runner.next_ms_ticks:
            self.runner.tick(self.runner.begun)
        next_ms_ticks = self.runner.next_ms_ticks
        now_ms = self.store.now_ms
        self.runner.next_ms_ticks = <uint64_t>-1
        if label != NULL and label.time_ms:
            self.store.now_ms = label.time_ms
        if unlikely(self.runner.guards & GUARD_MEMORY):
            self.runner.memory_limit.make_room()    # whoever is to be refused was refused by its session
        self.open_part(run)
        if unlikely(run.cluster) and redirects_exec(self, run, headers, raw):
            self.runner.next_ms_ticks = next_ms_ticks
            return 0
        if unlikely(run.watches) and not self._is_unchanged(run):
            buffer_append(&self.out, b"*-1\r\n" if run.resp == 2 else b"_\r\n", 5 if run.resp == 2 else 3)
            self.part_commands += 1
            self.close_part(PART_DONE, 0)
            self.runner.next_ms_ticks = next_ms_ticks
            return 0
        if label == NULL:
            length[0] = c"*"
            digits = 1 + <size_t>format_int64(length + 1, run.commands)
            length[digits] = c"\r"
            length[digits + 1] = c"\n"
            buffer_append(&self.out, length, digits + 2)
        self.counted = 0
        effects_begin(self.store, run.database, NULL, 0, 0, 0 if label == NULL else label.number)
        try:
            for i in range(run.commands):
                memcpy(&header, headers + <size_t>i * sizeof(CommandHeader), sizeof(CommandHeader))
                key.data = raw + header.key_offset
                key.length = header.key_length
                key.slot = header.slot
                key.database = self.store.physical[run.database]
                key.hash = store_hash(self.store, key.data, key.length)
                self.execute(&header, &key, raw)
                self.split_part()
                raw += header.length
        finally:
            effects_end(self.store)
            self.counted = 1
            self.store.now_ms = now_ms
            self.runner.next_ms_ticks = next_ms_ticks
        self.part_commands += 1
        self.close_part(PART_DONE, 0)
        if unlikely(self.tracking.table.due):
            self.invalidate()
        if unlikely(has_notes(self.serving)):
            self.serve_waiters()
        return 0

    cdef bint _is_unchanged(self, const RunHeader *run) except -1:
        """Whether EXEC may run: nothing that its client watches has changed. It ends the watches."""
        cdef bint unchanged = self.watches.unchanged(run.client_id)
        self.watches.unwatch(run.client_id)
        return unchanged
