"""One attempt at a blocking command, for each strategy (protocol/strategies.py).

An attempt is a generator that yields until the shards have answered. It returns the reply, or None
if the command has found nothing and is now in the wait queues. It raises ShardAbsent if nothing has
happened, and Unanswerable if the client must be disconnected.
"""

from protocol.client.requests import encode
from protocol.strategies import with_keys
from router.worker.blocking.request import commit, lock_and_read
from router.worker.commands.plans import LOOKED_AT, merge_streams, move_reply, preview
from router.worker.transactions.merge import bulk, first_error, is_error, is_null
from shards.arguments.read_limits import exact_calls, has_limits, stream_parts, trim_parts
from shards.views.stream import read_id

cimport cython
from libc.stdint cimport int32_t, int64_t, uint16_t, uint64_t

from protocol.cross cimport CROSS_FIRST_NON_EMPTY, CROSS_MOVE, is_move
from protocol.envelope cimport RUN_KEYS, RUN_LOCKS, RUN_RELEASE, RUN_WAIT
from protocol.native cimport CLOCK_MONOTONIC, clock_ns
from router.worker.blocking.request cimport Request
from router.worker.dispatch.batches cimport share_time
from router.worker.transactions.transaction cimport queue_of
from sessions.buffers.queue cimport add_command
from sessions.push.observers cimport OBSERVES_EVENTS, is_observed

cdef uint16_t ONE_SHOT = RUN_LOCKS | RUN_KEYS | RUN_RELEASE     # locks its keys only while it runs
cdef bytes NO_TYPE = b"+none\r\n"
cdef bytes NO_KEY = b"\r\n:0\r\n"       # ends a one-shot reply, after the shard's clock
cdef bytes HAS_LINE = b"\r\n:2\r\n"     # likewise: the key exists, but earlier clients wait for it

cdef enum:
    YIELDS_MAX = 8      # to those clients, whose worker may be stopped


def attempt(Request request not None, bint is_replicated, dict recording not None,
            dict probes not None):
    """recording: the links, by shard, on which SHARDIS.ORDER has been sent.

    probes: by first key, the latest Probe that is still unanswered.
    """
    if request.strategy == CROSS_FIRST_NON_EMPTY:
        return pop(request)
    if is_move(request.strategy):
        return move(request, is_replicated, recording)
    return read(request, probes)


cdef dict end_one_shots(Request request):
    """The replies, by shard."""
    request.require_all()
    cdef dict found = {shard: request.replies_of(shard) for shard in request.participants}
    request.is_released = True
    request.release()
    return found


cdef list ending_with(dict found, bytes end):
    return [shard for shard, reply in found.items() if reply.endswith(end)]


cdef int start_again(Request request) except -1:
    """A commit has found nothing, against expectations."""
    request.leave()
    request.release()
    request.is_committed = request.number = 0
    return 0


cdef int expire(Request request, list keys) except -1:
    """Remove those of these keys that have expired, which quiet reads do not."""
    for shard, some in request.by_shard(keys).items():
        request.tell(shard, [b"SHARDIS.MEET", *some], 1)
    return 0


cdef int send_one_shots(Request request, int key_at, dict commands) except -1:
    for shard, command in commands.items():
        request.send(shard, ONE_SHOT | RUN_WAIT,
                     add_command(None, request.dispatcher.table, command, key_at))
    return 0


cdef int64_t begin_registration(Request request, int key_at, dict commands) except -1:
    """Send each shard a command that may add the request to its wait queues. Returns the time."""
    request.shards = list(commands)
    request.is_registering = request.is_undisturbed = True
    send_one_shots(request, key_at, commands)
    return clock_ns(CLOCK_MONOTONIC)


cdef dict end_registration(Request request, int64_t queued_ns):
    """None if the request is in all queues. Otherwise leave them, and return the replies."""
    request.is_registering = False
    cdef dict found = end_one_shots(request)
    request.shards = ending_with(found, NO_KEY)
    if len(request.shards) == len(found) and request.is_undisturbed:
        request.queued_ns = queued_ns
        return None
    request.leave()
    return found


