"""See keyless.pxd."""

import logging
from bisect import bisect_left

from protocol.commands import F, Place
from protocol.errors import INTERNAL_ERROR
from protocol.scan_pages import discard_last_merge
from protocol.strategies import FanOut, Response

cimport cython
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t
from libc.stdlib cimport calloc, free, strtol
from libc.string cimport memset

from protocol.buffer cimport buffer_append
from protocol.cross cimport CROSS_FAN_OUT, CROSS_LOCAL
from protocol.envelope cimport CommandHeader
from protocol.merges cimport first_error, merge_fan_out
from protocol.numbers cimport parse_int64
from protocol.scan_pages cimport Window, merge_window
from protocol.slots cimport SLOTS
from protocol.table cimport CommandSpec
from router.worker.dispatch.batches cimport Batches
from sessions.buffers.queue cimport CommandQueue, add_command, split_command
from sessions.core.session cimport Session

cdef enum:
    SELECT_BYTES_MAX = 48       # of a SELECT in a subtransaction, with its header
    WINDOW_MARGIN = 2           # a SCAN's window has so many times the slots of the last call

cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS
cdef uint8_t PLACE_SHARD = Place.SHARD.value
cdef bytes OK = b"+OK\r\n"

logger = logging.getLogger("shardis")


cdef int64_t number_at(const char *raw, uint32_t at) noexcept:
    """A valid command's argument as a number, or a negative value if it is none.

    It cannot use the dispatcher's scanner, which still describes the client's EXEC.
    """
    cdef char *end
    cdef int64_t length, number = -1
    strtol(raw + 1, &end, 10)
    for _ in range(at):
        length = strtol(end + 3, &end, 10)      # after "\r\n$"
        end += 2 + length
    length = strtol(end + 3, &end, 10)
    return number if parse_int64(end + 2, length, &number) else -1


cdef void reset(Plan *plan, uint16_t database) noexcept:
    plan.items.used = plan.bytes = 0
    plan.first_database = database
    plan.selected = -1
    plan.selects = plan.stops = False
    plan.window = Window(0, 0, 0, False)


cdef void add(Plan *plan, Item *item, int32_t shard) noexcept:
    item.shard = shard
    buffer_append(&plan.items, item, sizeof(Item))
    if shard >= BY_KEY:
        if plan.bytes == 0:
            plan.first_database = item.database
        plan.bytes += item.header.length + SELECT_BYTES_MAX


cdef int add_fan_out(Planner planner, Plan *plan, Item *item, const char *raw) except -1:
    cdef Batches batches = planner.batches
    cdef uint32_t slot_at = planner.strategies[item.header.id].slot_at
    cdef int32_t shard
    if slot_at:     # any shard can reject an invalid slot
        add(plan, item, batches.owner[max(number_at(raw, slot_at), 0) % SLOTS])
        return 0
    for shard in range(batches.shard_count):
        add(plan, item, shard)
    return 0


cdef int add_window(Planner planner, Plan *plan, Item item, uint32_t slots) except -1:
    """Ask the owners of at least so many slots, but stop at a later shard that is unavailable."""
    cdef Py_ssize_t i
    cdef uint32_t last
    cdef set shards = set()
    plan.items.used = plan.bytes = 0
    for i in range(bisect_left(planner.ranges, (plan.window.first,)), len(planner.ranges)):
        last, shard = planner.ranges[i]
        if shard not in shards:
            if shards and (plan.window.end >= plan.window.first + slots
                           or planner.batches.absence(shard) is not None):
                break
            shards.add(shard)
            add(plan, &item, shard)
        plan.window.end = last + 1
        if len(shards) == planner.batches.shard_count:
            plan.window.end = SLOTS
            break
    return 0


cdef bytes merge_items(Planner planner, const Item *items, uint32_t count, const char *raw,
                       Window *window):
    cdef uint32_t i
    cdef list replies = [items[i].reply.data[:items[i].reply.size] for i in range(count)]
    strategy = planner.strategies[items.header.id]
    try:
        if window != NULL:
            return first_error(replies) or merge_window(replies, window)
        args = None if type(strategy.merge) is Response else split_command(raw)
        return merge_fan_out(strategy, args, replies)
    except Exception:   # a bug in a merge function must not stop the worker
        name = planner.batches.table.table.by_id[items.header.id].name
        logger.exception("Failed to merge the replies to %s", name)
        return b"-%b\r\n" % INTERNAL_ERROR


