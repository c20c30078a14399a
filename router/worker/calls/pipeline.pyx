"""See pipeline.pxd."""

from functools import cache

from protocol.commands import F, Place, Response, is_reversible
from protocol.errors import NO_SUCH_KEY, OVERSIZE_REPLY, WRONG_TYPE, CommandError
from protocol.knobs import knob
from protocol.numbers import parse_int64
from protocol.scan_pages import discard_last_merge
from protocol.strategies import PerKey
from router.worker.calls.fiber import wait
from router.worker.transactions.async_transaction import ABSENT
from router.worker.transactions.series_rules import run_appends
from router.worker.transactions.merge import bulk, is_null, items
from router.worker.transactions.needs import NeedsMore

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from lua.machine cimport REPL_AOF, REPL_REPLICA
from protocol.buffer cimport buffer_free, buffer_reserve
from protocol.calls cimport CALL_CAPTURES, CALL_FOR_CLIENT, CALL_QUIET, CALL_REPLICATES_ONLY
from protocol.cross cimport (
    CROSS_COMPUTE, CROSS_MOVE, CROSS_NONDETERMINISTIC, CROSS_RENAME, TRAIT_CONVERTS,
)
from shards.series_tables.links cimport is_append, needs_links
from protocol.merges cimport first_error, merge, merge_fan_out
from protocol.oversize cimport OVERSIZE_BYTES_MIN
from protocol.replies cimport skip
from protocol.resp cimport Span
from protocol.slots cimport key_slot
from protocol.table cimport EXTRACT_MIGRATE, CommandSpec
from router.worker.calls.transport cimport encode, shard_of
from sessions.buffers.queue cimport split_command
from sessions.core.session cimport Session
from shards.lane.records cimport read_length

# Per round trip. A transfer counts once for each value, of up to 64 KiB, that it copies.
QUEUED_BYTES_MAX = knob("pipeline-bytes", 256 << 10, lowest=64)
TRANSFERS_MAX = knob("pipeline-transfers", 64, lowest=1)

cdef enum:
    OPERANDS_MAX = 8            # with more, a plan may reduce them on their shards
    SCAN_COUNT = 10             # the default
    SCAN_COUNT_MAX = 2048       # up to which COUNT is raised,
    SPARSE_PAGES_MIN = 8        # doubling with each sparse page after so many
    SPARSE_PAGES_MAX = 19

cdef enum Stage:                # what a call in flight does after the next round trip
    FINISH                      # take its reply from its results
    START                       # it has waited for a transfer
    PUBLISH                     # a message has waited for the keyspace events before it
    WRITE                       # a transfer has read
    GIVE                        # a move has read, and taken its element
    ANNOUNCE                    # only publish its events

cdef uint32_t FLAG_WRITE = F.WRITE, FLAG_READONLY = F.READONLY, FLAG_PUBSUB = F.PUBSUB
cdef uint32_t FLAG_BLOCKING = F.BLOCKING, FLAG_MAY_REPLICATE = F.MAY_REPLICATE
cdef uint32_t FLAG_LINKED = F.LINKED
cdef uint8_t PLACE_SHARD = Place.SHARD.value, PLACE_FANOUT = Place.FANOUT.value
cdef uint8_t PLACE_ADMIN = Place.ADMIN.value
cdef dict CURSORS = {"SCAN": 1, "HSCAN": 2, "SSCAN": 2, "ZSCAN": 2}
cdef set ORDERED = {*CURSORS, "DUMP", "SORT", "SORT_RO"}    # without the tip that says so
cdef bytes OK = b"+OK\r\n", ZERO = b":0\r\n", ONE = b":1\r\n", NO_TYPE = b"+none\r\n"


