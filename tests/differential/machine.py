"""Send the same random commands to shardis and Redis (the *oracle*), and compare the raw replies.

1. `steps` generates a test *case* from a seed. Each step is a pipeline for one of two connections.
2. `Machine` runs the case on both servers. It reads all of a step's replies before it starts the
   next step, so the run is deterministic.
3. If a reply differs, `minimise` shrinks the case.
4. `reproduction` formats the result as a test to paste into test_reproductions.py.

With `accounts=True`, a `Machine` also compares counters, such as keyspace hits, after each command.
"""

from __future__ import annotations

import os
import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from protocol.replies import elements
from tests.differential.families.bitmaps import BITMAPS
from tests.differential.families.connection import CONNECTION
from tests.differential.families.generic import GENERIC, scan_options
from tests.differential.families.geo import GEO
from tests.differential.families.hashes import HASHES, LIMITS
from tests.differential.families.hyperloglogs import HLL_DIRECTIVES, HYPERLOGLOGS
from tests.differential.families.lists import LIST_DIRECTIVES, LISTS
from tests.differential.families.server import DIRECTIVES, SERVER
from tests.differential.families.sets import LIMITS_SINCE_72, SET_LIMITS, SETS
from tests.differential.families.sorting import SORTING
from tests.differential.families.streams import STREAMS
from tests.differential.families.strings import STRINGS
from tests.differential.families.zsets import ZSET_DIRECTIVES, ZSETS
from tests.differential.grammar import Command, Draw, Family, finish
from tests.differential.normalise import Exchange, equal
from tests.differential.shrink import shrink
from tests.support.resp_client import MalformedReplyError, Node, RespClient, encode, parse
from tests.support.servers import Server

FAMILIES = [
    STRINGS,
    GENERIC,
    CONNECTION,
    SERVER,
    BITMAPS,
    GEO,
    HASHES,
    HYPERLOGLOGS,
    LISTS,
    SETS,
    SORTING,
    STREAMS,
    ZSETS,
]
AFTER_HELLO = Command((b"CLIENT", b"SETNAME", b"after-hello"))
WEIGHTS = [family.weight for family in FAMILIES]
# The directives that families change, each with its default.
DEFAULTS = {
    name: values[0]
    for directives in (
        DIRECTIVES,
        HLL_DIRECTIVES,
        LIMITS,
        LIST_DIRECTIVES,
        SET_LIMITS,
        ZSET_DIRECTIVES,
    )
    for name, values in directives.items()
}
CONNECTIONS = 2
# How long to wait for a crashed redis-server to exit. Connections to it still succeed while it
# writes its crash report.
ORACLE_END_SECONDS = 10.0
CRASH_LINES = 40  # lines to show of a crash report, enough for the signal and the stack trace
EXPIRED_SHARE = 0.15  # probability of expiring some keys before a step
# The TTL of keys that are meant to expire. One millisecond is too short: Redis 7.0 reads the clock
# twice, and deletes the key immediately if it has expired by the second reading.
EXPIRED_TERM_MS = 4
EXPIRED_PAUSE_MS = EXPIRED_TERM_MS + 4  # after this, the key has expired on both servers
OWN_SHARE = 0.8  # in a case that targets one family, the share of commands forced to be from it
CASE_COMMANDS = 250  # per case: enough for commands to interact, few enough to shrink
REPLY_SECONDS = 8.0
# A shorter reply timeout for shrinking, where a hang would cost the full timeout in every trial.
SHRINK_REPLY_SECONDS = 1.0
SHRINK_SECONDS = 40.0
END_SECONDS = 1.0  # time allowed for a connection to close after the last reply
# Sent after each command to read the counters, if `accounts` is set.
PROBE_COMMANDS = ((b"INFO", b"stats", b"persistence"), (b"DBSIZE",))
PROBE = b"".join(encode(*command) for command in PROBE_COMMANDS)
PROBE_REPLIES = len(PROBE_COMMANDS)
# Since Redis 7.2, creating a consumer increments the dirty counter.
CHANGES_SINCE_72 = {b"XREADGROUP", b"XCLAIM", b"XAUTOCLAIM"}
AS_72 = ("--redis-version", "7.2.6")
# A pipeline with QUIT must be sent in one write and fit in one read by the server. Closing with
# unread input would reset the connection and lose the last replies.
ONE_READ = 8_000
MULTI_CHANCE = 0.15


