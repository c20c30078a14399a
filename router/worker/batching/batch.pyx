"""See batch.pxd."""

from protocol.commands import ScriptBy
from protocol.errors import LOADING, CommandError
from protocol.instants import LOCK_WAIT_MS_MAX
from protocol.knobs import knob
from protocol.probes import (
    AWAITED, DONE, FOLDED_TTL_MS_MIN, LACKS_KEYS, LARGE, NEEDS_LARGE, OVER_BUDGET, UNKNOWN_SCRIPT,
)
from protocol.replies import replies
from router.worker.batching.folds import fold_groups

cimport cython
from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint16_t, uint64_t

from protocol.envelope cimport (
    RUN_KEYS, RUN_LOCKS, RUN_MULTI, RUN_NO_TOUCH, RUN_QUIET, RUN_REPLY_OFF, RUN_WAIT, CommandHeader,
)
from protocol.timestamps cimport expiry_time, latest, wall_time
from router.worker.batching.members cimport (
    Command, Member, command_count, joined, shard_of, unread_keys,
)
from router.worker.batching.observers cimport record_for_monitor, tracking_tags
from router.worker.dispatch.move_guard cimport publish_write_order, some_move_is_blocked
from router.worker.transactions.transaction cimport Transaction
from sessions.buffers.queue cimport CommandQueue, add_command
from sessions.core.session cimport STATE_CLOSED

ROUNDS_MAX = 16                 # speculative runs per transaction
ATTEMPTS_MAX = 8                # transactions per batch
# That one command adds to a running transaction; for more, starting over is cheaper.
MORE_KEYS_MAX = knob("batch-more-keys", 512, lowest=0)
# That one run of a script finds; for more, pipelining its calls is cheaper.
FOUND_KEYS_MAX = 4096
UNDECLARED_BYTES_MAX = knob("batch-undeclared-bytes", 4 << 20, lowest=4)
# What each request may copy from each shard. Running it outside a batch costs about as much.
REQUEST_COPY_BYTES = 64 << 10
SHORT_EXEC_COMMANDS_MAX = 8
BACKOFF_EXECS = 256
OUTCOME_TIME_AT = 8             # in a successful reply to SHARDIS.SPECULATE


cdef int require(Batch batch, int32_t shard) except -1:
    """Raise CommandError if a shard is down, busy or stuck."""
    absence = batch.dispatcher.absence(shard)
    if absence is not None:
        raise CommandError(absence)
    return 0


cdef set script_names(Batch batch):
    return {(<Member>one).name for one in batch.members if (<Member>one).has_scripts}


cdef list contended_keys(Batch batch):
    """The undeclared keys that earlier batches of these scripts could not lock late."""
    if not batch.hints.contended or batch.dispatcher.absence_of(
            range(batch.dispatcher.shard_count)) is not None:
        return []
    return sorted({key for name in script_names(batch) for key in batch.hints.take_contended(name)})


cdef int note_refusal(Batch batch, list lacking, Py_ssize_t known) except -1:
    """A late lock has failed. Decide whether the retry locks the keys after the `known` ones.

    Their names may depend on data that other batches change first, such as a job counter. The retry
    would hold them in vain while it waits, and fail the late locks of those batches, whose retries
    would do the same. So it locks them only if a second attempt has needed one.
    """
    cdef set repeated = batch.refused.intersection(lacking)
    batch.refused.update(lacking)
    if not repeated:
        batch.unread.difference_update(batch.undeclared[known:])
        del batch.undeclared[known:]
    for name in script_names(batch) if repeated else ():
        batch.hints.found_contended(name, repeated)
    return 0