@cython.final
cdef class Pipeline:
    def __cinit__(self, shards, run_stepwise):
        self.shards = shards
        self.run_stepwise = run_stepwise
        self.transport = Transport(shards)
        self.dispatcher = shards.dispatcher
        self.table = self.dispatcher.table
        self.commands = self.table.table.by_id
        self.in_flight = []
        self.busy, self.dirty, self.reordered = set(), set(), set()

    def __dealloc__(self):
        buffer_free(&self.scratch)

    cdef int classify(self, Call call, bint lists_keys) except -1:
        cdef const CommandSpec *spec = &self.table.specs[call.id]
        cdef const char *raw = call.raw
        cdef const char *at = raw
        cdef uint32_t i, argc = read_length(&at), size = argc * (spec.key_spec_count + 2)
        cdef Span *spans = <Span *>buffer_reserve(
            &self.scratch, argc * sizeof(Span) + size * sizeof(uint32_t))
        cdef uint32_t *indexes = <uint32_t *>(spans + argc)
        cdef bint spans_shards = False
        cdef int32_t shard
        call.kind = STEPWISE
        if spec.place == PLACE_FANOUT and spec.flags & FLAG_READONLY:
            strategy = self.commands[call.id].cross
            if strategy and not (strategy.survey or strategy.rounds or strategy.slot_at):
                call.kind = FAN_OUT
        if spec.place != PLACE_SHARD:
            return 0
        if spec.flags & FLAG_PUBSUB:
            call.kind = MESSAGE
            return 0
        for i in range(argc):
            spans[i].length = read_length(&at)
            spans[i].offset = at - raw
            at += spans[i].length + 2
        cdef uint32_t count = max(
            0, self.table.key_indexes(call.id, raw, spans, argc, indexes, size))
        if count and lists_keys:
            call.keys = []
        for i in range(count):
            at = raw + spans[indexes[i]].offset
            shard = self.dispatcher.owner[key_slot(at, spans[indexes[i]].length)]
            if i == 0:
                call.shard = shard
            spans_shards |= shard != call.shard
            if lists_keys:
                call.keys.append(at[:spans[indexes[i]].length])
        self.had_open_slots |= self.dispatcher.open_slots is not None
        if (not count or self.had_open_slots or spec.extractor == EXTRACT_MIGRATE
                or (spec.incomplete and argc > 2)
                or (spec.flags & FLAG_LINKED and needs_links(spec, raw))):
            return 0
        if not spans_shards:
            call.kind = SINGLE
        elif type(self.commands[call.id].cross) is PerKey:
            if indexes[count - 1] + spec.key_step <= argc:
                call.kind = SPLIT
        elif spec.strategy in (CROSS_RENAME, CROSS_MOVE) and not spec.flags & FLAG_BLOCKING:
            call.kind = TRANSFER
        elif (spec.strategy == CROSS_COMPUTE and not spec.traits & TRAIT_CONVERTS
              and count <= OPERANDS_MAX and can_compute(self, call)):
            call.kind = TRANSFER
        return 0

    cdef int execute(self, list calls) except -1:
        cdef Call call
        self.is_ordered = self.dispatcher.coordinator.orders_events
        cdef list appends = []
        for call in calls:
            if is_linked_append(self, call, appends):
                appends.append(call)
                continue
            run_linked_appends(self, appends)
            if call.kind != EXTERNAL:
                submit(self, call)
                if self.transport.queued_bytes > QUEUED_BYTES_MAX:
                    advance(self)
        run_linked_appends(self, appends)
        return drain(self)


# Scheduling

cdef int submit(Pipeline self, Call call) except -1:
    if call.keys is None and (call.kind == TRANSFER or self.busy or self.flow is not None):
        self.classify(call, True)
    if self.reordered and call.reply is None:
        check_order(self, call)
    if call.kind == STEPWISE:
        return run_alone(self, call)
    if call.kind == TRANSFER:
        return start_transfer(self, call)
    if self.flow is not None and call.keys and not set(self.flow.keys).isdisjoint(call.keys):
        self.flow = None
    if self.busy and call.kind == FAN_OUT:
        advance(self)
    if self.busy and (self.is_ordered or not self.busy.isdisjoint(call.keys or ())):
        self.busy.update(call.keys or ())
        self.dirty.update(call.keys or ())
        return continue_with(self, call, START)
    return start(self, call)


cdef inline int continue_with(Pipeline self, Call call, Stage stage) except -1:
    call.stage = stage
    self.in_flight.append(call)
    return 0


cdef int advance(Pipeline self) except -1:
    """Make one round trip, and queue what follows from it."""
    cdef list calls = self.in_flight
    cdef Call call
    self.transport.round_trip()
    self.in_flight = []
    self.busy.clear()
    self.dirty.clear()
    self.transfers = 0
    for call in calls:
        if call.stage == START:
            start(self, call)
        elif call.stage == PUBLISH:
            publish(self, call)
        elif call.stage == FINISH:
            announce(self, call)
            finish(self, call)
        elif call.stage == ANNOUNCE:
            announce(self, call)
            call.results = None
        elif self.table.specs[call.id].strategy == CROSS_RENAME:
            write_rename(self, call)
        elif self.table.specs[call.id].strategy == CROSS_COMPUTE:
            write_computed(self, call)
        else:
            write_move(self, call)
    return 0


