"""See batch.pxd."""

from protocol.errors import LOADING, CommandError
from protocol.probes import AWAITED, DONE, LACKS_KEYS, LARGE, NEEDS_LARGE, UNKNOWN_SCRIPT
from router.worker.batching.sequences import successors

cimport cython
from libc.stdint cimport int32_t, int64_t, uint16_t

from protocol.envelope cimport (
    RUN_KEYS, RUN_LOCKS, RUN_MULTI, RUN_NO_TOUCH, RUN_QUIET, RUN_REPLY_OFF, RUN_WAIT, CommandHeader,
)
from protocol.replies cimport skip
from protocol.slots cimport key_slot
from router.worker.batching.members cimport Member, joined
from router.worker.batching.transaction cimport Transaction
from router.worker.dispatch.batches cimport add_command
from sessions.buffers.queue cimport CommandQueue
from sessions.core.session cimport STATE_CLOSED

ROUNDS_MAX = 16                 # rehearsals per transaction
ATTEMPTS_MAX = 6                # transactions per batch
MORE_KEYS_MAX = 512             # added to a running transaction; for more, starting over is cheaper
SUCCESSORS_MIN = 64
UNDECLARED_BYTES_MAX = 4 << 20
BACKOFF_EXECS = 256


cdef inline int32_t shard_of(Batch batch, bytes key) noexcept:
    return batch.dispatcher.owner[key_slot(key, len(key))]


cdef int require(Batch batch, int32_t shard) except -1:
    """Raise CommandError if a shard is down, busy or stuck."""
    absence = batch.dispatcher.absence(shard)
    if absence is not None:
        raise CommandError(absence)
    return 0


cdef list expected_keys(Batch batch):
    """The undeclared keys whose names follow from the scripts' arguments or earlier batches."""
    cdef Member member
    known = batch.hints.wanted
    if not known:
        return []
    batch.scripts = set()
    for member in batch.members:
        if member.has_scripts:
            batch.scripts.add(hash(member.name))
            batch.calls += member.count
    cdef list keys = batch.hints.sequences.predict(batch.scripts, batch.calls)
    if any([script in known and known[script].templates for script in batch.scripts]):
        for member in batch.members:
            for args in member.calls() if member.has_scripts else ():
                wanted = known.get(hash(args[1]))
                if wanted is not None:
                    keys += wanted.keys(args)
    if batch.dispatcher.absence_of(range(batch.dispatcher.shard_count)) is None:
        return keys
    return [key for key in keys if batch.dispatcher.absence(shard_of(batch, key)) is None]