def block_if_empty(Request request, int yields=0):
    """Join the wait queues in one round trip, holding no locks. False if a key exists.

    yields: how often to try again, while earlier clients have yet to take from that key.
    """
    cdef dict keys = request.by_shard(request.awaited)
    request.require(request.by_shard(request.keys))
    terms = request.delegate(keys)
    queued_ns = begin_registration(request, 3, {
        shard: [b"SHARDIS.BLOCK", *request.wanted, terms, *some] for shard, some in keys.items()})
    yield
    found = end_registration(request, queued_ns)
    if found is None:
        request.open_delegation()
        return True
    if yields and ending_with(found, HAS_LINE):
        return (yield from block_if_empty(request, yields - 1))
    return False


def block(Request request):
    """End an attempt that has found nothing under its locks."""
    request.join()
    request.unlock()
    yield
    request.require_all()


# FirstNonEmpty

cdef list pop_command(Request request, list keys):
    """The command with only these keys."""
    return with_keys(request.command, request.args, request.keys_at, len(request.keys), keys)


cdef list keys_up_to(Request request, int32_t shard):
    """The keys that a pop from this shard depends on."""
    cdef Py_ssize_t end = len(request.keys)
    while end and request.shard_of(request.keys[end - 1]) != shard:
        end -= 1
    return request.keys[:end]


def pop_reserved(Request request):
    """Pop from the reserved keys, unless another shard has an earlier key; the reply or None."""
    cdef int32_t home = request.woken_by
    cdef dict keys = request.by_shard(keys_up_to(request, home))
    cdef list reserved = keys[home]
    request.require(keys)
    del keys[home]
    request.is_undisturbed = False
    if keys:
        for shard, some in keys.items():
            request.send(shard, ONE_SHOT, add_command(
                None, request.dispatcher.table, [b"SHARDIS.UNBLOCK", *some], 1))
        yield
        empty = ending_with(end_one_shots(request), NO_KEY)
        for shard in empty:
            request.shards.remove(shard)
            request.is_partial = True
        if len(empty) < len(keys):
            return None
    reply, = yield from commit(request, [(home, pop_command(request, reserved))], True)
    if not is_null(reply):
        return reply
    start_again(request)    # the key has expired meanwhile


def pop_locked(Request request, list keys, bint insists):
    """Lock these keys, and pop from the first that exists; the reply or None."""
    cdef dict groups = request.by_shard(keys)
    cdef dict reads = {shard: [[b"TYPE", key] for key in some] for shard, some in groups.items()}
    cdef Py_ssize_t at
    types = yield from lock_and_read(request, groups, reads, False, insists)
    for at in range(0 if types is None else len(keys)):
        shard = request.shard_of(keys[at])
        if types[shard].pop(0) != NO_TYPE:
            expire(request, keys[:at])
            reply, = yield from commit(request, [(shard, pop_command(request, [keys[at]]))], True)
            if not is_null(reply):
                return reply
            start_again(request)
            return (yield from pop_locked(request, request.keys, True))


def pop(Request request):
    cdef list keys
    if not request.queued_ns:
        if (yield from block_if_empty(request)):
            return None
    reply = None
    if request.woken_by >= 0 and request.is_undisturbed:
        reply = yield from pop_reserved(request)
    if reply is None and request.woken_by >= 0:
        # Waiting for a lock would cost the reservation, so first try without the later keys.
        keys = keys_up_to(request, request.woken_by)
        if len(keys) < len(request.keys):
            reply = yield from pop_locked(request, keys, False)
    if reply is None:
        reply = yield from pop_locked(request, request.keys, True)
    if reply is None:
        expire(request, request.keys)
        yield from block(request)
    return reply


# Move