cdef int drain(Pipeline self) except -1:
    while self.in_flight or self.transport.outboxes or not self.transport.transaction.is_granted:
        advance(self)
    return 0


cdef inline bint is_for_client(Pipeline self, Call call) noexcept:
    return not call.traits & SCRIPTED and self.table.specs[call.id].flags & FLAG_READONLY


cdef bytes within_output_limit(Pipeline self, bytes reply):
    self.client_bytes += len(reply)
    if self.client_bytes <= OVERSIZE_BYTES_MIN:
        return reply
    limits = self.shards.settings.get("client-output-buffer-limit")
    return OVERSIZE_REPLY if limits and 0 < limits[0][0] <= self.client_bytes else reply


cdef int set_reply(Pipeline self, Call call, bytes reply) except -1:
    call.results = None
    if call.reply is None:
        call.reply = within_output_limit(self, reply) if is_for_client(self, call) else reply
    elif call.reply != reply:
        if not may_differ(self, call):
            restart(self)
        if shows_order(self, call):
            if (<Session>self.shards.session).last_command == self.dispatcher.exec_id:
                restart(self)               # later it may have run a command that rules this out
            self.reordered.update(keys_of(self, call))
    return 0


cdef int restart(Pipeline self) except -1:
    """The script has seen a reply that no longer holds."""
    self.shards.may_guess = False
    raise NeedsMore({})


cdef list keys_of(Pipeline self, Call call):
    cdef list args = split_command(call.raw)
    return [args[at] for at in self.table.keys(call.id, args) or ()] or [None]


cdef bint shows_order(Pipeline self, Call call) except -1:
    """Whether a reply depends on the order within a hash table."""
    command = self.commands[call.id]
    return "nondeterministic_output_order" in command.tips or command.name in ORDERED


cdef int check_order(Pipeline self, Call call) except -1:
    """Restart before a new call shows an order that contradicts an earlier reply."""
    cdef list keys = keys_of(self, call)
    command = self.commands[call.id]
    if not is_reversible(command):
        restart(self)                       # this is the last chance
    if self.reordered.isdisjoint(keys):
        return 0
    self.reordered.update(keys)             # RENAME and COPY pass the order on
    cursor_at = CURSORS.get(command.name)
    if shows_order(self, call) and (not cursor_at or split_command(call.raw)[cursor_at] == b"0"):
        restart(self)
    return 0


cdef bint may_differ(Pipeline self, Call call) except -1:
    """Whether another reply after a rollback leaves the first one valid, as with SMEMBERS."""
    return not self.table.specs[call.id].flags & FLAG_WRITE and any(
        [tip.startswith("nondeterministic") for tip in self.commands[call.id].tips])


# Parts

cdef uint32_t next_sequence(Pipeline self) except? 0:
    if not self.dispatcher.coordinator.replicated:
        return 0
    self.shards.sequence += 1
    return self.shards.sequence


cdef int add(Pipeline self, Call call, int32_t shard, bytes raw, bint is_marked) except -1:
    cdef uint8_t mode = CALL_CAPTURES if self.is_ordered else 0
    if call.kind in (SINGLE, SPLIT) and is_for_client(self, call):
        mode |= CALL_FOR_CLIENT
    return self.transport.add(call, shard, raw, mode, next_sequence(self) if is_marked else 0)


cdef int add_keyed(Pipeline self, Call call, list args, bint is_marked) except -1:
    return add(self, call, shard_of(self.dispatcher, args[1]), encode(args), is_marked)


cdef int add_quiet(Pipeline self, Call call, list args) except -1:
    return self.transport.add(call, shard_of(self.dispatcher, args[1]), encode(args), CALL_QUIET, 0)


cdef int announce(Pipeline self, Call call) except -1:
    cdef Call carrier
    if call.events is not None:
        carrier = Call.__new__(Call)
        carrier.resp = 2
        for raw in call.events:
            self.transport.add(carrier, self.transport.transaction.publisher, raw, 0, 0)
        if self.table.specs[call.id].strategy != CROSS_NONDETERMINISTIC:    # see `repeat_effect`
            call.events = None
    return 0


