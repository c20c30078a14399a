"""Splits the multi-key commands of an EXEC by shard; see spreading.pxd."""

from protocol.commands import F, Response
from protocol.errors import INTERNAL_ERROR
from protocol.strategies import PerKey

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t
from libc.string cimport memchr, memset

from protocol.buffer cimport buffer_append, buffer_free, buffer_reserve
from protocol.bundles cimport SharedCommand
from protocol.envelope cimport CommandHeader
from protocol.marks cimport SHARE_TAG, Share
from protocol.numbers cimport parse_int64
from protocol.replies cimport skip
from protocol.reply cimport reply_header, reply_integer
from protocol.slots cimport key_slot
from protocol.table cimport LOG_VERBATIM
from router.worker.dispatch.keyless cimport Slice
from shards.lane.records cimport read_length

cdef enum Merge:
    MERGE_NONE
    MERGE_INTERLEAVE
    MERGE_SUM
    MERGE_FIRST

cdef enum:
    HEADER_BYTES_MAX = 64       # what a merged reply may have beyond those of its pieces

cdef struct Key:                # with its values
    const char *data
    CommandHeader header        # relative to `data`
    Key *next                   # on the same shard

cdef struct Piece:              # one shard's keys
    Key *first
    Key *last
    uint32_t keys
    uint32_t index              # among the pieces of its command

cdef struct Spread:             # in a layout, followed by each key's piece as a uint32_t
    uint32_t first_item
    uint32_t pieces
    uint32_t keys
    uint32_t offset             # of the original command

cdef dict MERGES = {
    Response.DEFAULT: MERGE_INTERLEAVE,
    Response.AGG_SUM: MERGE_SUM,
    Response.ALL_SUCCEEDED: MERGE_FIRST,
}
cdef bytes MALFORMED = b"-%b\r\n" % INTERNAL_ERROR


cdef inline Spread *next_spread(const Spread *spread) noexcept:
    return <Spread *>(<uint32_t *>(spread + 1) + spread.keys)


cdef inline void skip_argument(const char **at) noexcept:
    cdef size_t length = read_length(at)
    at[0] += length + 2


cdef void add_piece(CommandQueue block, const Piece *piece, Slice name, uint32_t step) noexcept:
    cdef size_t start = block.raw.used
    cdef const Key *key = piece.first
    cdef CommandHeader header = key.header
    reply_header(&block.raw, c"*", 1 + piece.keys * step)
    buffer_append(&block.raw, name.data, name.size)
    header.key_offset += block.raw.used - start
    while key != NULL:
        buffer_append(&block.raw, key.data, key.header.length)
        key = key.next
    header.length = block.raw.used - start
    buffer_append(&block.headers, &header, sizeof(header))
    block.count += 1


cdef void spread_command(Spreader spreader, uint16_t id, const char *at, uint32_t offset,
                         Buffer *layout) noexcept:
    """O(bytes + shards)"""
    cdef Batches batches = spreader.batches
    cdef uint32_t i, _, step = batches.table.specs[id].key_step
    cdef uint32_t count = (read_length(&at) - 1) // step
    cdef size_t size = batches.shard_count * sizeof(Piece)
    cdef Piece *pieces = <Piece *>memset(buffer_reserve(&spreader.pieces, size), 0, size)
    cdef Piece *piece
    cdef Key *keys = <Key *>buffer_reserve(&spreader.keys, count * sizeof(Key))
    cdef Key *key
    cdef Slice name = Slice(at, 0)
    skip_argument(&at)
    name.size = at - name.data
    for key in keys[:count]:
        key.data, key.next = at, NULL
        key.header.id = id
        key.header.key_length = read_length(&at)
        key.header.key_offset = at - key.data
        key.header.slot = key_slot(at, key.header.key_length)
        at += key.header.key_length + 2
        for _ in range(1, step):
            skip_argument(&at)
        key.header.length = at - key.data
        piece = &pieces[batches.owner[key.header.slot]]
        if piece.keys:
            piece.last.next = key
        else:
            piece.first = key
        piece.last = key
        piece.keys += 1
    size = sizeof(Spread) + count * sizeof(uint32_t)
    cdef Spread *spread = <Spread *>buffer_reserve(layout, size)
    layout.used += size
    spread[0] = Spread(spreader.block.count, 0, count, offset)
    for piece in pieces[:batches.shard_count]:
        if piece.keys:
            piece.index = spread.pieces
            spread.pieces += 1
            add_piece(spreader.block, piece, name, step)
    for i in range(count):
        (<uint32_t *>(spread + 1))[i] = pieces[batches.owner[keys[i].header.slot]].index


cdef void append_share(Buffer *out, const Spread *spread, uint32_t piece) noexcept:
    cdef Share share = Share(SHARE_TAG, spread.keys, 0)
    cdef size_t at = out.used
    cdef uint32_t key
    buffer_append(out, &share, sizeof(share))
    for key in range(spread.keys):
        if (<const uint32_t *>(spread + 1))[key] == piece:
            buffer_append(out, &key, sizeof(key))
            (<Share *>(out.data + at)).count += 1


cdef void append_shares(Buffer *out, const Buffer *layout, const Item *items,
                        const Item *first) noexcept:
    cdef const Spread *spread = <const Spread *>layout.data
    cdef const Item *item = first
    cdef SharedCommand command = SharedCommand(0, 0)
    cdef uint32_t at
    while item != NULL and <const char *>spread != layout.data + layout.used:
        at = <uint32_t>(item - items)
        if at >= spread.first_item + spread.pieces:
            spread = next_spread(spread)
            continue
        if at >= spread.first_item:
            command.rank = spread.first_item
            buffer_append(out, &command, sizeof(command))
            append_share(out, spread, at - spread.first_item)
        command.index += 1
        item = item.next