def move(Request request, bint is_replicated, dict recording):
    cdef list args = request.args, halves
    cdef bytes reply
    strategy = request.command.cross
    peek, = strategy.reads(args)
    source, target = request.keys
    source_shard, target_shard = request.shard_of(source), request.shard_of(target)
    # A shard records the use of keys only from its first SHARDIS.ORDER on. If that came with the
    # wake-up, it would fail.
    links = request.dispatcher.links
    cdef bint is_recorded = (recording.get(source_shard) is links[source_shard]
                             and recording.get(target_shard) is links[target_shard])
    if is_recorded and not request.queued_ns:
        # Its lock on the target would cost the woken moves their reservations.
        if (yield from block_if_empty(request, YIELDS_MAX)):
            return None
    cdef dict reads = {source_shard: [peek, [b"TYPE", source]]}
    reads.setdefault(target_shard, []).append([b"TYPE", target])
    found = yield from lock_and_read(request, request.by_shard(request.keys), reads, True)
    if source_shard != target_shard:
        recording[source_shard], recording[target_shard] = links[source_shard], links[target_shard]
    cdef bint has_source = found[source_shard][1] != NO_TYPE
    reply = move_reply(strategy, args, found[source_shard][:1], has_source,
                       found[target_shard].pop(), request.caller.resp)
    if is_null(reply) and has_source and strategy.type == b"zset":
        return reply        # its source is its target; only a list can be too short
    if is_null(reply) or reply == b":0\r\n":
        expire(request, [source])
        yield from block(request)
        return None
    if source_shard == target_shard:        # it has been blocked in a shard that lost the slot
        reply, = yield from commit(request, [(source_shard, args)], True)
        if not is_null(reply):
            return reply
        start_again(request)
        return (yield from move(request, is_replicated, recording))
    if is_error(reply):
        return reply
    halves = [(request.shard_of(half[1]), half) for half in strategy.writes(args, reply)]
    if is_replicated and request.strategy == CROSS_MOVE and strategy.replicated_as:
        whole = [strategy.replicated_as, *args[1:len(args) - 1]]
        marks = encode(whole), b""      # see commands/replicated.py
        halves = [(shard, [b"SHARDIS.PART", b"1", mark, *half])
                  for (shard, half), mark in zip(halves, marks)]
    yield from commit(request, halves, True, reply)
    return reply


# PerStream

cdef list per_stream(Request request):
    """(shard, command) for each stream."""
    cdef list head = request.args[:request.keys_at]
    cdef list ids = request.args[request.keys_at + len(request.keys):]
    return [(request.shard_of(key), [*head, key, id]) for key, id in zip(request.keys, ids)]


cdef dict grouped(list steps):
    cdef dict commands = {}
    for shard, command in steps:
        commands.setdefault(shard, []).append(command)
    return commands


cdef list in_order(list steps, dict replies):
    return [replies[shard].pop(0) for shard, _ in steps]


cdef int touch(Request request, bytes name, list keys) except -1:
    """Repeat the side effects of Redis's lookups, which quiet reads have avoided."""
    for key in keys:
        request.tell(request.shard_of(key), [name, key], 1)
    return 0


cdef bytes merged(Request request, list replies):
    """The reply for all streams; None if they have nothing."""
    if error := first_error(replies):
        return error
    parts = stream_parts(replies)
    # An XREADGROUP has kept to its limits already, and must return all that it has delivered.
    reply = merge_streams(
        parts if request.takes else trim_parts(request.args, parts), request.caller.resp)
    return None if is_null(reply) else reply


cdef Py_ssize_t consumer_index(Request request) except -1:
    """0 if it has none."""
    cdef Py_ssize_t at = 1, found = 0
    while request.takes and at + 2 < request.keys_at:
        option = request.args[at].upper()
        if option == b"GROUP":
            found = at + 2
        at += 3 if option == b"GROUP" else 1 if option == b"NOACK" else 2
    return found