cdef int start(Pipeline self, Call call) except -1:
    cdef const CommandSpec *spec = &self.table.specs[call.id]
    call.nanoseconds = 0
    if call.kind == MESSAGE:
        return start_message(self, call)
    if call.kind == SPLIT:
        split(self, call)
    elif call.kind == FAN_OUT:
        fan_out(self, call)
    elif spec.strategy == CROSS_NONDETERMINISTIC and repeat_effect(self, call):
        return continue_with(self, call, ANNOUNCE)
    else:
        call.events = None
        add(self, call, call.shard, call.raw, self.is_ordered and spec.flags & FLAG_WRITE)
    return continue_with(self, call, FINISH)


cdef int finish(Pipeline self, Call call) except -1:
    if call.kind == TRANSFER:
        return finish_computed(self, call)
    if call.kind == SPLIT:
        return set_reply(self, call, merge_split(self, call))
    if call.kind == FAN_OUT:
        return set_reply(self, call, merge_all(self, call))
    if self.table.specs[call.id].strategy == CROSS_NONDETERMINISTIC:
        self.transport.native.forgo_redo(call.shard)
    return set_reply(self, call, call.results)


cdef bint repeat_effect(Pipeline self, Call call) except -1:
    """After a rollback, repeat SPOP as SREM with its original events; whether that is possible."""
    settings = self.shards.settings
    if (call.reply is None or call.reply.count(b"\n") == 1      # an error, or nothing changed
            or (settings.get("notify-keyspace-events") and settings.get("cluster-enabled"))):
        return False
    cdef Call effect = Call.__new__(Call)
    effect.database, effect.resp, effect.audience = call.database, call.resp, call.audience
    add_keyed(self, effect, self.commands[call.id].cross.effect(
        split_command(call.raw), call.reply), self.is_ordered)
    return True


cdef int start_message(Pipeline self, Call call) except -1:
    cdef uint32_t sequence
    if not self.is_ordered:
        return publish(self, call)
    if self.table.specs[call.id].flags & FLAG_MAY_REPLICATE and call.audience & REPL_REPLICA:
        sequence = next_sequence(self)
        if sequence:
            self.transport.add(call, self.transport.transaction.publisher, call.raw,
                               CALL_REPLICATES_ONLY, sequence)
    return continue_with(self, call, PUBLISH)


cdef int publish(Pipeline self, Call call) except -1:
    cdef uint8_t audience = call.audience
    if self.is_ordered:
        call.audience &= REPL_AOF       # the replicas have it already
    self.transport.add(call, self.transport.transaction.publisher, call.raw, 0, 0)
    call.audience = audience
    return continue_with(self, call, FINISH)


cdef int run_alone(Pipeline self, Call call) except -1:
    cdef uint64_t before_ns
    drain(self)
    self.flow = None
    shards = self.shards
    database, resp = shards.database, shards.resp
    shards.database, shards.resp = call.database, call.resp
    shards.in_script = call.traits & SCRIPTED != 0
    try:
        if call.audience != REPL_AOF | REPL_REPLICA:
            set_audience(shards.transaction, call.audience)
        before_ns = self.transport.native.executed_ns()
        reply = wait(self.run_stepwise(shards, self.commands[call.id], split_command(call.raw)))
        call.nanoseconds = self.transport.native.executed_ns() - before_ns
        if call.audience != REPL_AOF | REPL_REPLICA:
            set_audience(shards.transaction, REPL_AOF | REPL_REPLICA)
    finally:
        shards.database, shards.resp, shards.in_script = database, resp, False
    if self.table.specs[call.id].place == PLACE_ADMIN:      # the router has run and counted it
        call.kind = EXTERNAL
        call.traits |= UNCOUNTED
    return set_reply(self, call, reply)


cdef inline bint is_linked_append(Pipeline self, Call call, list earlier) except -1:
    """Whether a call can share a plan with the earlier ones (transactions/series_rules.py)."""
    cdef const CommandSpec *spec
    if call.kind != STEPWISE:
        return False
    spec = &self.table.specs[call.id]
    return (spec.flags & FLAG_LINKED and is_append(spec) and not self.reordered
            and self.dispatcher.gate is None and call.audience == REPL_AOF | REPL_REPLICA
            and (not earlier or (<Call>earlier[0]).database == call.database))


