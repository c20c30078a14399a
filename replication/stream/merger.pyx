"""Merges the shards' rings into one replication stream in Redis's format.

Contract
1. Records go out in the order of their stamps, which are positions (actors/ipc/rounds), up to a
   limit that was a known position before `merge` read the rings. Their causes were published by
   then. A ring that is behind lowers the limit to its last stamp.
2. A cross-shard transaction goes out as one MULTI/EXEC at the stamp of its earliest part. It held
   all its locks then, so the records that its other parts overtake are for other keys. Nothing
   passes a transaction with a missing part, unless `merge` is told to defer it. It still holds
   its locks then, and goes out ahead of all other records once it is complete.
3. A write that is declared to run on every shard, such as FLUSHALL, is in every part. It goes out
   once, after what precedes it in all parts. So does a cross-shard command, in place of the marks
   (protocol/marks) that the shards of all its keys have logged.
4. A bundle (protocol/bundles) goes out at its last part instead. One part may have waited for
   earlier writes to its keys, and all keep their locks until then. Other records pass it, unless
   `keeps_cursors` is set, since there are no cursors between its parts.
5. Only its locks keep later records from depending on an incomplete transaction, and a worker
   releases them once a participant has died. So nothing passes one unless `shards_are_alive` is
   still true after the rings were read.
6. Other records are copied without parsing. The output never ends inside a transaction.
7. A long queue goes out over several calls, so that it is never in memory twice.
8. While any ring has a gap (shards/execution/batch/overtaking), the output is held back. It then
   goes out as one transaction, the *bridge*. A bridge is split only where `merge` is told to.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING
from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint32_t, uint64_t
from libc.string cimport memcpy, memmove, memset, strncmp

from persistence.aof.log cimport PARTICIPANTS_MAX
from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.bundles cimport BUNDLE_BIT
from protocol.marks cimport GAP_BEGINS, GAP_ENDS, SHARE_TAG, Share
from protocol.native cimport likely, unlikely
from protocol.native_knobs cimport Knob, knob, observed
from protocol.numbers cimport format_int64
from protocol.reply cimport reply_bulk, reply_header
from protocol.resp cimport Span
from protocol.table cimport NativeTable
from replication.stream.ring cimport (
    RING_BEHIND, RING_CLOSED, RING_OVERFLOWED, Frame, Ring, load_acquire,
)
from shards.lane.records cimport (
    EXEC_BYTES, MULTI_BYTES, SELECT_BYTES, command_length, is_multi, read_digits, read_length,
    read_select,
)
from shards.memory.moves cimport (
    MOVE_BYTES_MIN, MOVE_STEP_BYTES, buffer_append_moved, buffer_discard, moved_to_bytes,
    release_range,
)

cdef enum:
    QUEUE_BYTES_MAX = 512 << 20     # held up in all queues, besides the largest record of each
    MARK_BYTES = 23                 # up to its arguments
    KEEP_BYTES = 1 << 20            # a larger buffer is freed when it is empty

# What one merge emits beyond the bytes that it has read.
cdef Knob CATCH_UP_BYTES = knob("merge-catch-up-bytes", 2 << 20, lowest=1024)

cdef const char *MULTI = b"*1\r\n$5\r\nMULTI\r\n"
cdef const char *EXEC = b"*1\r\n$4\r\nEXEC\r\n"

cdef struct Arguments:              # of one key, in RESP
    const char *data
    size_t length


class StreamBroken(Exception):
    """Records have been lost, so the stream cannot continue."""


@cython.final
@cython.internal
cdef class Queue:
    """The frames that were read from one ring and have not gone out."""

    cdef Ring ring
    cdef Buffer frames
    cdef size_t start           # of the next frame
    cdef size_t end             # of the last complete frame
    cdef int64_t last_stamp     # no unread frame has a lower one
    cdef size_t largest
    cdef size_t released        # the pages before this offset have been returned
    cdef bint closed
    cdef bint has_gap           # as of the frames that have gone out

    def __dealloc__(self):
        buffer_free(&self.frames)

    cdef inline const Frame *head(self) noexcept:
        return <const Frame *>(self.frames.data + self.start)

    cdef inline int64_t stamp(self) noexcept:
        return self.head().stamp if self.start < self.end else INT64_MAX

    cdef inline void pop(self) noexcept:
        self.start += sizeof(Frame) + self.head().length

    cdef void compact(self) noexcept:
        if self.start == self.end:
            self.largest = 0
        if self.start > self.frames.used // 2:
            buffer_discard(&self.frames, self.start)
            self.end -= self.start
            self.start = self.released = 0
        elif self.start - self.released >= MOVE_BYTES_MIN:
            release_range(
                self.frames.data, self.frames.data + self.released, self.frames.data + self.start)
            self.released = self.start
        if self.frames.used == 0 and self.frames.size > KEEP_BYTES:
            buffer_free(&self.frames)


@cython.final
@cython.internal
@cython.no_gc
cdef class Part:
    """A cursor over one shard's commands in a transaction."""

    cdef Queue queue
    cdef bytes commands
    cdef size_t at
    cdef size_t released        # the pages before this offset have been returned
    cdef uint32_t database