@dataclass(frozen=True, slots=True)
class Step:
    """One step of a test case: a pipeline of commands to send on one connection."""

    connection: int
    commands: tuple[Command, ...]
    cuts: int = 0  # the seed for splitting the bytes into several writes, or 0 for one write
    pause_ms: int = 0  # how long to sleep after the replies, to let keys expire
    # If set, the only command is a SCAN without its cursor, which is repeated until the scan ends.
    iterate: bool = False


@dataclass(frozen=True, slots=True)
class Difference:
    """The first command in a sequence to which shardis and Redis gave different replies."""

    step: int
    command: Command
    ours: bytes
    oracle: bytes

    def __str__(self) -> str:
        return (
            f"{shown_args(self.command)}\n"
            f"  oracle: {shown(self.oracle)}\n"
            f"  ours:   {shown(self.ours)}"
        )


class Account(NamedTuple):
    """A server's counters: keyspace hits and misses, expired keys, dirty count and DBSIZE."""

    hits: int = 0
    misses: int = 0
    expired: int = 0
    changes: int = 0
    keys: int = 0

    @classmethod
    def of(cls, stats: bytes, size: bytes) -> Account:
        """Build the counters from the raw replies to INFO (`stats`) and DBSIZE (`size`)."""
        fields = dict(line.split(b":", 1) for line in stats.split(b"\r\n") if b":" in line)
        names = (
            *(b"keyspace_hits", b"keyspace_misses", b"expired_keys"),
            b"rdb_changes_since_last_save",
        )
        return cls(*(int(fields[name]) for name in names), int(size[1:]))

    def since(self, before: Account) -> Account:
        return Account(*(after - was for after, was in zip(self, before, strict=True)))

    def shown(self) -> bytes:
        return b" ".join(
            b"%s %+d" % (name.encode(), value)
            for name, value in zip(self._fields, self, strict=True)
        )


class OracleEndedError(Exception):
    """The oracle crashed or hung, so the case cannot be compared. It has been restarted."""


def shown(data: bytes, most: int = 400) -> str:
    if len(data) <= most:
        return repr(data)
    return f"{data[:most]!r}... ({len(data)} bytes)"


def shown_args(command: Command) -> str:
    return " ".join(shown(arg, 60) for arg in command.args)


# --- Generating ---------------------------------------------------------------------------------


def steps(
    seed: str,
    commands: int = CASE_COMMANDS,
    *,
    mostly: Family | None = None,
    expired: bool = False,
) -> list[Step]:
    """Generate a test case of about `commands` random commands from `seed`.

    If `mostly` is given, most commands come from that family, such as the list commands. With
    `expired`, they often access expired keys. Run such a case with `Machine(accounts=True)`, which
    turns off active expiry.
    """
    draw = Draw(seed)
    case: list[Step] = []
    made = 0
    while made < commands:
        if expired and draw.chance(EXPIRED_SHARE):
            case.append(_expire_some(draw, mostly))
        # No transactions with `expired`, because MULTI would queue the PROBE commands.
        for step in _draw_steps(draw, mostly, multi=0.0 if expired else MULTI_CHANCE):
            case.append(step)
            made += len(step.commands)
    return case


def count_of_families(case: Sequence[Step]) -> Counter[str]:
    """Count a test case's commands by the family that generated them, such as lists or streams."""
    return Counter(command.family for step in case for command in step.commands)