cdef int run_linked_appends(Pipeline self, list calls) except -1:
    cdef Call call
    if not calls:
        return 0
    drain(self)
    self.flow = None
    shards = self.shards
    database, shards.database = shards.database, (<Call>calls[0]).database
    commands = [(self.commands[call.id], split_command(call.raw)) for call in calls]
    try:
        replies = wait(run_appends(shards, commands))
    finally:
        shards.database = database
    for call, reply in zip(calls, replies):
        set_reply(self, call, reply)
    calls.clear()
    return 0


cdef int set_audience(transaction, int audience) except -1:
    command = [b"SHARDIS.AUDIENCE", b"%d" % audience]
    wait(transaction.run([(shard, command) for shard in transaction.locks]))
    return 0


# Calls with a part on several shards

cdef int split(Pipeline self, Call call) except -1:
    """Each shard gets its keys in one command, or in several if writes must stay in order."""
    cdef const CommandSpec *spec = &self.table.specs[call.id]
    cdef list args = split_command(call.raw), parts = [], part
    cdef Py_ssize_t at = spec.key_first, end = len(args) + spec.key_last + 1
    cdef bint in_order = spec.flags & FLAG_WRITE and (
        self.is_ordered or self.dispatcher.coordinator.replicated)
    cdef dict open_parts = {}
    while at < end:
        shard = shard_of(self.dispatcher, args[at])
        part = open_parts.get(shard)
        if part is None:
            if in_order:
                open_parts.clear()
            part = open_parts[shard] = args[:1]
            parts.append(part)
        part += args[at:at + spec.key_step]
        at += spec.key_step
    call.results = []
    for part in parts:
        add_keyed(self, call, part + args[end:], in_order)
    return 0


cdef bytes merge_split(Pipeline self, Call call):
    policy = self.commands[call.id].response
    if policy is not Response.DEFAULT or first_error(call.results):
        return merge(policy, call.results)
    cdef const CommandSpec *spec = &self.table.specs[call.id]
    cdef list args = split_command(call.raw)
    cdef list homes = [shard_of(self.dispatcher, key) for key in
                       args[spec.key_first:len(args) + spec.key_last + 1:spec.key_step]]
    if spec.flags & FLAG_WRITE and (self.is_ordered or self.dispatcher.coordinator.replicated):
        return merge(policy, call.results)      # its parts are in key order
    return interleave(dict(zip(dict.fromkeys(homes), call.results)), homes)


cdef bytes interleave(dict arrays, list order):
    """One array with the next element of `arrays[shard]` for each shard, which is copied once."""
    cdef dict offsets = {shard: raw.index(b"\n") + 1 for shard, raw in arrays.items()}
    cdef bytes source, header = b"*%d\r\n" % len(order)
    cdef Py_ssize_t start, end, used = len(header)
    cdef bytes merged = PyBytes_FromStringAndSize(
        NULL, used + sum(map(len, arrays.values())) - sum(offsets.values()))
    memcpy(<char *>merged, <const char *>header, used)
    for shard in order:
        source, start = arrays[shard], offsets[shard]
        end = skip(source, len(source), start) if start < len(source) else -1
        if end < 0:
            raise ValueError("too few elements from a shard")
        memcpy(<char *>merged + used, <const char *>source + start, end - start)
        used += end - start
        offsets[shard] = end
    if used != len(merged):
        raise ValueError("too many elements from a shard")
    return merged


cdef int64_t scan_count(list args) except? -1:
    """The COUNT of a SCAN, or 0 if its options are invalid."""
    count = 0 if len(args) % 2 else SCAN_COUNT
    for name, value in zip(args[2::2], args[3::2]):
        if count and name.upper() == b"COUNT":
            count = max(parse_int64(value) or 0, 0)
    return count


cdef int fan_out(Pipeline self, Call call) except -1:
    """A script that keeps getting sparse SCAN pages gets longer ones, as COUNT is only a hint."""
    strategy = self.commands[call.id].cross
    cdef list args = split_command(call.raw)
    cdef int64_t count
    if strategy.cursor_at and call.traits & SCRIPTED:
        count = scan_count(args)
        if args[1] == b"0":
            self.sparse_pages = 0
        if self.sparse_pages > SPARSE_PAGES_MIN and 0 < count < SCAN_COUNT_MAX:
            count <<= self.sparse_pages - SPARSE_PAGES_MIN
            args += b"COUNT", b"%d" % min(count, <int64_t>SCAN_COUNT_MAX)
    if strategy.partial:
        args[0] = strategy.partial.encode()
    raw = encode(args)
    call.results = []
    for shard in range(self.shards.count):
        add(self, call, shard, raw, False)
    return 0