@cython.final
@cython.internal
@cython.no_gc
cdef class PendingCommit:
    cdef list parts             # without the empty ones
    cdef uint32_t missing
    cdef int64_t last_stamp     # of its parts so far
    cdef bint is_deferred


cdef inline bint is_part(const Frame *frame) noexcept nogil:
    return frame.transaction & PARTICIPANTS_MAX > 0


cdef inline bint is_bundled(const Frame *frame) noexcept nogil:
    return frame.transaction & BUNDLE_BIT != 0


cdef int32_t command_id(NativeTable table, const char *command) noexcept:
    """The ID of a RESP command or its subcommand; negative if it is unknown."""
    cdef const char *at = command
    cdef Span spans[2]
    cdef uint32_t i, count = <uint32_t>min(read_length(&at), 2)
    for i in range(count):
        spans[i].length = read_length(&at)
        spans[i].offset = at - command
        at += spans[i].length + 2
    return table.lookup(command, spans, count)


cdef inline bint is_mark(const char *command) noexcept nogil:
    return not strncmp(command, b"*3\r\n$12\r\nSHARDIS.PART\r\n", MARK_BYTES)


cdef int64_t next_mark(Part part, const char **whole) noexcept:
    """The sequence number of the mark at the cursor, and its last argument; INT64_MAX: none."""
    cdef const char *at = PyBytes_AS_STRING(part.commands) + part.at
    cdef int64_t sequence
    if part.at == <size_t>len(part.commands) or not is_mark(at):
        return INT64_MAX
    at += <size_t>MARK_BYTES
    read_length(&at)
    sequence = <int64_t>read_digits(&at)
    whole[0] = at
    return sequence


cdef Arguments read_arguments(const char **at, size_t count) noexcept nogil:
    cdef const char *start = at[0]
    cdef size_t _, n
    for _ in range(count):
        n = read_length(at)
        at[0] += n + 2
    return Arguments(start, at[0] - start)


