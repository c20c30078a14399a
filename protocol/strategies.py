"""Defines cross-shard strategies: how a command runs when its keys are on different shards.

A command declares its strategy in `@command`. For example, MGET has `cross=PerKey()`, so each shard
reads its own keys. The classes here only describe strategies. The code that runs cross-shard
commands follows these descriptions, and so needs no knowledge of individual commands.

Some strategies have functions as fields. These take the whole command as a list of arguments, and
may run in any process. strategy_rules.py checks that each command fits its strategy.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

from protocol.reductions import Reduction

Args = list[bytes]
Predicate = Callable[[Args], bool]
Exchange = Generator[tuple[Args, bool], list[bytes], bytes]
"""A generator that drives a command's round trips to the shards.

It yields (internal command, whether only the first shard runs it), and is sent the shards' raw
replies. An error reply ends the exchange instead. It returns the client's reply, or raises
CommandError.
"""


class Request(Enum):
    """Which nodes a cluster client should send a command to: COMMAND INFO's request_policy."""

    DEFAULT = None
    ALL_NODES = "all_nodes"
    ALL_SHARDS = "all_shards"
    MULTI_SHARD = "multi_shard"
    SPECIAL = "special"


class Response(Enum):
    """How to combine several shards' replies into one: Redis's `response_policy` command tip."""

    DEFAULT = None
    ONE_SUCCEEDED = "one_succeeded"
    ALL_SUCCEEDED = "all_succeeded"
    AGG_LOGICAL_AND = "agg_logical_and"
    AGG_LOGICAL_OR = "agg_logical_or"
    AGG_MIN = "agg_min"
    AGG_MAX = "agg_max"
    AGG_SUM = "agg_sum"
    SPECIAL = "special"


@dataclass(frozen=True, slots=True)
class PerKey:
    """The strategy in which each shard runs the command on just its own keys (MGET, MSET, DEL).

    The arguments must be keys, each optionally followed by its values. A read may end with further
    arguments, which every shard gets, such as the path of JSON.MGET.
    """

    merge: Response = Response.DEFAULT
    """How to combine the shards' replies. The default lists the results in key order."""


@dataclass(frozen=True, slots=True)
class Validated:
    """The strategy that checks the keys on all shards before writing any of them (JSON.MSET).

    If a check fails, nothing is written and the client gets that error. Otherwise each shard writes
    its own keys, and the client gets OK or the first shard reply that is not OK.
    """

    check: bytes
    """The name of a read that takes one key with its values, and fails as the write would."""


@dataclass(frozen=True, slots=True)
class AllOrNone:
    """Marks a command that writes all its keys or none of them, such as MSETNX.

    If every key meets a condition, it writes them all and replies 1. Otherwise it replies 0.
    """

    must_exist: Callable[[Args, int], bool | None]
    """Takes the arguments and the time in ms, and returns the condition on the keys.

    True means that all must exist, False that none may exist, and None that there is no condition.
    Raises CommandError for invalid arguments.
    """
    write: Callable[[Args, Args], Args]
    """Builds an unconditional write, from the arguments and one shard's keys and values."""


@dataclass(frozen=True, slots=True)
class FirstNonEmpty:
    """The strategy for commands that pop from the first key that exists (BLPOP, ZMPOP)."""

    type: bytes


@dataclass(frozen=True, slots=True)
class Move:
    """The strategy that moves one element between keys on different shards (LMOVE, SMOVE).

    Only the element travels between the shards. `peek`, `take` and `give` each turn the command's
    arguments into a single-key command, or raise CommandError if the arguments are invalid.
    """

    type: bytes
    peek: Callable[[Args], Args]
    """Builds a read that replies with the element to move, or null.

    With `element_at`, the read instead replies whether the source contains the element.
    """
    take: Callable[[Args], Args]
    """Builds the command that removes the element from the source."""
    give: Callable[[Args], Args]
    """Builds the command that adds the element to the target. The caller appends the element."""
    element_at: int = 0
    """The index of the argument that names the element, as in SMOVE, or 0 if there is none.

    A command that names the element removes before it adds, and replies 1 or 0. Any other command
    adds before it removes, and replies with the element.
    """
    replicated_as: bytes = b""
    """The nonblocking command that replicas get instead of `take` and `give`, where possible."""

    def reads(self, args: Args) -> list[Args]:
        """Return the reads that decide the reply. Raises CommandError for invalid arguments."""
        self.take(args)
        self.give(args)
        return [self.peek(args)]

    def reply(self, args: Args, found: list[bytes], resp: int) -> bytes:
        """Return the client's raw reply, given the raw replies to `reads`."""
        return found[0]

    def writes(self, args: Args, reply: bytes) -> list[Args]:
        """Return the single-key commands that move what `reply` reports, in Redis's order."""
        if self.element_at:
            return [self.take(args), [*self.give(args), args[self.element_at]]]
        return [[*self.give(args), reply[reply.index(b"\n") + 1 : -2]], self.take(args)]