@cython.final
cdef class Planner:
    """The planner of one worker."""

    def __cinit__(self, Batches batches not None):
        table = batches.table.table
        self.batches = batches
        self.strategies = [command.cross for command in table.by_id]
        self.select_id = table["SELECT"].id if "SELECT" in table else -1
        self.ranges = [(SLOTS - 1, 0)]
        self.scan_slots = SLOTS
        self.partials = <uint16_t *>calloc(batches.table.count, sizeof(uint16_t))
        if self.partials == NULL:
            raise MemoryError
        for command in table.by_id:
            partial = isinstance(command.cross, FanOut) and command.cross.partial
            self.partials[<uint16_t>command.id] = table[partial].id if partial else command.id

    def __dealloc__(self):
        free(self.partials)

    cdef int update_ranges(self) except -1:
        cdef const uint16_t *owner = self.batches.owner
        cdef uint32_t slot
        self.ranges = [(slot, owner[slot]) for slot in range(<uint32_t>SLOTS)
                       if slot == SLOTS - 1 or owner[slot] != owner[slot + 1]]
        return 0

    cdef bint plan_block(self, Plan *plan, Session session, const CommandHeader *headers,
                         uint32_t count, const char *raw) except -1:
        cdef const CommandSpec *spec
        cdef Item item
        cdef uint32_t i
        cdef int64_t database
        memset(&item, 0, sizeof(item))
        item.database = session.database
        reset(plan, item.database)
        for i in range(count):
            item.header = headers[i]
            spec = &self.batches.table.specs[item.header.id]
            if spec.flags & FLAG_SCRIPT or (spec.flags & FLAG_WRITE and not item.header.key_offset):
                return False
            if spec.id == self.select_id:
                database = number_at(raw + item.offset, 1)
                if database == item.database or 0 <= database < session.databases:
                    plan.selects |= database != item.database
                    item.database = database
                    add(plan, &item, SELECTS)
                else:
                    add(plan, &item, LOCAL)     # for its error
            elif spec.strategy == CROSS_LOCAL:
                plan.stops |= not self.strategies[spec.id].stateless
                add(plan, &item, LOCAL)
            elif spec.strategy == CROSS_FAN_OUT:
                rounds = self.strategies[spec.id].rounds
                if rounds is not None and rounds.when(split_command(raw + item.offset)):
                    return False
                add_fan_out(self, plan, &item, raw + item.offset)
            elif spec.place == PLACE_SHARD:
                add(plan, &item, BY_KEY)
            else:
                return False
            item.offset += item.header.length
        if plan.selects and self.batches.feed.on:
            return False        # MONITOR shows each command with its database
        if item.database != session.database:
            plan.selected = item.database
            plan.stops = True
        return True

    cdef int plan_command(self, Plan *plan, Session session, uint16_t id, const char *raw,
                          size_t length, bint may_repeat) except -1:
        cdef Item item
        cdef int64_t cursor = -1
        memset(&item, 0, sizeof(item))
        item.header = CommandHeader(length, 0, 0, id, 0)
        item.database = session.database
        reset(plan, item.database)
        cdef uint32_t cursor_at = self.strategies[id].cursor_at
        if cursor_at:
            cursor = number_at(raw, cursor_at)
        if cursor < 0:      # the shards interpret an unusual cursor
            return add_fan_out(self, plan, &item, raw)
        plan.window.first = cursor % SLOTS
        add_window(self, plan, item, WINDOW_MARGIN * self.scan_slots)
        if item_count_of(plan) > 1 and not may_repeat:
            self.widen(plan)
        # A repetition has a later position, at which it must not see the client's next commands.
        plan.stops = plan.window.end < SLOTS
        return 0

    cdef int add_commands(self, CommandQueue queue, const Item *item, const char *raw,
                          uint16_t database) except -1:
        cdef CommandHeader header
        while item != NULL:
            if item.database != database:
                database = item.database
                add_command(queue, self.batches.table, [b"SELECT", b"%d" % database], 0)
            header = item.header
            header.id = self.partials[header.id]    # a shard goes by this, and not by the name
            queue.add(&header, raw + item.offset, 0, 0)
            item = item.next
        return 0

    cdef bint widen(self, Plan *plan) except -1:
        cdef uint32_t end = plan.window.end
        add_window(self, plan, items_of(plan)[0], SLOTS)
        if plan.window.is_short and plan.window.end > end:
            discard_last_merge()
        return plan.window.end > end

    cdef bytes merge_command(self, Plan *plan, const char *raw):
        cdef Window *window = &plan.window if plan.window.end else NULL
        plan.window.is_short = False
        plan.window.reached = plan.window.first
        reply = merge_items(self, items_of(plan), item_count_of(plan), raw, window)
        if window != NULL and not (window.is_short and window.first):
            # The last call of an iteration says nothing about the density of keys.
            self.scan_slots = window.reached - window.first + 1
        return reply

    cdef list complete_block(self, Plan *plan, Session session, const char *raw):
        cdef Item *items = items_of(plan)
        cdef uint32_t end, at = 0, kept = 0, count = item_count_of(plan)
        cdef list replies = []
        cdef bytes reply
        while at < count:
            end = at + 1
            reply = None
            if items[at].shard == SELECTS:
                reply = OK
            elif items[at].shard == LOCAL:
                reply = session.run_inside(
                    items[at].header.id, split_command(raw + items[at].offset))
            elif items[at].shard != BY_KEY:
                while end < count and items[end].offset == items[at].offset:
                    end += 1
                reply = merge_items(self, &items[at], end - at, raw + items[at].offset, NULL)
            items[kept] = items[at]
            if reply is not None:
                replies.append(reply)
                items[kept].reply = Slice(reply, len(reply))
            kept += 1
            at = end
        plan.items.used = kept * sizeof(Item)
        if plan.selected >= 0:
            session.database = plan.selected
        return replies