cdef bytes merge_all(Pipeline self, Call call):
    strategy = self.commands[call.id].cross
    cdef list args = split_command(call.raw)
    try:
        reply = merge_fan_out(strategy, args, call.results)
    except CommandError as error:
        return b"-%b\r\n" % error.message
    if strategy.cursor_at and reply.startswith(b"*"):
        if call.reply is not None:
            discard_last_merge()
        found, count = int(reply.split(b"\r\n", 4)[3][1:]), scan_count(args)
        if 2 * found < count:
            self.sparse_pages = min(self.sparse_pages + 1, <int64_t>SPARSE_PAGES_MAX)
        elif found > count and self.sparse_pages:
            self.sparse_pages -= 1
    return reply


# Transfers

cdef int start_transfer(Pipeline self, Call call) except -1:
    strategy = self.commands[call.id].cross
    source, target = call.keys[:2]
    cdef bint is_move = self.table.specs[call.id].strategy == CROSS_MOVE
    lent = remote_keys(self, call) if self.table.specs[call.id].strategy == CROSS_COMPUTE else []
    if is_move:
        args = split_command(call.raw)
        try:
            peek, take, _ = strategy.peek(args), strategy.take(args), strategy.give(args)
        except CommandError as error:
            return set_reply(self, call, b"-%b\r\n" % error.message)
    can_read = self.dirty.isdisjoint(lent) if lent else self.busy.isdisjoint(call.keys)
    if self.transfers >= TRANSFERS_MAX or not (can_read or continues_flow(self, call)):
        advance(self)
    if not self.transfers:
        self.is_near_oom = self.shards.context.copy_budget.is_near_oom
    if self.is_near_oom and not is_move:
        return run_alone(self, call)
    self.transfers += len(call.keys) - 1
    self.busy.update(call.keys)
    self.dirty.update([key for key in call.keys if key not in lent])
    call.results = []
    call.nanoseconds = 0
    if continues_flow(self, call):
        add_quiet(self, call, peek)
        add_keyed(self, call, take, True)
        return continue_with(self, call, GIVE)
    self.flow = call if is_move and not self.is_ordered else None
    self.is_flow_valid = False
    if is_move:
        add_quiet(self, call, peek)
        add_quiet(self, call, [b"TYPE", source])
        add_quiet(self, call, [b"TYPE", target])
    elif lent:
        for key in lent:
            add_quiet(self, call, [b"SHARDIS.LEND", key])
    else:
        add_quiet(self, call, [b"SHARDIS.LEND", source])
        if not strategy.overwrites:
            add_quiet(self, call, [b"EXISTS", target])
    return continue_with(self, call, WRITE)


cdef bint continues_flow(Pipeline self, Call call) except -1:
    """Whether a move cannot fail, and so may take its element before earlier ones have given."""
    cdef Call flow = self.flow
    return (flow is not None and self.is_flow_valid and flow.id == call.id
            and flow.database == call.database and flow.keys == call.keys)


cdef int write_move(Pipeline self, Call call) except -1:
    strategy = self.commands[call.id].cross
    cdef list args = split_command(call.raw), types = call.results[1:]
    cdef bytes reply = call.results[0]
    cdef bint has_taken = call.stage == GIVE
    if not has_taken and types[0] != NO_TYPE and not set(types) <= {
            NO_TYPE, b"+%b\r\n" % strategy.type}:
        reply = b"-%b\r\n" % WRONG_TYPE
    set_reply(self, call, reply)
    if reply.startswith(b"-") or reply == ZERO or is_null(reply):
        for key in () if has_taken else call.keys[:2 if strategy.element_at else 1]:
            add_keyed(self, call, [b"SHARDIS.MEET", key], False)
        return continue_with(self, call, ANNOUNCE)
    self.is_flow_valid |= call is self.flow
    element = args[strategy.element_at] if strategy.element_at else bulk(reply)
    cdef list halves = [[*strategy.give(args), element]]
    if not has_taken:
        halves.insert(0 if strategy.element_at else 1, strategy.take(args))
    for half in halves:
        add_keyed(self, call, half, True)
    return continue_with(self, call, ANNOUNCE)


cdef int add_borrow(Pipeline self, Call call, int32_t shard, bytes key, bytes lent) except -1:
    head = b"*3\r\n$14\r\nSHARDIS.BORROW\r\n$%d\r\n%b\r\n" % (len(key), key)
    return add(self, call, shard, head + lent, False)