def _draw_steps(draw: Draw, mostly: Family | None, multi: float) -> Iterator[Step]:
    connection = int(draw.chance(0.2))
    kind = draw.random()
    if kind < 0.01:
        yield from _expiring(draw, connection)
        return
    if kind < 0.03:
        scan = Command((b"SCAN", *scan_options(draw)))
        yield Step(connection, (scan,), iterate=True)
        return
    length = draw.choice([1, 1, 1, draw.randint(2, 8), draw.randint(5, 60)])
    commands: list[Command] = []
    while len(commands) < length:
        commands += _draw_idea(draw, mostly)
    ends = any(_may_end(command) for command in commands)
    if ends and sum(len(command.encoded()) for command in commands) > ONE_READ:
        commands = [command for command in commands if not _may_end(command)]
        ends = False
    cuts = draw.randrange(1, 1 << 30) if draw.chance(0.4) and not ends else 0
    # Redis 7.2 does not reply to a failed HELLO ... AUTH while earlier replies of the pipeline are
    # still unwritten. We do not copy that bug, so such a HELLO is sent on its own.
    for command in filter(_goes_alone, commands):
        yield Step(connection, (command,))
    together = [command for command in commands if not _goes_alone(command)]
    if together and draw.chance(multi):
        together = _inside_multi(draw, together)
    if together:
        yield Step(connection, tuple(together), cuts)


def _is_new(command: Command) -> bool:
    """Return whether Redis 7.0 might refuse to queue this command in MULTI, unlike Redis 7.2."""
    words = [arg.upper() for arg in command.args]
    return (
        words[:2] in ([b"CLIENT", b"SETINFO"], [b"CLIENT", b"NO-TOUCH"], [b"COMMAND", b"GETKEYS"])
        or (command.name in (b"ZRANK", b"ZREVRANK") and len(words) > 3)
        or command.name == b"HELLO"
    )


def _inside_multi(draw: Draw, commands: list[Command]) -> list[Command]:
    """Wrap a random range of the commands in a transaction, sometimes with a WATCH before it."""
    first = draw.randint(0, len(commands))
    last = draw.randint(first, len(commands))
    if last < len(commands) and commands[last].name == b"XADD" and b"*" in commands[last].args:
        last += 1  # if the XADD before it is discarded, its ID comes from the clock
    watch = [Command((b"WATCH", *draw.keys()))] if draw.chance(0.3) else []
    # A command that only Redis 7.0 refuses to queue would abort EXEC on just one server.
    between = [command for command in commands[first:last] if not _is_new(command)]
    if watch and draw.chance(0.5):  # run one command after WATCH; it may change a watched key
        watch += [between.pop(0)] if between else []
    end = Command((b"DISCARD",) if draw.chance(0.1) else (b"EXEC",))
    return [*commands[:first], *watch, Command((b"MULTI",)), *between, end, *commands[last:]]


def _draw_idea(draw: Draw, mostly: Family | None) -> list[Command]:
    family: Family = draw.choices(FAMILIES, WEIGHTS)[0]
    if mostly is not None and draw.chance(OWN_SHARE):
        family = mostly
    commands: list[Command] = []
    for args in family.draw(draw):
        command = finish(draw, args, family.name)
        commands.append(command)
        if command.name == b"HELLO" and b"SETNAME" in (arg.upper() for arg in command.args):
            # Redis 7.0 may set the name and then reject the other options, unlike 7.2. Overwrite
            # the name, so that a later CLIENT GETNAME does not show the difference.
            commands.append(AFTER_HELLO)
    return commands


def _may_end(command: Command) -> bool:
    return command.name == b"QUIT"


def _goes_alone(command: Command) -> bool:
    return _greets(command) or command == AFTER_HELLO or _sets_limits(command)


def _greets(command: Command) -> bool:
    """Return whether the command is a HELLO with AUTH or SETNAME."""
    return command.name == b"HELLO" and bool(
        {b"AUTH", b"SETNAME"} & {arg.upper() for arg in command.args}
    )


def _sets_limits(command: Command) -> bool:
    """Return whether `command` is a CONFIG command that names a listpack size limit.

    Such a command must not be pipelined, because a new limit applies only once CONFIG SET has
    replied.
    """
    return command.name == b"CONFIG" and any(b"-listpack-" in arg for arg in command.args)


def _expire_some(draw: Draw, mostly: Family | None) -> Step:
    """Return a step that gives some commonly used keys a short TTL and waits for it to pass.

    `mostly` is the command family whose keys to favor, or None for all families.
    """
    families = FAMILIES if mostly is None else [mostly, STRINGS]
    keys = {
        args[1]
        for _ in range(6)
        for args in draw.choice(families).draw(draw)[:1]
        if len(args) > 2 and len(args[1]) < 200
    }
    keys |= set(draw.keys())
    commands = tuple(Command((b"PEXPIRE", key, b"%d" % EXPIRED_TERM_MS)) for key in sorted(keys))
    return Step(0, commands, pause_ms=EXPIRED_PAUSE_MS)