@dataclass(frozen=True, slots=True)
class MoveMany:
    """Like `Move`, for a command that moves several elements and replies with them (ZMOVE).

    SHARDIS.PEEK gets the reply from the source's shard, and also validates the arguments.
    """

    type: bytes
    writes: Callable[[Args, bytes], list[Args]]
    """Takes the arguments and the raw reply, and builds a command for each of the two keys."""
    length_min: Callable[[Args], int] | None = None
    """For a blocking command, the length that the source must reach, or 0 for any."""
    check: Callable[[Args], Args | None] | None = None
    """Builds a read of the target, if that decides which elements move."""
    narrow: Callable[[Args, list[bytes]], list[bytes]] | None = None
    """Takes the arguments and the raw replies to `reads`, and returns the raw elements to move."""

    def reads(self, args: Args) -> list[Args]:
        """Return the reads that decide the reply. The first is the source's."""
        check = self.check(args) if self.check else None
        return [[b"SHARDIS.PEEK", args[1], *args], *([check] if check else [])]

    def reply(self, args: Args, found: list[bytes], resp: int) -> bytes:
        """Return the client's raw reply, given the raw replies to `reads`."""
        if self.narrow is None or any(one[:1] != b"*" or one[1:2] == b"-" for one in found):
            return found[0]
        if moved := self.narrow(args, found):
            return b"*%d\r\n%b" % (len(moved), b"".join(moved))
        return b"*-1\r\n" if resp == 2 else b"_\r\n"


@dataclass(frozen=True, slots=True)
class Rename:
    """The cross-shard strategy for a command that moves its first key to its second (RENAME)."""

    overwrites: bool
    """Whether it replaces an existing target. If not, it replies 1 or 0 instead of OK."""


class Selection(Enum):
    """How a command selects elements from its source keys: by range, intersection or difference.

    Such a command, SINTER for example, may need only part of a large key from another shard.
    """

    RANGE = auto()
    """The command searches its only source."""
    INTERSECTION = auto()
    """The result is a subset of every source."""
    DIFFERENCE = auto()
    """The result is a subset of the first source."""


@dataclass(frozen=True, slots=True)
class Summary:
    """The strategy for a read that merges a small summary from each shard, such as PFCOUNT.

    It needs no locks or key copies. All of the command's arguments must be keys.
    """

    partial: bytes
    """The name of an internal command that summarizes one shard's keys without side effects.

    It replies with two elements: the number of keys before the first invalid one, and then their
    summary or the invalid key's error.

    Keyspace hits and misses are counted in a second round trip. As in Redis, keys after the first
    invalid one must not count, and that key is known only once all shards have replied.
    """
    merge: Callable[[list[bytes]], bytes]
    """Builds the raw reply from the summaries."""


@dataclass(frozen=True, slots=True)
class Compute:
    """The strategy that copies a command's keys to one shard and runs it there (SUNIONSTORE).

    It fits any command that writes at most one key, and is the default for multi-key reads. The key
    specs must flag the sources as RO, and a key without that flag is the destination.
    """

    selective: Selection | None = None
    """Set if the command may read only part of a large source.

    If a source is large, the command then usually runs on the shard of the largest one, since
    copying that could cost more than the command itself.
    """
    only_if: Predicate | None = None
    """If set, `selective` applies only to calls whose arguments satisfy this predicate."""
    type: bytes = b""
    """The result type of an intersection or a difference: set or zset."""
    event: bytes = b""
    """The destination's keyspace event, if it is not the command's name."""
    keeps_target: Predicate | None = None
    """Whether a call leaves an existing destination alone (COPY without REPLACE).

    In that case it only touches its source, and replies 0.
    """
    duplicates: Predicate | None = None
    """Whether a call stores its source unchanged and replies 1, unless `keeps_target` applies."""
    may_tie: Predicate | None = None
    """Whether a call's result may depend on the order of ties. Replicas then get that result."""
    leaves_database: Predicate | None = None
    """Whether the command may use a key in another database."""
    converts: Callable[[bytes], Args] | None = None
    """Set if the command converts its first key to a skiplist, as SORT does.

    It takes the key, and builds a read that converts the original when the command ran on a copy.
    """
    marks: Callable[[bytes], Args] | None = None
    """Set if reading a source changes it, as in TDIGEST.MERGE. Implies `Stepwise`.

    It takes a source key, and builds a read that makes the same change to the original.
    """
    reduce: Callable[[Args, int], Reduction | None] | None = None
    """Takes the arguments and the first source's index, and returns how to split the command.

    Each shard can then combine its own sources first. See protocol/reductions.
    """
    summary: Summary | None = None


@dataclass(frozen=True, slots=True)
class PerStream:
    """Runs a cross-shard XREAD or XREADGROUP as a separate command for each stream."""