@cython.final
cdef class Probe:
    """Asks the shards whether a read would block. Until it is sent, equal reads can share it."""

    cdef Request leader
    cdef list followers
    cdef list args              # with any consumer's name; `resolve` replaces each `$`
    cdef Py_ssize_t consumer_at
    cdef dict indexes           # of the keys in `args`, by shard
    cdef dict commands          # by shard
    cdef uint64_t messages      # `messages_sent` when it was queued
    cdef bint is_caught_up

    cdef int start(self, Request request) except -1:
        cdef list args = request.args[:], head = args[:request.keys_at], indexes, keys, ids
        cdef Py_ssize_t at, count = len(request.keys)
        self.leader, self.followers, self.indexes, self.commands = request, [], {}, {}
        self.args, self.consumer_at = args, consumer_index(request)
        for at in range(request.keys_at, request.keys_at + count):
            (<list>self.indexes.setdefault(request.shard_of(args[at]), [])).append(at)
        request.require(self.indexes)
        for shard, indexes in self.indexes.items():
            keys, ids = [args[at] for at in indexes], [args[at + count] for at in indexes]
            self.commands[shard] = [b"SHARDIS.XPEEK", b"%d" % len(keys), request.group or b"", b"",
                                    *keys, *head, *keys, *ids]
        self.messages = self.messages_sent()
        return send_one_shots(request, 4, self.commands)

    cdef uint64_t messages_sent(self) except? 0:
        cdef uint64_t count = 0
        for shard in self.indexes:
            count += self.leader.dispatcher.shards[<int32_t>shard].messages
        return count

    cdef bint covers(self, Request request) except -1:
        if (request.caller.database != self.leader.caller.database
                or request.keys_at != self.leader.keys_at or self.messages != self.messages_sent()):
            return False
        if self.consumer_at:
            self.args[self.consumer_at] = request.args[self.consumer_at]
        return request.args == self.args

    cdef bint resolve(self) except -1:
        """Turn the commands into those that block. False if a shard has data or an error."""
        cdef bytes reply
        cdef list command, ids
        for shard, reply in end_one_shots(self.leader).items():
            _, found, line = reply.partition(b"\r\n+")
            if not found:
                return False
            command, ids = self.commands[shard], line.split()
            command[0] = b"SHARDIS.XBLOCKGROUP" if self.leader.takes else b"SHARDIS.XBLOCK"
            if ids:
                command[len(command) - len(ids):] = ids
                for at, id in zip(self.indexes[shard], ids):
                    self.args[at + len(self.leader.keys)] = id
        return True

    cdef int64_t register(self, Request request) except -1:
        cdef list command
        request.require(self.commands)
        if self.consumer_at:
            for shard, command in self.commands.items():
                command[3] = request.args[self.consumer_at]
                command[4 + len(<list>self.indexes[shard]) + self.consumer_at] = command[3]
        else:
            request.args = self.args
        return begin_registration(request, 4, self.commands)

    def resume_followers(self):
        cdef Request request
        followers, self.followers = self.followers, []
        for request in followers:
            on_answered, request.on_answered = request.on_answered, None
            on_answered()


def block_if_caught_up(Request request, dict probes):
    """Join the wait queues without holding locks, so that readers do not wait for each other.

    False if a stream has something to read, or an error. The probe comes first because no consumer
    may be created unless every stream has the group.
    """
    cdef Probe probe = probes.get(request.keys[0])
    if probe is not None and probe.covers(request):
        probe.followers.append(request)
        yield
        if not probe.is_caught_up:
            return False
        queued_ns = probe.register(request)
    else:
        probe = Probe.__new__(Probe)
        probe.start(request)
        probes[request.keys[0]] = probe
        try:
            yield
            if not probe.resolve():
                return False
            queued_ns = probe.register(request)
            probe.is_caught_up = True
            probe.resume_followers()
        finally:                # also when the attempt is aborted
            if probes.get(request.keys[0]) is probe:
                del probes[request.keys[0]]
            if probe.followers:
                request.dispatcher.host.blocked.call_soon(probe.resume_followers)
    yield
    return end_registration(request, queued_ns) is None