def _expiring(draw: Draw, connection: int) -> Iterator[Step]:
    """Yield steps that give a key a short TTL, wait until it has expired, and then access it.

    The final EXISTS removes the key, so that later replies do not depend on active expiry.
    """
    key = draw.key()
    setters = [
        (b"SET", key, b"v", b"PX", b"15"),
        (b"PSETEX", key, b"15", b"v"),
        (b"GETEX", key, b"PX", b"15"),
        (b"PEXPIRE", key, b"15"),
    ]
    yield Step(connection, (Command(draw.choice(setters)),), pause_ms=40)
    readers = [
        (b"GET", key),
        (b"TTL", key),
        (b"APPEND", key, b"x"),
        (b"SET", key, b"w", b"XX"),
        (b"RENAME", key, b"a"),
        (b"COPY", key, b"b"),
        (b"DEL", key),
        (b"INCR", key),
        (b"TYPE", key),
        (b"MSETNX", key, b"z"),
    ]
    yield Step(connection, (Command(draw.choice(readers)), Command((b"EXISTS", key))))


# --- Running ------------------------------------------------------------------------------------

Equal = Callable[[Exchange], bool]


class Machine:
    """Runs command sequences (cases) on shardis and Redis, and compares the replies."""

    def __init__(
        self,
        ours: Server,
        oracle: Server,
        *,
        resp: int,
        oracle_is_72: bool,
        exact: bool = False,
        accounts: bool = False,
    ) -> None:
        self.ours = ours
        self.oracle = oracle
        self.resp = resp
        self.oracle_is_72 = oracle_is_72
        self.exact = exact  # skip the normalizers, to test that the machine finds differences
        self.accounts = accounts  # compare counters after each command, with active expiry off
        self.reply_seconds = REPLY_SECONDS
        self._longest_step_ms = 0  # in the current case
        self._last: dict[Server, Account] = {}
        self._connections: dict[int, tuple[RespClient, RespClient]] = {}

    def run(self, case: Sequence[Step]) -> Difference | None:
        """Flush both servers, run the case, and return the first difference or None.

        Raise OracleEndedError, with the crash report, if redis-server crashes or hangs.
        """
        try:
            self._reset()
            for index, step in enumerate(case):
                difference = self._iterate(index, step) if step.iterate else self._run(index, step)
                if difference is not None:
                    # Check for a crash only if the oracle did not reply, since the check is slow.
                    if difference.oracle.startswith(b"("):
                        self._replace_ended_oracle(shown_args(difference.command))
                    return difference
                if step.pause_ms:
                    time.sleep(step.pause_ms / 1000)
            self._reset()  # other tests share these servers and expect the default limits
        except OSError as error:
            self._replace_ended_oracle(str(error))
            raise
        finally:
            self.close()
        return None

    def _replace_ended_oracle(self, meanwhile: str) -> None:
        """If the oracle has exited or hangs, restart it and raise OracleEndedError.

        `meanwhile` describes the last command or error, for the message.
        """
        ended = self.oracle.ends_within(ORACLE_END_SECONDS)
        if not ended and self.oracle.answers(2.0):
            return
        how = "ended" if ended else "hung"
        text = f"redis-server {how}, at the latest behind {meanwhile}\n{crash_report(self.oracle)}"
        self.renew_oracle()
        raise OracleEndedError(text)

    def renew_oracle(self) -> None:
        """Restart the oracle, to rule out memory corruption from earlier cases."""
        self.close()
        if not self.oracle.ended:
            os.kill(self.oracle.pid, signal.SIGKILL)
            assert self.oracle.ends_within(ORACLE_END_SECONDS)
        self.oracle.start()

    def close(self) -> None:
        for connection in list(self._connections):
            self._drop(connection)

    def _drop(self, connection: int) -> None:
        for client in self._connections.pop(connection):
            client.close()

    def _pair(self, connection: int) -> tuple[RespClient, RespClient]:
        if connection not in self._connections:
            ours = self.ours.client(resp=self.resp)
            self._connections[connection] = (ours, self.oracle.client(resp=self.resp))
        return self._connections[connection]

    def _reset(self) -> None:
        self._longest_step_ms = 0
        for server in (self.ours, self.oracle):
            defaults = [
                word
                for name, value in DEFAULTS.items()
                if self._knows(server, name)
                for word in (name, value)
            ]
            commands = [
                [b"FLUSHALL"],
                [b"DEBUG", b"SET-ACTIVE-EXPIRE", b"0" if self.accounts else b"1"],
                [b"DEBUG", b"QUICKLIST-PACKED-THRESHOLD", b"0"],
                [b"CONFIG", b"SET", *defaults],
            ]
            with server.client() as client:
                client.send(b"".join(encode(*command) for command in commands))
                for command, reply in zip(commands, client.read_replies(4), strict=True):
                    assert reply == b"+OK\r\n", f"{server.name}: {command}: {reply!r}"
                client.send(PROBE)
                self._change(server, client.read_replies(PROBE_REPLIES))

    def _change(
        self, server: Server, probed: Sequence[bytes], command: Command | None = None
    ) -> bytes:
        """Describe how `server`'s counters, such as keyspace hits, changed since the last call.

        `probed` holds its latest replies to INFO and DBSIZE. `command` is the command that just
        ran.
        """
        account = Account.of(*probed)
        change = account.since(self._last.get(server, account))
        self._last[server] = account
        if command is not None and self._counts_changes_differently(command):
            change = change._replace(changes=0)  # its dirty count depends on the Redis version
        return change.shown()

    def _counts_changes_differently(self, command: Command) -> bool:
        if not self.oracle_is_72:
            return command.name in CHANGES_SINCE_72
        # Since Redis 7.4, reading a consumer's history is not a change.
        return command.name == b"XREADGROUP" and self.ours.configuration.extra != AS_72

    def _spoils_accounts(self, command: Command) -> bool:
        """Return whether to skip `command` because it would upset the comparison of counters."""
        if not self.accounts:
            return False
        words = [word.upper() for word in command.args[:2]]
        # These access unpredictable keys, or may turn on active expiry.
        return command.name in (b"RANDOMKEY", b"SCAN") or words == [b"DEBUG", b"SET-ACTIVE-EXPIRE"]

    def _knows(self, server: Server, directive: bytes) -> bool:
        """Return whether `server` has this directive. Redis 7.0 lacks the set listpack limits."""
        return server is self.ours or self.oracle_is_72 or directive not in LIMITS_SINCE_72

    def _run(self, index: int, step: Step) -> Difference | None:
        ours, oracle = self._pair(step.connection)
        commands = [command for command in step.commands if not self._spoils_accounts(command)]
        # For each command, the bytes to send and the number of replies, including the probe's.
        sent = [(command.encoded(), 1) for command in commands]
        if self.accounts:
            sent = [
                (encoded, 1) if _may_end(command) else (encoded + PROBE, 1 + PROBE_REPLIES)
                for command, (encoded, _) in zip(commands, sent, strict=True)
            ]
        data = b"".join(encoded for encoded, _ in sent)
        cuts = cut_points(len(data), step.cuts)
        started = time.monotonic()
        oracle.send(data, cuts)
        ours.send(data, cuts)
        count = sum(replies for _, replies in sent)
        expected, expected_end = self._read(oracle, count)
        got, got_end = self._read(ours, count)
        self._longest_step_ms = max(self._longest_step_ms, int((time.monotonic() - started) * 1000))
        queued: list[Command] = []
        at = 0
        for command, (_, replies) in zip(commands, sent, strict=True):
            theirs = expected[at] if at < len(expected) else expected_end
            mine = got[at] if at < len(got) else got_end
            if command.name == b"EXEC":
                found = self._first_inside(index, queued, mine, theirs)
                if found is not None:
                    return found
            elif mine != theirs and not self._equal(Exchange(command.args, mine, theirs)):
                return Difference(index, command, mine, theirs)
            if theirs == b"+QUEUED\r\n":
                queued.append(command)
            elif command.name in (b"MULTI", b"EXEC", b"DISCARD", b"RESET"):
                queued.clear()
            if at >= len(expected):
                break
            if replies > 1 and at + replies <= min(len(got), len(expected)):
                # The oracle rejects syntax that is too new for it without looking up any key.
                alike = mine.startswith(b"-") == theirs.startswith(b"-")
                mine = self._change(self.ours, got[at + 1 : at + replies], command)
                theirs = self._change(self.oracle, expected[at + 1 : at + replies], command)
                if mine != theirs and alike:
                    return Difference(index, command, mine, theirs)
            at += replies
        if any(_may_end(command) for command in step.commands):
            for client in (ours, oracle):
                client.read_available(1, END_SECONDS)  # the close may lag behind the last reply
        if ours.closed != oracle.closed:
            state = [b"(closes)" if one.closed else b"(stays open)" for one in (ours, oracle)]
            return Difference(index, step.commands[-1], *state)
        if oracle.closed:
            self._drop(step.connection)
        return None

    def _first_inside(
        self, index: int, queued: Sequence[Command], mine: bytes, theirs: bytes
    ) -> Difference | None:
        """Compare two EXEC replies element by element. Return the first difference, or None.

        `mine` is shardis's reply and `theirs` is Redis's. `queued` has the transaction's commands.
        `index` is the step number to report with a difference.
        """
        if mine == theirs:
            return None
        arrays = mine.startswith(b"*") and theirs.startswith(b"*")
        got, expected = (elements(mine), elements(theirs)) if arrays else (None, None)
        if got is None or expected is None or not len(got) == len(expected) == len(queued):
            return Difference(index, Command((b"EXEC",)), mine, theirs)
        for command, ours, oracle in zip(queued, got, expected, strict=True):
            if ours != oracle and not self._equal(Exchange(command.args, ours, oracle)):
                return Difference(index, command, ours, oracle)
        return None

    def _read(self, client: RespClient, count: int) -> tuple[list[bytes], bytes]:
        """Read up to `count` replies, and return (replies, problem).

        `problem` is empty if all arrived. Otherwise it starts with the reason, such as b"(closed)".
        """
        try:
            replies = client.read_available(count, self.reply_seconds)
        except MalformedReplyError as error:
            client.closed = True
            return [], b"(malformed) " + str(error).encode()
        if len(replies) == count:
            return replies, b""
        if client.closed:
            return replies, b"(closed) " + client.splitter.rest
        # Abandon the connection: a late reply would be mistaken for another command's.
        client.closed = True
        return replies, b"(no reply in time) " + client.splitter.rest

    def _equal(self, exchange: Exchange) -> bool:
        exchange = replace(exchange, lag_ms=self._longest_step_ms)
        return not self.exact and equal(exchange, oracle_is_72=self.oracle_is_72)

    def _iterate(self, index: int, step: Step) -> Difference | None:
        """Run a full SCAN iteration on both servers, and compare the keys that they return."""
        ours, oracle = self._pair(step.connection)
        command = step.commands[0]
        found = [_full_scan(client, command.args[1:]) for client in (ours, oracle)]
        if found[0] != found[1]:
            return Difference(index, command, *found)
        if self.accounts and not (ours.closed or oracle.closed):
            mine, theirs = (
                self._change(server, client.pipeline(PROBE_COMMANDS))
                for server, client in ((self.ours, ours), (self.oracle, oracle))
            )
            if mine != theirs:
                return Difference(index, command, mine, theirs)
        if oracle.closed or ours.closed:
            self._drop(step.connection)
        return None