cdef list written_keys(bytes headers, bytes raw):
    """The first key and the id of each command."""
    cdef const CommandHeader *header = <const CommandHeader *><char *>headers
    cdef list keys = []
    cdef size_t i, start, at = 0
    for i in range(len(headers) // sizeof(CommandHeader)):
        start = at + header[i].key_offset
        keys.append((raw[start:start + header[i].key_length], header[i].id))
        at += header[i].length
    return keys


cdef bint all_have_keys(bytes headers) noexcept:
    cdef const CommandHeader *header = <const CommandHeader *><char *>headers
    cdef size_t i
    for i in range(len(headers) // sizeof(CommandHeader)):
        if not header[i].key_offset:
            return False
    return True


cdef Py_ssize_t reply_end(bytes replies, Py_ssize_t at) except -1:
    at = skip(replies, len(replies), at)
    if at < 0:
        raise ValueError("malformed reply from a shard")
    return at


cdef bytes in_command_order(Batch batch, dict replies):
    """Merge the replies that each shard gave to its share of the commands."""
    cdef bytes headers = batch.transaction.headers
    cdef dict cursors = dict.fromkeys(replies, 0)
    cdef list ordered = []
    cdef Py_ssize_t at, end
    cdef size_t i
    for i in range(len(headers) // sizeof(CommandHeader)):
        shard = batch.dispatcher.owner[(<const CommandHeader *><char *>headers)[i].slot]
        at = cursors[shard]
        cursors[shard] = end = reply_end(replies[shard], at)
        ordered.append((<bytes>replies[shard])[at:end])
    return b"".join(ordered)


cdef list send_to_watches(Batch batch, list members, bytes name, uint16_t flags):
    """Send a command for each member to the shards of its watches; whom each answer is about."""
    cdef list asked = []
    cdef CommandQueue commands
    cdef Member member
    for shard in batch.transaction.participants:
        commands = None
        for member in members:
            if shard in member.session.watched.values():
                args = [name, b"%d" % member.session.id]
                commands = add_command(commands, batch.dispatcher, args, 0)
                asked.append(member)
        if commands is not None:
            batch.transaction.send(shard, flags, commands)
    return asked


def run_independent(Batch batch):
    cdef dict keys = batch._by_shard([], batch.members)
    batch._begin()
    batch._lock(keys, False, 0)
    headers, raw, _ = joined(batch.members)
    batch.transaction.set_writes(headers, raw)
    batch.transaction.prepare()
    yield
    batch._take_grants(keys, False)
    # Blocked clients are served when the locks are released, which must be after each EXEC.
    awaited = {key for key, flags in batch.flags.items() if flags & AWAITED}
    if awaited:
        batch.dispatcher.coordinator.unbatched = BACKOFF_EXECS
        if len(batch.members) > 1:
            batch.expel(
                [one for one in batch.members if not awaited.isdisjoint((<Member>one).keys)], False)
            return
    batch.transaction.commit()
    batch.is_committed = True
    yield
    batch.replies = in_command_order(batch, batch.transaction.outcome())


def run_dependent(Batch batch):
    cdef int left
    batch.undeclared = expected_keys(batch)
    for left in reversed(range(<int>ATTEMPTS_MAX)):
        if (yield from attempt(batch, left > 0)) or not batch.members:
            return
        if sum(map(len, batch.undeclared)) > UNDECLARED_BYTES_MAX:
            break
    batch.expel(batch.members[:1], True)


def attempt(Batch batch, bint explores):
    """One transaction; False if another one is needed."""
    cdef bint watches = (<Member>batch.members[0]).watches
    cdef list members = batch.members, answers, outcome, asked
    cdef int left = ROUNDS_MAX - 1
    batch._begin()
    # Any name gives keyless scripts a home.
    cdef dict keys = batch._by_shard(batch.undeclared, members) or batch._by_shard(
        [b"%d" % batch.transaction.id], [])
    if len(keys) == 1:
        batch.home = next(iter(keys))
    elif batch.homes and batch.homes[len(batch.homes) - 1] in keys:
        batch.home = batch.homes[len(batch.homes) - 1]
    batch._lock(keys, True, 0)
    if watches:
        asked = send_to_watches(batch, members, b"SHARDIS.UNCHANGED", RUN_MULTI)
    elif len(keys) == 1:
        batch._rehearse(members, explores and left > 0)
    yield
    answers = batch._take_grants(keys, False)
    if watches:
        failed = {member for member, unchanged in zip(asked, answers) if not unchanged}
        batch.expel([one for one in members
                     if one in failed or not (<Member>one).watches_are_in_place()], False)
    if watches or len(keys) > 1:
        members, answers = batch._choose_home(), []
    while members:
        if not answers:
            batch._rehearse(members, explores and left > 0)
            yield
            answers = batch.transaction.answers(batch.home)
        outcome = answers.pop()
        if outcome is None:
            raise CommandError(LOADING)
        if outcome[0] == DONE:
            has_writes = batch._accept(members, outcome)
            if has_writes and not batch.transaction.can_commit():
                batch.transaction.prepare()
                yield
            if batch.watching:
                batch.transaction._require_all()    # from here on it cannot be retried
                send_to_watches(batch, batch.watching, b"SHARDIS.UNWATCH", RUN_REPLY_OFF)
            if has_writes:
                batch.transaction.commit()
                batch.is_committed = True
                batch.may_answer = (batch.transaction.is_released and not batch.caller.client
                                    and all_have_keys(batch.transaction.headers))
                yield
                batch.transaction.outcome()
            return True
        if outcome[0] == NEEDS_LARGE and shard_of(batch, outcome[1]) not in batch.homes:
            batch.homes += [batch.home, shard_of(batch, outcome[1])]
            return False
        if outcome[0] != LACKS_KEYS:
            batch.expel(members[:1], outcome[0] != UNKNOWN_SCRIPT)
            return True
        _, lacking, position = outcome
        batch.undeclared += lacking
        batch.lacking += lacking
        if len(lacking) > MORE_KEYS_MAX:
            return False
        keys = batch._by_shard(lacking, [])
        batch._lock(keys, True, position)
        yield
        if batch._take_grants(keys, True) is None:
            # Other workers' batches go first now. If the keys follow a counter, they advance it.
            batch.undeclared += successors(lacking, SUCCESSORS_MIN + len(batch.undeclared))
            return False
        left -= 1
    return True


@cython.final
cdef class Batch:
    cdef int start(self, bint is_independent) except -1:
        self.replies = b""
        self.undeclared = []
        self.lacking = []
        self.homes = []
        self.watching = []
        self.steps = run_independent(self) if is_independent else run_dependent(self)
        return 0

    cdef int release(self) except -1:
        if self.transaction is not None:
            self.transaction.release()
            self.transaction = None
        return 0

    cdef int expel(self, list members, bint backs_off) except -1:
        """Have these members run on their own, and with `backs_off` the next ones like them."""
        cdef Member member
        for member in list(members):
            if backs_off and not member.is_exec:
                self.hints.back_off(member.name)
            self.members.remove(member)
            self.unbatch(member)
        return 0

    cdef int _begin(self) except -1:
        cdef Transaction transaction = Transaction.__new__(Transaction)
        transaction.dispatcher = self.dispatcher
        transaction.caller = self.caller
        transaction.pool = self.pool
        transaction.participants = {}
        transaction.id = self.dispatcher.coordinator._next_id()
        self.release()
        self.transaction = transaction
        self.home = -1
        self.flags = {}
        self.copies = {}
        return 0

    cdef dict _by_shard(self, list more, list members):
        """These keys and those of these members, each once."""
        cdef dict keys = {}, groups = {}
        for member in members:
            for key, shard in (<Member>member).keys.items():
                keys[key] = shard
        for key in more:
            keys[key] = shard_of(self, key)
        for key, shard in keys.items():
            if shard not in groups:
                groups[shard] = []
            (<list>groups[shard]).append(key)
        return groups

    cdef int _lock(self, dict keys, bint copies, int64_t position) except -1:
        """Request locks, and copies from all shards but home.

        position: the transaction's, if it holds locks already. Then a request fails if a key is
        locked, since waiting could deadlock, or if a later request has used one.
        """
        cdef CommandQueue commands
        cdef int32_t shard
        for shard in keys:
            require(self, shard)
        for shard, some in keys.items():
            commands = None
            if position:
                commands = add_command(
                    None, self.dispatcher, [b"SHARDIS.BACKDATE", b"%d" % position, *some], 2)
            name = b"SHARDIS.COPIES" if copies and shard != self.home else b"SHARDIS.PROBE"
            self.transaction.send(
                shard,
                RUN_LOCKS | RUN_KEYS | RUN_QUIET | RUN_NO_TOUCH | (0 if position else RUN_WAIT),
                add_command(commands, self.dispatcher, [name, *some], 1))
        return 0

    cdef list _take_grants(self, dict keys, bint is_late):
        """The answers to whatever was sent after `_lock`; None if a late lock has failed."""
        cdef list rest = [], answers, some
        cdef bytes found
        cdef Py_ssize_t i
        for shard, some in keys.items():
            answers = self.transaction.answers(shard)
            if is_late and (len(answers) < 2 or not answers.pop(1)):
                return None
            if len(answers) < 2 or answers[1] is None or len(answers[1]) < len(some):
                raise CommandError(LOADING)
            self.transaction.time_ms = max(self.transaction.time_ms, <int64_t>answers[0])
            found = answers[1]
            for i in range(len(some)):
                if found[i]:
                    self.flags[some[i]] = found[i]
            if len(found) > len(some):
                self.copies[shard] = self.copies.get(shard, b"") + found[len(some):]
            rest += answers[2:]
        return rest

    cdef list _choose_home(self):
        """Choose the shard that needs the least copying; the members that can run there."""
        cdef dict large = {
            key: shard_of(self, key) for key, flags in self.flags.items() if flags & LARGE}
        cdef list now = self.members, later = [], unfit = []
        cdef Py_ssize_t most = -1
        cdef Member member
        if len(large) > 1 and len(set(large.values())) > 1:
            now = []
            for member in self.members:
                homes = [large[key] for key in member.keys if key in large]
                # A script may not use them all, and a pipeline can be cut.
                needs_all = not member.has_scripts and (member.is_exec or member.count == 1)
                if len(set(homes)) > 1 and needs_all:
                    unfit.append(member)
                elif now and homes and self.home >= 0 and self.home not in homes:
                    later.append(member)
                else:
                    now.append(member)
                    if homes and self.home < 0:
                        self.home = homes[0]
            self.expel(unfit, True)
            self.members = now + later
        if self.home < 0:
            for shard in large.values() if large else self.copies:
                if len(self.copies[shard]) > most:
                    self.home, most = shard, len(self.copies[shard])
        self.copies.pop(self.home, None)
        return now

    cdef int _rehearse(self, list members, bint explores) except -1:
        require(self, self.home)
        cdef list args = [b"SHARDIS.REHEARSE", *joined(members), b"1" if explores else b"0"]
        args += [bytes(self.flags.values()), *self.flags] if self.flags else [b""]
        for copies in self.copies.values():
            args.append(copies)
        return self.transaction.send(
            self.home, RUN_MULTI, add_command(None, self.dispatcher, args, 0))

    cdef bint _accept(self, list members, list outcome) except -1:
        """Take the result of a rehearsal; whether there are writes to commit."""
        cdef list gone = [], blocked = [], usages, indexes
        cdef Py_ssize_t at = 0, unanswered = 0
        cdef Member member
        _, replies, headers, raw, usages, indexes, self.transaction.time_ms = outcome
        for member in members:
            if member.may_block:
                if member.session.state & STATE_CLOSED:     # nothing may be popped for it
                    gone.append(member)
                elif indexes and at in indexes:
                    blocked.append(member)
            at += member.count
        if gone:
            self.expel(gone, False)
            return False
        at = 0
        while at < len(replies):        # a malformed reply must fail before the commit
            at = reply_end(replies, at)
            unanswered -= 1
        for member in self.members:
            unanswered += member.count
            if member.watches and unanswered <= 0:
                self.watching.append(member)
        self.is_cut = unanswered != 0
        for shard in self.copies:
            self.transaction.participant(shard).used = usages.pop(0)
        self.replies = replies
        if self.undeclared and self.scripts:
            self.hints.sequences.learn(
                self.scripts, self.calls, self.lacking, written_keys(headers, raw))
        self.expel(blocked, True)
        if not raw:
            return False
        self.transaction.set_writes(headers, raw)
        self.transaction.participant(self.home).is_prepared = True
        return True