cdef int write_rename(Pipeline self, Call call) except -1:
    source, target = call.keys
    cdef list results = call.results
    cdef bytes value = results[0]
    cdef bint overwrites = len(results) == 1
    cdef int32_t home = shard_of(self.dispatcher, target)
    if value == ABSENT:
        set_reply(self, call, b"-%b\r\n" % NO_SUCH_KEY)
        add_keyed(self, call, [b"SHARDIS.MEET", source], False)
        return continue_with(self, call, ANNOUNCE)
    if not overwrites and results[1] != ZERO:
        return set_reply(self, call, ZERO)
    if not value.startswith(b"$"):      # a large value is sent in chunks
        return run_alone(self, call)
    set_reply(self, call, OK if overwrites else ONE)
    store = [b"SHARDIS.STORE", target, b"rename_to"]
    drop = [b"SHARDIS.DROP", source, b"rename_from"]
    if self.is_ordered:                 # the source's event goes between those of the target
        store.append(source)
        drop[2] = b""
    sequence = next_sequence(self)
    if sequence:
        store[:0] = b"SHARDIS.PART", b"%d" % sequence, call.raw
        drop[:0] = b"SHARDIS.PART", b"%d" % sequence, b""
    add(self, call, home, encode([b"SHARDIS.MEET", target]), False)
    add_borrow(self, call, home, target, value)
    add(self, call, home, encode(store), False)
    add(self, call, call.shard, encode(drop), False)
    return continue_with(self, call, ANNOUNCE)


@cache
def target_position(specs):
    """Where a command with these key specs has its only destination; 0 if that varies."""
    written = [spec for spec in specs if "RO" not in spec.flags.upper().split()]
    if len(written) != 1 or written[0].keyword or written[0].count_at or written[0].last:
        return 0
    return written[0].first


cdef bint can_compute(Pipeline self, Call call) except -1:
    """Whether a Compute command can be a transfer. Its shard becomes that of its destination."""
    command = self.commands[call.id]
    if not self.table.specs[call.id].flags & FLAG_WRITE:
        return not self.shards.session.tracks       # quiet reads are not tracked
    cdef list args = split_command(call.raw)
    at = target_position(command.keys)
    if not at or (command.cross.leaves_database and command.cross.leaves_database(args)):
        return False
    call.shard = shard_of(self.dispatcher, args[at])
    return True


cdef list remote_keys(Pipeline self, Call call):
    return [key for key in dict.fromkeys(call.keys) if shard_of(self.dispatcher, key) != call.shard]


cdef int write_computed(Pipeline self, Call call) except -1:
    """Run the handler on copies. A large source, or one that may have expired, needs the plan."""
    cdef list values = call.results, args = [b"SHARDIS.WITH", b"0", *split_command(call.raw)]
    cdef bint writes = self.table.specs[call.id].flags & FLAG_WRITE
    cdef bytes value
    for value in values:
        if value == ABSENT or not value.startswith(b"$"):
            return run_alone(self, call)
    call.results = None
    for key, value in zip(remote_keys(self, call), values):
        add_borrow(self, call, call.shard, key, value)
    cdef bint is_whole = writes and self.commands[call.id].is_replicated_whole(args[2:])
    sequence = next_sequence(self) if is_whole else 0
    if sequence:        # replicas get the command itself: see commands/replicated.py
        mark = [b"SHARDIS.PART", b"%d" % sequence]
        args = [*mark, call.raw, *args]
        meets = {}
        for key in call.keys:
            meets.setdefault(shard_of(self.dispatcher, key), [b"SHARDIS.MEET"]).append(key)
        for shard, meet in meets.items():
            add(self, call, shard, encode(meet if shard == call.shard else [*mark, b"", *meet]), 0)
    add(self, call, call.shard, encode(args), writes and self.is_ordered and not sequence)
    return continue_with(self, call, FINISH)


cdef int finish_computed(Pipeline self, Call call) except -1:
    """The originals get the LRU clocks or LFU counters of their copies."""
    reply, usage, _ = items(call.results)
    cdef list words = [bulk(word) for word in items(usage)]
    for key, used in zip(words[::2], words[1::2]):
        raw = encode([b"SHARDIS.USED", b"", key, used])
        add(self, call, shard_of(self.dispatcher, key), raw, False)
    return set_reply(self, call, bulk(reply))