def crash_report(oracle: Server) -> str:
    """Return the signal, stack trace and command of the last crash in the oracle's log."""
    lines = oracle.log(1000).splitlines()
    starts = [at for at, line in enumerate(lines) if "BUG REPORT START" in line]
    report = lines[starts[-1] if starts else -CRASH_LINES :]
    command = [line for line in report[CRASH_LINES:] if line.startswith("argv[")]
    return "\n".join([*report[:CRASH_LINES], *command])


def _full_scan(client: RespClient, options: Sequence[bytes]) -> bytes:
    cursor = b"0"
    seen: set[Node] = set()
    for _ in range(100_000):
        try:
            raw = client.call(b"SCAN", cursor, *options)
        except OSError as error:
            client.closed = True
            return b"(no reply) " + str(error).encode()
        node = parse(raw)
        if node.kind != "*":
            return raw
        cursor = node.value[0].value
        seen.update(node.value[1].value)
        if cursor == b"0":
            return Node("*", sorted(seen)).dump()
    return b"(the iteration does not end)"


def cut_points(length: int, seed: int) -> list[int]:
    """Return the offsets at which to split `length` bytes into separate writes.

    There are usually a few, but short input is sometimes split after every byte. Seed 0 means no
    split.
    """
    if not seed or length < 2:
        return []
    draw = random.Random(seed)
    if length < 200 and draw.random() < 0.2:
        return list(range(1, length))
    count = min(length - 1, draw.randint(1, 8))
    return sorted(draw.sample(range(1, length), count))