@dataclass(frozen=True, slots=True)
class Rounds:
    """An option that lets a `FanOut` command make several round trips to all shards.

    The shards stay locked from the first round trip to the last, even in a MULTI block.
    """

    when: Predicate
    """Whether a call with these arguments uses `start`, instead of a single round trip."""
    start: Callable[[Args, int], Exchange]
    """Takes the arguments and the client's RESP version, and returns the Exchange to run."""


@dataclass(frozen=True, slots=True)
class Survey:
    """A preliminary query that lets the shards return less data for a `FanOut` command.

    All shards answer it first, and each then runs the command knowing all the answers. In
    FT.SEARCH, for example, a shard can then omit matches that rank too low overall. The client's
    reply must be the same as without the survey.
    """

    when: Predicate
    """Whether the survey is worth its cost for these arguments.

    The shards stay locked from the survey until the command has run. A MULTI block therefore skips
    the survey, unless it needs such a lock anyway.
    """
    command: str
    """An internal command that the shards run first, with the same arguments."""
    partial: str
    """Replaces the FanOut's `partial` command. An extra argument holds the survey's raw replies."""


@dataclass(frozen=True, slots=True)
class LongRead:
    """An option that lets a `FanOut` command run in slices (shards/execution/batch/long_reads).

    Each shard then replies with a stream of bytes, which the worker merges as it frees them.
    """

    when: Predicate
    """Whether a call with these arguments may take long. A wrong answer only costs time."""
    merge: Callable[[Args, int, list[Iterator[bytes]], Callable[[bytes], None]], bytes]
    """Takes the arguments, the RESP version, each shard's stream, and a function that writes.

    It writes the reply's elements, and returns the header that goes before them.
    """


@dataclass(frozen=True, slots=True)
class FanOut:
    """The strategy for a keyless command that runs on every shard, such as DBSIZE.

    All shards run it at the same position in the global order of cross-shard transactions. Outside
    an EXEC or script, it takes locks only if it writes or makes several round trips.
    """

    merge: Response | Callable[[Args, list[bytes]], bytes]
    """A response policy, or a function of the shards' raw replies, none of which is an error."""
    request: Request = Request.ALL_SHARDS
    """The request policy that COMMAND reports."""
    partial: str = ""
    """An internal command that the shards run with the same arguments, if `merge` needs more than
    their ordinary replies."""
    slot_at: int = 0
    """The index of an argument that names a slot. Only the slot's owner runs the command."""
    cursor_at: int = 0
    """The index of a SCAN cursor argument. Only shards that the cursor reaches are queried."""
    rounds: Rounds | None = None
    """If set, the exchange and `merge` may yield to the event loop (see protocol/checkpoints)."""
    survey: Survey | None = None
    long: LongRead | None = None


@dataclass(frozen=True, slots=True)
class Local:
    """The strategy for a command that involves only the connection, such as CLIENT SETNAME.

    In a MULTI block, it may run after the shards have run the other commands, so it must not affect
    them. SELECT does affect them, and is handled as a special case.
    """

    stateless: bool = False
    """Whether it uses no connection state, so any process can run it at any time (ECHO)."""


# Single-key commands need a strategy only if a transaction cannot run them on a copy of their key
# and then repeat them on the original.


@dataclass(frozen=True, slots=True)
class Nondeterministic:
    """Marks a command whose effect is random, such as SPOP.

    Running it again could make a different change. So where the change must be repeated, `effect`
    builds an equivalent deterministic command, such as SREM.
    """

    effect: Callable[[Args, bytes], Args]
    """Takes the arguments and the raw reply, and builds a command that makes the same change."""


@dataclass(frozen=True, slots=True)
class InPlace:
    """Marks a command that depends on how a value is stored, and so cannot run on a copy.

    Examples are HSCAN and MEMORY USAGE.
    """


@dataclass(frozen=True, slots=True)
class Stepwise:
    """Marks a command that must run on the original key, never on a copy on another shard.

    MOVE and MIGRATE need this because they reach another database or server. So do t-digest
    queries, which compress the stored digest as they read it. Such a command cannot join a batch of
    cross-shard requests, since batches run on copies.
    """


Strategy = (
    PerKey
    | Validated
    | AllOrNone
    | FirstNonEmpty
    | Move
    | MoveMany
    | Rename
    | Compute
    | PerStream
    | FanOut
    | Local
    | Nondeterministic
    | InPlace
    | Stepwise
)


def with_keys(command: Any, args: Args, first: int, count: int, keys: Args) -> Args:
    """Return the arguments of a pop command, such as BLPOP or ZMPOP, with different keys.

    `keys` replaces the `count` keys that start at `args[first]`. If `command` takes numkeys, that
    argument is updated too.
    """
    head = args[:first]
    if command.keys[0].count_at:
        head[command.keys[0].count_at] = b"%d" % len(keys)
    return head + keys + args[first + count :]