@cython.final
cdef class Merger:
    cdef NativeTable table
    cdef bytes broadcasts       # by command ID: whether every part has it
    cdef list queues
    cdef dict transactions      # by number, until they go out
    cdef list completed         # the numbers of deferred transactions that are due
    cdef bint defers
    cdef dict taken             # by number: how many of its frames, if not all, have been popped
    cdef set finished           # of those, the ones that an earlier merger has emitted
    cdef Buffer out
    cdef Buffer shares          # Arguments by index, of the command that is being put together
    cdef Arguments name         # of that command
    cdef size_t argc            # so far; 0: there is none
    cdef int64_t database       # selected in the stream; -1: unknown
    cdef size_t commands        # written of the current transaction
    cdef size_t queue_bytes_max
    cdef size_t out_bytes_max   # in this merge
    cdef readonly size_t queued_bytes, emitted_bytes
    cdef readonly int64_t merged
    cdef readonly uint64_t blocked_on
    cdef readonly bint idle
    cdef public bint keeps_cursors
    cdef public object shards_are_alive
    cdef readonly uint32_t gaps     # queues with one
    cdef readonly uint64_t bridges  # how many have begun
    cdef size_t bridge_start    # in `out`, while there are gaps
    cdef int64_t bridge_stamp   # it has no earlier record
    cdef object bridge_cursors  # in front of it
    cdef object were_alive      # its result in this merge; None until that is needed

    def __cinit__(self, NativeTable table not None, size_t queue_bytes_max=QUEUE_BYTES_MAX):
        self.table = table
        self.broadcasts = bytes([command.is_broadcast for command in table.table])
        self.queues = []
        self.transactions = {}
        self.completed = []
        self.taken = {}
        self.finished = set()
        self.database = -1
        self.queue_bytes_max = queue_bytes_max
        self.shards_are_alive = lambda: True

    def __dealloc__(self):
        buffer_free(&self.out)
        buffer_free(&self.shares)

    def add(self, Ring ring not None):
        cdef Queue queue = Queue.__new__(Queue)
        queue.ring = ring
        self.queues.append(queue)

    def cursors(self):
        cdef Queue queue
        cdef PendingCommit transaction
        if self.gaps and self.out.used > self.bridge_start:
            return self.bridge_cursors
        split = {}
        for number, count in self.taken.items():
            transaction = self.transactions.get(number)
            if transaction is not None and transaction.is_deferred:
                return None
            split[number] = count, transaction is None
        return {
            queue.ring.id: queue.ring.view.shared.read - (queue.frames.used - queue.start)
            for queue in self.queues
        }, split

    def rewind(self, dict rings not None, dict split not None):
        cdef Queue queue
        cdef PendingCommit transaction
        for queue in self.queues:
            queue.ring.reread_into(&queue.frames, rings[queue.ring.id])
        for number, (count, is_finished) in split.items():
            self.taken[number] = count
            if is_finished:
                self.finished.add(number)
            else:
                transaction = self.transactions[number] = PendingCommit.__new__(PendingCommit)
                transaction.parts = []
                transaction.missing = (number & PARTICIPANTS_MAX) - count

    def reselect(self):
        self.database = -1

    def merge(self, int64_t limit, bint defers=False, int64_t split_at=INT64_MAX):
        cdef Queue queue
        cdef PendingCommit transaction
        cdef size_t queued = 0
        self.idle = True
        self.merged = INT64_MAX
        self.out_bytes_max = self.out.used + CATCH_UP_BYTES.value
        for queue in self.queues:
            if not self._read(queue):
                limit = min(limit, queue.last_stamp)
                self.merged = min(self.merged, queue.last_stamp - 1)
        while self.completed:
            transaction = self.transactions.pop(self.completed.pop(0))
            self._emit_transaction(transaction.parts)
        self.defers, self.were_alive = defers, None
        self.blocked_on = self._find_unlocked()
        if self.blocked_on:
            self.merged = -1
        else:
            self._emit_until(limit)
        for queue in self.queues[:]:
            queued += queue.end - queue.start - min(queue.largest, queue.end - queue.start)
            if queue.start < queue.end:
                self.merged = min(self.merged, queue.stamp() - 1)
            queue.compact()
            if queue.closed and queue.start == queue.end:
                self._set_gap(queue, False, 0)
                self.queues.remove(queue)
        cdef size_t held = self._hold_bridge(split_at) if unlikely(self.gaps) else 0
        queued += held
        self.idle &= self.merged == INT64_MAX
        self.queued_bytes = queued
        self.emitted_bytes += self.out.used - held
        if queued > self.queue_bytes_max:
            raise StreamBroken("too many writes are queued behind a slow shard")
        data = moved_to_bytes(self.out.data, self.out.used - held)
        if unlikely(held) and data:
            memmove(self.out.data, self.out.data + self.bridge_start, held)
        self.out.used, self.bridge_start = held, 0
        if self.out.size > KEEP_BYTES and not held:
            buffer_free(&self.out)
        return data

    cdef int _set_gap(self, Queue queue, bint has_gap, int64_t stamp) except -1:
        if has_gap == queue.has_gap:
            return 0
        if has_gap and not self.gaps:
            self.bridges += 1
            self._begin_bridge(stamp)
        queue.has_gap = has_gap
        self.gaps += 1 if has_gap else -1
        if not self.gaps:
            self._end_bridge()
        return 0

    cdef int _begin_bridge(self, int64_t stamp) except -1:
        self.bridge_start, self.bridge_stamp = self.out.used, stamp
        self.bridge_cursors = self.cursors() if self.keeps_cursors else None
        return 0

    cdef int _end_bridge(self) except -1:
        """Turn the held output into one transaction. O(its bytes)"""
        if self.out.used == self.bridge_start:
            return 0
        cdef bytes held = moved_to_bytes(
            self.out.data + self.bridge_start, self.out.used - self.bridge_start)
        cdef const char *command = held
        cdef const char *end = command + len(held)
        cdef size_t n
        self.out.used = self.bridge_start
        buffer_append(&self.out, MULTI, MULTI_BYTES)
        while command < end:
            n = command_length(command)
            if strncmp(command, MULTI, MULTI_BYTES) and strncmp(command, EXEC, EXEC_BYTES):
                buffer_append_moved(&self.out, command, n)
            command += n
        buffer_append(&self.out, EXEC, EXEC_BYTES)
        return 0

    cdef size_t _hold_bridge(self, int64_t split_at) except? 0:
        """Return how many bytes at the end of the output have to wait for the gaps to end."""
        cdef size_t held = self.out.used - self.bridge_start
        if self.merged >= split_at != INT64_MAX:
            self._end_bridge()
            self._begin_bridge(self.bridge_stamp)
            return 0
        if held:
            self.merged = min(self.merged, self.bridge_stamp - 1)
        return held

    cdef bint _are_locks_held(self) except -1:
        """Contract 5."""
        if self.were_alive is None:
            self.were_alive = self.shards_are_alive()
        return self.were_alive

    cdef uint64_t _find_unlocked(self) except? 0:
        """An incomplete transaction that has been passed, but may have lost its locks; or 0."""
        cdef PendingCommit transaction
        for number in self.taken:
            transaction = self.transactions.get(number)
            if transaction is not None and transaction.is_deferred and transaction.missing:
                return 0 if self._are_locks_held() else number
        return 0

    cdef bint _read(self, Queue queue) except -1:
        """Empty a ring. Return whether it had all of its shard's records."""
        cdef uint64_t state = load_acquire(&queue.ring.view.shared.state)   # before the bytes
        cdef const Frame *frame
        cdef size_t n
        if state == RING_OVERFLOWED:
            raise StreamBroken("the replicator fell too far behind a shard")
        queue.closed = state == RING_CLOSED
        n = queue.ring.read_into(&queue.frames)
        if n:
            self.idle = False
            self.out_bytes_max += n
        while queue.frames.used - queue.end >= sizeof(Frame):
            frame = <const Frame *>(queue.frames.data + queue.end)
            if queue.frames.used - queue.end - sizeof(Frame) < frame.length:
                if frame.length >= MOVE_BYTES_MIN:  # growing in steps would leave copies behind
                    buffer_reserve(
                        &queue.frames, queue.end + sizeof(Frame) + frame.length - queue.frames.used)
                break
            queue.end += sizeof(Frame) + frame.length
            queue.last_stamp = frame.stamp
            queue.largest = max(queue.largest, <size_t>frame.length)
            if unlikely(is_part(frame)):
                self._add_part(queue, frame)
        return state != RING_BEHIND

    cdef int _add_part(self, Queue queue, const Frame *frame) except -1:
        cdef object number = frame.transaction
        cdef PendingCommit transaction = self.transactions.get(number)
        cdef const char *data = <const char *>(frame + 1)
        cdef size_t n = frame.length
        cdef Part part
        if transaction is None:
            if number in self.finished:
                return 0
            transaction = self.transactions[number] = PendingCommit.__new__(PendingCommit)
            transaction.parts = []
            transaction.missing = frame.transaction & PARTICIPANTS_MAX
        transaction.missing -= 1
        transaction.last_stamp = max(transaction.last_stamp, frame.stamp)
        if transaction.is_deferred and not (transaction.missing or is_bundled(frame)):
            self.completed.append(number)
        if is_multi(data, n):
            data += <size_t>MULTI_BYTES
            n -= MULTI_BYTES + EXEC_BYTES
        if n:
            part = Part.__new__(Part)
            part.queue = queue
            part.commands = moved_to_bytes(data, n)
            part.database = frame.database
            transaction.parts.append(part)
        elif not (transaction.missing or transaction.parts or is_bundled(frame)):
            del self.transactions[number]
        return 0

    cdef int _emit_until(self, int64_t limit) except -1:
        cdef Queue queue, first = None
        cdef int64_t stamp, lowest, second
        while True:
            lowest = second = INT64_MAX
            for queue in self.queues:
                stamp = queue.stamp()
                if stamp < lowest:
                    first, lowest, second = queue, stamp, lowest
                elif stamp < second:
                    second = stamp
            if lowest > limit or lowest == INT64_MAX:
                return 0
            if observed(self.out.used >= self.out_bytes_max, CATCH_UP_BYTES) and (
                    self.defers or not (self.keeps_cursors and self.taken)):    # contract 4
                return 0
            if unlikely(is_part(first.head())):
                queue = self._break_tie(first) if second == lowest else first
                if not (self._take_bundled(queue, limit) if is_bundled(queue.head())
                        else self._emit_head(queue)):
                    return 0
                continue
            second = min(second, limit, INT64_MAX - 1)
            while first.stamp() <= second and likely(not is_part(first.head())):
                self._emit_plain(first)
                first.pop()
                if unlikely(self.out.used >= self.out_bytes_max):
                    break

    cdef PendingCommit _transaction_at(self, const Frame *frame):
        """None unless the frame is a part with commands that have not gone out."""
        return self.transactions.get(frame.transaction) if frame.length else None

    cdef Queue _break_tie(self, Queue queue):
        """The queue to take from, so that no part overtakes a record with the same stamp."""
        cdef int64_t stamp = queue.stamp()
        cdef PendingCommit transaction
        cdef Part part
        for _ in self.queues:
            transaction = self._transaction_at(queue.head())
            if transaction is None or is_bundled(queue.head()):
                break
            for part in transaction.parts:
                if (part.queue.stamp() == stamp
                        and part.queue.head().transaction != queue.head().transaction):
                    queue = part.queue
                    break
            else:
                break
        return queue

    cdef bint _emit_head(self, Queue queue) except -1:
        """Return False if the frame belongs to an incomplete transaction."""
        cdef const Frame *frame = queue.head()
        cdef PendingCommit transaction = self._transaction_at(frame)
        if not is_part(frame):
            self._emit_plain(queue)
        elif transaction is not None and transaction.missing:
            if not ((self.defers or transaction.is_deferred) and self._are_locks_held()):
                self.blocked_on = frame.transaction
                return False
            transaction.is_deferred = True
        elif transaction is not None:
            del self.transactions[frame.transaction]
            self._emit_transaction(transaction.parts)
        if is_part(frame):
            self._count_taken(frame.transaction)
        queue.pop()
        return True

    cdef bint _take_bundled(self, Queue queue, int64_t limit) except -1:
        """Pop a part of a bundle, and emit that with its last one. False: it has to wait."""
        cdef object number = queue.head().transaction
        cdef PendingCommit bundle = self.transactions[number]
        cdef bint waits = self.keeps_cursors and not (self.defers or bundle.is_deferred)
        if (waits and (bundle.missing or bundle.last_stamp > limit)
                or bundle.missing and not self._are_locks_held()):
            self.blocked_on = number
            return False
        bundle.is_deferred = True
        self._count_taken(number)
        queue.pop()
        if number not in self.taken:
            del self.transactions[number]
            self._emit_transaction(bundle.parts)
        return True

    cdef int _count_taken(self, uint64_t transaction) except -1:
        cdef object number = transaction
        cdef uint64_t count = <uint64_t>self.taken.pop(number, 0) + 1
        self.idle = False       # the cursors change, even if nothing is read or emitted
        if count < transaction & PARTICIPANTS_MAX:
            self.taken[number] = count
        else:
            self.finished.discard(number)
        return 0

    cdef inline int _emit_plain(self, Queue queue) except -1:
        cdef const Frame *frame = queue.head()
        cdef const char *data = <const char *>(frame + 1)
        cdef size_t head = 0
        if unlikely(frame.length == 0):
            if frame.database in (GAP_BEGINS, GAP_ENDS):
                self._set_gap(queue, frame.database == GAP_BEGINS, frame.stamp)
            return 0
        if unlikely(<int64_t>frame.database != self.database):
            if is_multi(data, frame.length):
                head = MULTI_BYTES      # Redis 7.2 puts SELECT after MULTI
                buffer_append(&self.out, data, head)
            self._select(frame.database)
        buffer_append_moved(&self.out, data + head, frame.length - head)
        self.database = frame.last_database
        return 0

    cdef int _emit_transaction(self, list parts) except -1:
        cdef size_t start = self.out.used, n
        cdef bint more = True
        cdef Part part
        buffer_append(&self.out, MULTI, MULTI_BYTES)
        self.commands = 0
        while more:
            for part in parts:
                self._emit_until_shared(part)
            if self._emit_marked(parts):
                continue
            more = False
            for part in parts:
                if part.at < <size_t>len(part.commands):
                    n = command_length(PyBytes_AS_STRING(part.commands) + part.at)
                    if not more:
                        self._emit_command(part, PyBytes_AS_STRING(part.commands) + part.at, n)
                    part.at += n
                    more = True
        if self.commands > 1:
            buffer_append(&self.out, EXEC, EXEC_BYTES)
        else:
            self.out.used -= MULTI_BYTES
            memmove(self.out.data + start, self.out.data + start + <size_t>MULTI_BYTES,
                    self.out.used - start)
        return 0

    cdef bint _emit_marked(self, list parts) except -1:
        """Emit the earliest command whose marks the cursors have reached; whether there is one."""
        cdef int64_t sequence = INT64_MAX
        cdef const char *whole = NULL
        cdef Part part, sharer = None
        cdef size_t n
        for part in parts:
            sequence = min(sequence, next_mark(part, &whole))
        for part in parts:
            while next_mark(part, &whole) == sequence != INT64_MAX:
                n = read_length(&whole)
                if n and whole[0] == SHARE_TAG:
                    self._add_share(whole)
                    sharer = part
                elif n:
                    self._emit_command(part, whole, n)
                part.at = whole + n + 2 - PyBytes_AS_STRING(part.commands)
        if sharer is not None:
            self._emit_shares(sharer)
        return sequence != INT64_MAX

    cdef void _add_share(self, const char *payload) noexcept:
        cdef const Share *share = <const Share *>payload
        cdef const char *indexes = payload + sizeof(Share)
        cdef const char *at = indexes + share.count * sizeof(uint32_t)
        cdef size_t argc = read_length(&at) - 1, size = share.total * sizeof(Arguments)
        cdef uint32_t i, index = 0
        if self.argc == 0:
            memset(buffer_reserve(&self.shares, size), 0, size)
            self.shares.used, self.argc = size, 1
        self.argc += argc
        self.name = read_arguments(&at, 1)
        for i in range(share.count):
            memcpy(&index, indexes + i * sizeof(index), sizeof(index))
            (<Arguments *>self.shares.data)[index] = read_arguments(&at, argc // share.count)

    cdef void _emit_shares(self, Part part) noexcept:
        """Emit one command, without the keys of the shards where it changed nothing."""
        cdef Arguments *key
        if <int64_t>part.database != self.database:
            self._select(part.database)
        reply_header(&self.out, c"*", self.argc)
        buffer_append(&self.out, self.name.data, self.name.length)
        for key in (<Arguments *>self.shares.data)[:self.shares.used // sizeof(Arguments)]:
            if key.length:
                buffer_append(&self.out, key.data, key.length)
        self.commands += 1
        self.argc = self.shares.used = 0
        if self.shares.size > KEEP_BYTES:
            buffer_free(&self.shares)

    cdef bint _is_broadcast(self, const char *command) noexcept:
        cdef int32_t id = command_id(self.table, command)
        return id >= 0 and PyBytes_AS_STRING(self.broadcasts)[id]

    cdef int _emit_until_shared(self, Part part) except -1:
        cdef const char *command
        cdef size_t n
        while part.at < <size_t>len(part.commands):
            command = PyBytes_AS_STRING(part.commands) + part.at
            if is_mark(command) or self._is_broadcast(command):
                break
            n = command_length(command)
            if not read_select(command, n, &part.database):
                self._emit_command(part, command, n)
            part.at += n
            if unlikely(part.at - part.released >= MOVE_STEP_BYTES):
                command = PyBytes_AS_STRING(part.commands)
                release_range(command, command + part.released, command + part.at)
                part.released = part.at
        return 0

    cdef void _emit_command(self, Part part, const char *command, size_t n) noexcept:
        if <int64_t>part.database != self.database:
            self._select(part.database)
        buffer_append_moved(&self.out, command, n)
        self.commands += 1

    cdef void _select(self, uint32_t database) noexcept:
        cdef char digits[24]
        buffer_append(&self.out, b"*2\r\n$6\r\nSELECT\r\n", SELECT_BYTES)
        reply_bulk(&self.out, digits, <size_t>format_int64(digits, database))
        self.database = database

    def check(self):
        cdef Queue queue
        cdef PendingCommit transaction
        cdef const Frame *frame
        cdef size_t at
        cdef int64_t stamp
        queued = dict.fromkeys(self.transactions, 0)
        assert self.gaps == sum([queue.has_gap for queue in self.queues])
        assert self.gaps or self.out.used == 0
        for queue in self.queues:
            queue.ring.check()
            assert queue.start <= queue.end <= queue.frames.used
            at, stamp = queue.start, 0
            while at < queue.end:
                frame = <const Frame *>(queue.frames.data + at)
                assert stamp <= frame.stamp <= queue.last_stamp
                stamp = frame.stamp
                if self._transaction_at(frame) is not None:
                    queued[frame.transaction] += 1
                at += sizeof(Frame) + frame.length
            assert at == queue.end
        for number, transaction in self.transactions.items():
            assert len(transaction.parts) == queued[number] or transaction.is_deferred
            assert transaction.missing or transaction.parts or number & BUNDLE_BIT
            assert transaction.missing + len(transaction.parts) <= number & PARTICIPANTS_MAX