# --- Shrinking and printing ----------------------------------------------------------------------


def minimise(machine: Machine, case: Sequence[Step], found: Difference) -> list[Step]:
    """Shrink a failing test case, keeping a difference like `found` between the servers."""
    machine.reply_seconds = SHRINK_REPLY_SECONDS

    def fails(trial: Sequence[Step]) -> bool:
        try:
            difference = machine.run(trial)
        except OSError, OracleEndedError:
            return False  # a server that can't be reached is another failure
        # Require the same command and the same type of reply from Redis, or shrinking could drift
        # to a Redis bug. For example, without the HSCAN before it, SORT can fail on a stale errno.
        return (
            difference is not None
            and difference.command.name == found.command.name
            and difference.oracle[:1] == found.oracle[:1]
        )

    units = [
        (at, command) for at, step in enumerate(case[: found.step + 1]) for command in step.commands
    ]

    def regroup(kept: Sequence[tuple[int, Command]]) -> list[Step]:
        groups: dict[int, list[Command]] = {}
        for at, command in kept:
            groups.setdefault(at, []).append(command)
        return [replace(case[at], commands=tuple(group)) for at, group in groups.items()]

    try:
        if not fails(regroup(units)):
            return list(case[: found.step + 1])  # not reproducible, so show every step
        small = regroup(shrink(units, lambda kept: fails(regroup(kept)), seconds=SHRINK_SECONDS))
        for simpler in (_uncut, _unpaused, _one_connection):
            trial = [simpler(step) for step in small]
            if trial != small and fails(trial):
                small = trial
        return _shorter_arguments(small, fails)
    finally:
        machine.reply_seconds = REPLY_SECONDS