cdef inline void drop(Slice *reply, size_t size) noexcept:
    reply.data += size
    reply.size -= size


cdef Slice merge_replies(const Spread *spread, uint8_t merge, Item *pieces, Buffer *out) noexcept:
    """Return the command's reply. It is one of the pieces', or new in `out`, which has room."""
    cdef Slice malformed = Slice(PyBytes_AS_STRING(MALFORMED), len(MALFORMED))
    cdef size_t start = out.used
    cdef int64_t total = 0, number = 0
    cdef Py_ssize_t size
    cdef uint32_t index
    cdef Slice *reply
    for index in range(spread.pieces):
        if pieces[index].reply.data[0] in b"-_":    # an error, or dropped as oversize
            return pieces[index].reply
    if merge == MERGE_FIRST or spread.pieces == 1:
        return pieces.reply
    for index in range(spread.pieces):
        reply = &pieces[index].reply
        size = <const char *>memchr(reply.data, c"\n", reply.size) + 1 - reply.data
        if size < 4 or not parse_int64(reply.data + 1, size - 3, &number):
            return malformed
        total += number
        drop(reply, size)
    if merge == MERGE_SUM:
        reply_integer(out, total)
        return Slice(out.data + start, out.used - start)
    reply_header(out, c"*", spread.keys)
    for index in (<const uint32_t *>(spread + 1))[:spread.keys]:
        reply = &pieces[index].reply
        size = skip(reply.data, reply.size, 0)
        if size < 0:
            return malformed
        buffer_append(out, reply.data, size)
        drop(reply, size)
    return Slice(out.data + start, out.used - start)


@cython.final
cdef class Spreader:
    """The spreader of one worker."""

    def __cinit__(self, Batches batches not None):
        cdef const CommandSpec *spec
        self.batches = batches
        self.block = CommandQueue()
        merges = bytearray(batches.table.count)
        for command in batches.table.table:
            spec = &batches.table.specs[<int32_t>command.id]
            if (isinstance(command.cross, PerKey) and F.LINKED not in command.flags
                    and (F.WRITE not in command.flags or spec.logging & LOG_VERBATIM)
                    and (len(command.keys), spec.key_first, spec.key_last) == (1, 1, -1)):
                merges[command.id] = MERGES.get(command.response, MERGE_NONE)
        self.merges = bytes(merges)

    def __dealloc__(self):
        buffer_free(&self.keys)
        buffer_free(&self.pieces)

    cdef size_t trim(self) noexcept:
        cdef size_t freed = self.keys.size + self.block.raw.size
        buffer_free(&self.keys)
        self.block.clear()
        return freed - self.block.raw.size

    cdef bint can_spread(self, const CommandSpec *spec, uint32_t argc) noexcept:
        return (PyBytes_AS_STRING(self.merges)[spec.id] != MERGE_NONE
                and argc - 1 > <uint32_t>spec.key_step and (argc - 1) % spec.key_step == 0)

    cdef CommandQueue spread(self, CommandQueue queue, Buffer *layout):
        cdef CommandQueue block = self.block
        cdef const CommandHeader *header
        cdef const char *raw = queue.raw.data
        cdef const char *at
        block.count = block.raw.used = block.headers.used = layout.used = 0
        block.flags = queue.flags
        for header in queue.header(0)[:queue.count]:
            at = raw
            if self.can_spread(&self.batches.table.specs[header.id], read_length(&at)):
                spread_command(self, header.id, raw, raw - queue.raw.data, layout)
            else:
                block.add(header, raw, 0, 0)
            raw += header.length
        cdef Spread *spread = <Spread *>layout.data
        while <char *>spread != layout.data + layout.used:
            spread.offset += block.raw.used
            spread = next_spread(spread)
        buffer_append(&block.raw, queue.raw.data, queue.raw.used)
        return block

    cdef bytes merge(self, const Buffer *layout, Item *items, uint32_t *count, dict slow):
        cdef const Spread *spread = <const Spread *>layout.data
        cdef const Spread *end = <const Spread *>(layout.data + layout.used)
        cdef uint32_t at = 0, kept = 0
        cdef size_t size = 0
        cdef Item *item
        while spread != end:
            size += HEADER_BYTES_MAX
            for item in (items + spread.first_item)[:spread.pieces]:
                size += item.reply.size
            spread = next_spread(spread)
        cdef bytes owner = PyBytes_FromStringAndSize(NULL, size)
        cdef Buffer out = Buffer(data=PyBytes_AS_STRING(owner), used=0, size=size)
        spread = <const Spread *>layout.data
        while at < count[0]:
            item = &items[at]
            at += 1
            if spread != end and spread.first_item == at - 1:
                at += spread.pieces - 1
                item.reply = merge_replies(
                    spread, PyBytes_AS_STRING(self.merges)[item.header.id], item, &out)
                if slow and (spent := sum(
                        [slow.pop(item[i].offset, 0) for i in range(spread.pieces)])):
                    slow[spread.offset] = spent
                item.offset = spread.offset
                spread = next_spread(spread)
            items[kept] = item[0]
            kept += 1
        count[0] = kept
        return owner