cdef bint all_have_keys(bytes headers) noexcept:
    cdef const CommandHeader *header = <const CommandHeader *><char *>headers
    cdef size_t i
    for i in range(len(headers) // sizeof(CommandHeader)):
        if not header[i].key_offset:
            return False
    return True


cdef list send_to_watches(Batch batch, list members, bytes name, uint16_t flags):
    """Send a command for each member to the shards of its watches; whom each answer is about."""
    cdef list asked = []
    cdef CommandQueue commands
    cdef Member member
    for shard in batch.participants:
        commands = None
        for member in members:
            if shard in member.session.watched.values():
                args = [name, b"%d" % member.session.id]
                commands = add_command(commands, batch.dispatcher.table, args, 0)
                asked.append(member)
        if commands is not None:
            batch.send(shard, flags, commands)
    return asked


cdef dict by_shard(Batch batch, list more, list members):
    """These keys and those of these members, each once."""
    cdef list lists = [(<Member>member).keys for member in members]
    cdef list by_index = [None] * batch.dispatcher.shard_count
    cdef dict groups = {}
    cdef set seen = set()
    cdef Py_ssize_t count = 0
    cdef int32_t shard
    lists.append(more)
    for keys in lists:
        for key in <list>keys:
            seen.add(key)
            if len(seen) > count:
                count += 1
                shard = shard_of(batch.dispatcher, key)
                if by_index[shard] is None:
                    by_index[shard] = groups[shard] = []
                (<list>by_index[shard]).append(key)
    return groups


cdef list copy_request(Batch batch, int32_t shard, list keys):
    """SHARDIS.COPIES for these keys, which are reordered to match it."""
    cdef Py_ssize_t i, requests = 0, unread = 0
    cdef Member member
    for member in batch.members:
        if not member.is_exec:
            requests += len(member.commands)
        elif len(member.commands) > SHORT_EXEC_COMMANDS_MAX and member.keys:
            requests += len(member.keys) // len(set(member.keys))   # each use would need a copy
        else:
            requests += 1
    for i in range(len(keys) if batch.unread else 0):
        if keys[i] in batch.unread:
            keys[unread], keys[i] = keys[i], keys[unread]
            unread += 1
    budget = requests * REQUEST_COPY_BYTES - len(batch.copies.get(shard, b""))
    groups = bytes([batch.folds.get(key, 0) for key in keys]) if batch.folds else b""
    return [b"SHARDIS.COPIES", b"%d" % budget, b"%d" % unread, groups, *keys]


cdef int lock(Batch batch, dict keys, int64_t position) except -1:
    """Request locks. A dependent batch also gets copies from all shards but home.

    position: the transaction's, if it holds locks already. Then a request fails if a key is
    locked, since waiting could deadlock, or if a later request has used one.
    """
    cdef CommandQueue commands
    cdef int32_t shard
    for shard in keys:
        require(batch, shard)
    for shard, some in keys.items():
        commands = None
        if position:
            commands = add_command(
                None, batch.dispatcher.table, [b"SHARDIS.BACKDATE", b"%d" % position, *some], 2)
        stays = batch.caller.is_independent or shard == batch.home
        args = [b"SHARDIS.PROBE", *some] if stays else copy_request(batch, shard, some)
        batch.send(
            shard, RUN_LOCKS | RUN_KEYS | RUN_QUIET | RUN_NO_TOUCH | (0 if position else RUN_WAIT),
            add_command(commands, batch.dispatcher.table, args, len(args) - len(some)))
    return 0


cdef list take_grants(Batch batch, dict keys, bint is_late, bint may_requeue):
    """The answers to whatever was sent after `lock`; None if a late lock has failed.

    may_requeue: also None if the grants took so long that their time is outdated.
    """
    cdef list rest = [], answers, some
    cdef int64_t first_ms = expiry_time(batch.time_ms) if is_late else INT64_MAX
    cdef bytes found
    cdef Py_ssize_t i
    for shard, some in keys.items():
        answers = batch.answers(shard)
        if is_late and (len(answers) < 2 or not answers.pop(1)):
            return None
        if len(answers) < 2 or answers[1] is None or len(answers[1]) < len(some):
            raise CommandError(LOADING)
        batch.time_ms = latest(batch.time_ms, answers[0])
        first_ms = min(first_ms, expiry_time(answers[0]))
        found = answers[1]
        for i in range(len(some)):
            if found[i]:
                batch.flags[some[i]] = found[i]
        if len(found) > len(some):
            batch.copies[shard] = batch.copies.get(shard, b"") + found[len(some):]
        rest += answers[2:]
    if not is_late:
        batch.first_ms = first_ms
    return None if may_requeue and wall_time(batch.time_ms) - first_ms > LOCK_WAIT_MS_MAX else rest


cdef list choose_home(Batch batch):
    """Choose the shard that needs the least copying; the members that can run there."""
    cdef dict large = {
        key: shard_of(batch.dispatcher, key) for key, flags in batch.flags.items() if flags & LARGE}
    cdef list now = batch.members, later = [], unfit = []
    cdef Py_ssize_t size, most = -1
    cdef Member member
    if len(large) > 1 and len(set(large.values())) > 1:
        now = []
        for member in batch.members:
            homes = [large[key] for key in member.keys if key in large]
            # A script may not use them all, and a pipeline can be cut.
            needs_all = not member.has_scripts and (member.is_exec or len(member.commands) == 1)
            if len(set(homes)) > 1 and needs_all:
                unfit.append(member)
            elif now and homes and batch.home >= 0 and batch.home not in homes:
                later.append(member)
            else:
                now.append(member)
                if homes and batch.home < 0:
                    batch.home = homes[0]
        batch.expel(unfit, True)
        batch.members = now + later
    if batch.home < 0:
        for shard in large.values() if large else batch.copies:
            size = len(batch.copies.get(shard, b""))
            if batch.overlaps and shard == batch.hints.last_home:
                size //= 2      # it is probably busy with the other batch
            if size > most:
                batch.home, most = shard, size
        batch.hints.last_home = batch.home
    batch.copies.pop(batch.home, None)
    return now


cdef int speculate(Batch batch, list members, bint explores) except -1:
    require(batch, batch.home)
    headers, raw, roles = joined(members)
    cdef list args = [b"SHARDIS.SPECULATE", headers, raw, roles + tracking_tags(members),
                      b"1" if explores else b"0",
                      bytes(batch.flags.values()), *batch.flags, *batch.copies.values()]
    return batch.send(batch.home, RUN_MULTI, add_command(None, batch.dispatcher.table, args, 0))


cdef int discard_speculation(Batch batch) except -1:
    cdef Command command
    if batch.is_committed or batch.is_released or batch.home not in batch.participants:
        return 0
    by_id = batch.dispatcher.table.table.by_id
    names = {command.script for member in batch.members for command in (<Member>member).commands
             if command.script is not None
             and by_id[command.header.id].script is ScriptBy.FUNCTION}
    if any([(<Member>member).has_scripts for member in batch.members]):
        args = [b"SHARDIS.DISCARD", b"%d" % batch.id, *sorted(names)]
        batch.send(batch.home, RUN_REPLY_OFF, add_command(None, batch.dispatcher.table, args, 0))
    return 0


cdef bytes command_times(Batch batch):
    """The nanoseconds of each command. Those that no shard has singled out share the rest."""
    cdef dict slow = {}, executed = {}
    cdef uint64_t rest = batch.executed_ns(), nanoseconds
    cdef Py_ssize_t i = 0, count = command_count(batch.members), others = count
    for shard in batch.participants if batch.dispatcher.slow_commands else ():
        slow[shard] = batch.dispatcher.slow_commands.get(batch.participant(shard).session.slot, {})
        rest -= min(rest, sum(slow[shard].values()))
        others -= len(slow[shard])
    nanoseconds = rest // max(others, 1)
    cdef bytearray times = bytearray((<char *>&nanoseconds)[:sizeof(nanoseconds)] * count)
    for member in batch.members if others < count else ():
        for command in (<Member>member).commands:
            shard = batch.dispatcher.owner[(<Command>command).header.slot]
            executed[shard] = index = executed.get(shard, -1) + 1
            (<uint64_t *><char *>times)[i] = slow[shard].get(index, nanoseconds)
            i += 1
    return bytes(times)


def run_independent(Batch batch):
    cdef dict keys = by_shard(batch, [], batch.members)
    batch.begin()
    lock(batch, keys, 0)
    headers, raw, _ = joined(batch.members)
    batch.set_writes(headers, raw)
    batch.prepare()
    yield
    take_grants(batch, keys, False, False)
    # Blocked clients are served when the locks are released, which must be after each EXEC.
    awaited = {key for key, flags in batch.flags.items() if flags & AWAITED}
    if awaited:
        batch.dispatcher.coordinator.unbatched = BACKOFF_EXECS
        if len(batch.members) > 1:
            batch.expel(
                [one for one in batch.members if not awaited.isdisjoint((<Member>one).keys)], False)
            return
    batch.commit()
    if batch.dispatcher.feed.on:
        record_for_monitor(batch.members, command_count(batch.members), [])
    yield
    outcome = {shard: iter(replies(raw)) for shard, raw in batch.outcome().items()}
    batch.times = command_times(batch)
    batch.replies = [next(outcome[batch.dispatcher.owner[(<Command>one).header.slot]])
                     for member in batch.members for one in (<Member>member).commands]


def run_dependent(Batch batch):
    cdef int left
    batch.undeclared = contended_keys(batch)
    batch.folds = fold_groups(batch.members)
    batch.unread = unread_keys(batch.members)
    batch.unread.difference_update(batch.undeclared)
    for left in reversed(range(<int>ATTEMPTS_MAX)):
        if (yield from attempt(batch, left > 0, left == ATTEMPTS_MAX - 1)) or not batch.members:
            return
        if sum(map(len, batch.undeclared)) > UNDECLARED_BYTES_MAX:
            break
        batch.flags, batch.copies, batch.home = {}, {}, -1
    batch.expel(batch.members[:1], True)


def attempt(Batch batch, bint explores, bint is_first):
    """One transaction; False if another one is needed."""
    cdef list members = batch.members, answers, outcome, asked
    cdef int left = ROUNDS_MAX - 1
    cdef Py_ssize_t known = len(batch.undeclared)
    cdef int64_t valid_until_ms = INT64_MAX
    batch.begin()
    # Any name gives keyless scripts a home.
    cdef dict keys = (by_shard(batch, batch.undeclared, members)
                      or by_shard(batch, [b"%d" % batch.id], []))
    if len(keys) == 1:
        batch.home = next(iter(keys))
    elif batch.homes and batch.homes[len(batch.homes) - 1] in keys:
        batch.home = batch.homes[len(batch.homes) - 1]
    lock(batch, keys, 0)
    if batch.caller.watches:
        asked = send_to_watches(batch, members, b"SHARDIS.UNCHANGED", RUN_MULTI)
    elif len(keys) == 1:
        speculate(batch, members, explores and left > 0)
    yield
    answers = take_grants(batch, keys, False, is_first)
    if answers is None:
        return False
    if batch.caller.watches:
        failed = {member for member, unchanged in zip(asked, answers) if not unchanged}
        valid_until_ms = min(filter(None, answers), default=INT64_MAX)
        batch.expel([one for one in members
                     if one in failed or not (<Member>one).watches_are_in_place()], False)
    if batch.folds:
        valid_until_ms = min(valid_until_ms, batch.first_ms + FOLDED_TTL_MS_MIN)
    if batch.caller.watches or len(keys) > 1:
        members, answers = choose_home(batch), []
    while members:
        if not answers:
            speculate(batch, members, explores and left > 0)
            yield
            answers = batch.answers(batch.home)
        outcome = answers.pop()
        if outcome is None:
            raise CommandError(LOADING)
        if outcome[0] == DONE:
            if expiry_time(outcome[OUTCOME_TIME_AT]) > valid_until_ms:
                discard_speculation(batch)
                return False        # a watched or folded key may have expired
            yield from commit(batch, members, outcome)
            return True
        if (outcome[0] == NEEDS_LARGE and not batch.flags[outcome[1]] & OVER_BUDGET
                and shard_of(batch.dispatcher, outcome[1]) not in batch.homes):
            batch.homes += [batch.home, shard_of(batch.dispatcher, outcome[1])]
            return False
        if outcome[0] != LACKS_KEYS:
            batch.expel(members[:1], outcome[0] != UNKNOWN_SCRIPT)
            return True
        _, lacking, read, position = outcome
        batch.undeclared += lacking
        if len(lacking) > FOUND_KEYS_MAX and command_count(members) == 1:
            batch.expel(members, True)
            return True
        reads_stub = not batch.unread.isdisjoint(read)
        batch.unread.update(lacking)
        batch.unread.difference_update(read)
        if reads_stub or len(lacking) > MORE_KEYS_MAX * command_count(members):
            return False
        keys = by_shard(batch, lacking, [])
        lock(batch, keys, position)
        yield
        if take_grants(batch, keys, True, is_first) is None:
            note_refusal(batch, lacking, known)
            return False
        left -= 1
    return True


def commit(Batch batch, list members, list outcome):
    """Commit the writes of a successful speculative run."""
    cdef Member member
    _, answers, batch.times, headers, raw, usages, blocked, ran, batch.time_ms, lines = outcome
    # Nothing may be popped for a client that has disconnected.
    gone = [member for member in members
            if member.may_block and member.session.state & STATE_CLOSED]
    if gone:
        discard_speculation(batch)
        batch.expel(gone, False)
        return
    batch.replies = replies(answers)        # a malformed reply must fail before the commit
    batch.is_cut = len(batch.replies) != command_count(batch.members)
    for shard, used in zip(batch.copies, usages):
        batch.participant(shard).used = used
    if blocked:
        owners = [member for member in members for _ in member.commands]
        batch.expel([owners[index] for index in blocked], True)
    if raw:
        if some_move_is_blocked(batch.dispatcher):
            publish_write_order(batch.dispatcher, headers, len(headers) // sizeof(CommandHeader))
        batch.set_writes(headers, raw)
        if not batch.can_commit():
            batch.prepare()
            yield
    if batch.caller.watches:
        batch.require_all()                 # from here on it cannot be retried
        send_to_watches(batch, members[:ran], b"SHARDIS.UNWATCH", RUN_REPLY_OFF)
    if raw:
        batch.commit()
    if batch.dispatcher.feed.on:
        record_for_monitor(batch.members, len(batch.replies), lines)
    if raw:
        # A subscription has no position, so one that follows the reply could overtake the commit.
        batch.may_answer = (batch.is_released and not batch.caller.client
                            and not batch.dispatcher.coordinator.orders_events
                            and all_have_keys(headers) and not tracking_tags(members))
        yield
        batch.outcome()


@cython.final
cdef class Batch(Transaction):
    def __cinit__(self, list members not None):
        self.members = members
        self.caller = (<Member>members[0]).caller
        self.replies = []
        self.undeclared = []
        self.refused = set()
        self.homes = []
        self.flags, self.copies, self.home = {}, {}, -1
        self.steps = run_independent(self) if self.caller.is_independent else run_dependent(self)

    cdef int expel(self, list members, bint backs_off) except -1:
        """Have these members run on their own, and with `backs_off` the next ones like them."""
        cdef Member member
        for member in list(members):
            if backs_off and not member.is_exec:
                self.hints.back_off(member.name)
            self.members.remove(member)
            self.unbatch(member)
        return 0