def _uncut(step: Step) -> Step:
    return replace(step, cuts=0)


def _unpaused(step: Step) -> Step:
    return replace(step, pause_ms=0)


def _one_connection(step: Step) -> Step:
    return replace(step, connection=0)


def _shorter_arguments(case: list[Step], fails: Callable[[Sequence[Step]], bool]) -> list[Step]:
    deadline = time.monotonic() + SHRINK_SECONDS / 4
    for at, step in enumerate(case):
        for which, command in enumerate(step.commands):
            for position in range(1, len(command.args)):
                if len(command.args[position]) <= 8 or time.monotonic() > deadline:
                    continue
                args = list(command.args)
                args[position] = b"v"
                changed = list(case[at].commands)
                changed[which] = replace(command, args=tuple(args))
                trial = [*case[:at], replace(case[at], commands=tuple(changed)), *case[at + 1 :]]
                if fails(trial):
                    case = trial
    return case


def reproduction(seed: str, resp: int, case: Sequence[Step], difference: Difference) -> str:
    """Format a failing case as a test to paste into test_reproductions.py."""
    lines = [
        f"seed {seed!r}: {difference}",
        "",
        "def test_name_what_is_wrong(replay: Replay) -> None:",
        f'    """Found by seed {seed!r}."""',
        "    replay(",
        f"        {resp},",
    ]
    for step in case:
        options = "".join(
            f", {name}={value!r}"
            for name, value in (
                ("cuts", step.cuts),
                ("pause_ms", step.pause_ms),
                ("iterate", step.iterate),
            )
            if value
        )
        commands = "".join(
            f"Command({command.args!r}{', inline=True' if command.inline else ''}), "
            for command in step.commands
        )
        lines.append(f"        Step({step.connection}, ({commands}){options}),")
    lines.append("    )")
    return "\n".join(lines)