cdef bint may_block_unlocked(Request request) except -1:
    """Tracked reads, and keyspace events in the order of the streams, need a transaction."""
    return not (request.queued_ns or request.caller.tracks or (
        request.dispatcher.coordinator.orders_events
        and is_observed(request.dispatcher, OBSERVES_EVENTS)
    )) and len(request.args) == request.keys_at + 2 * len(request.keys)


def read(Request request, dict probes):
    if may_block_unlocked(request):
        if (yield from block_if_caught_up(request, probes)):
            return None
    return (yield from (read_group(request) if request.takes else read_streams(request)))


def read_woken(Request request, list steps):
    """Read and leave the wait queues. The global order isolates this without holding locks."""
    cdef dict reads = grouped(steps), keys = request.by_shard(request.keys), found
    request.require(keys)
    request.require_all()
    for index, (shard, some) in enumerate(keys.items()):
        lock = [b"SHARDIS.LOCK", b"wait", b"keys", *[arg for key in some for arg in (key, b"r")]]
        request.send(shard, RUN_LOCKS | RUN_RELEASE, queue_of(
            request.dispatcher.table, [lock, *reads[shard], [b"SHARDIS.TURN", b"END"]]))
        share_time(request.dispatcher, shard, len(keys) - index)
    yield
    found = {shard: some[1:] for shard, some in request.take_replies().items()}
    request.shards = []
    end_one_shots(request)
    return merged(request, in_order(steps, found))


def read_streams(Request request):
    """Redis looks each stream up for its ID, up to the first error, and again to read it."""
    cdef list keys = request.keys, steps = per_stream(request), found
    cdef bint has_read = bool(request.shards) and request.dispatcher.coordinator.orders_all
    if has_read:
        reply = yield from read_woken(request, steps)
        if reply is not None:
            return reply
    request.leave()
    steps += [(request.shard_of(key), [b"SHARDIS.LASTID", key]) for key in keys]
    replies = yield from lock_and_read(request, request.by_shard(keys), grouped(steps), False)
    found = in_order(steps, replies)
    last_ids = found[len(keys):]
    del found[len(keys):]
    reply = merged(request, found)
    if reply is not None and is_error(reply):
        touch(request, b"XLEN", keys[:found.index(reply) + 1] if reply in LOOKED_AT else [])
    elif reply is not None or not has_read:
        touch(request, b"XLEN", keys * 2)
    if reply is None:
        end = request.keys_at + len(keys)
        request.args = request.args[:end] + [
            bulk(last) if id == b"$" else id for id, last in zip(request.args[end:], last_ids)]
        yield from block(request)
    return reply


def read_group(Request request):
    """Read the streams once all are known to have the group."""
    cdef list keys = request.keys, steps = per_stream(request)
    cdef list checks = [
        (request.shard_of(key), [b"SHARDIS.LASTID", key, request.group or b""]) for key in keys]
    cdef bint expects_data = request.woken_by >= 0, is_limited = has_limits(request.args)
    cdef Py_ssize_t at
    cdef list previews = [(shard, preview(call)) for shard, call in steps if is_limited]
    replies = yield from lock_and_read(
        request, request.by_shard(keys), grouped(checks + previews), True)
    for at, check in enumerate(in_order(checks, replies)):
        shard, command = steps[at]
        id = command[len(command) - 1]
        if is_error(check) or (id != b">" and read_id(id) is None):
            touch(request, b"EXISTS", keys[:at])
            # On its own, this stream gives the error and reads nothing.
            request.send(shard, 0, queue_of(request.dispatcher.table, [command]))
            yield
            return request.take_replies()[shard][0]
    if is_limited:
        previews = in_order(previews, replies)
        if error := first_error(previews):
            return error
        calls = exact_calls([call for _, call in steps], stream_parts(previews))
        steps = [(shard, call) for (shard, _), call in zip(steps, calls)]
    reply = merged(request, (yield from commit(request, steps, expects_data)))
    if reply is not None or not expects_data:
        return reply
    start_again(request)
    return (yield from read_group(request))
