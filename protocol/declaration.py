"""Defines the parts of a command's declaration: its flags, its key specs and where it runs.

Other packages import them from protocol.commands.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import Enum, IntFlag, auto
from typing import Any

from protocol.strategies import Compute, FanOut, PerKey, Request, Response, Strategy


class F(IntFlag):
    """Command flags, by Redis's names (COMMAND INFO prints them in lower case)."""

    WRITE = auto()
    READONLY = auto()
    DENYOOM = auto()
    ADMIN = auto()
    PUBSUB = auto()
    NOSCRIPT = auto()
    BLOCKING = auto()
    LOADING = auto()
    STALE = auto()
    SKIP_MONITOR = auto()
    SKIP_SLOWLOG = auto()
    ASKING = auto()
    FAST = auto()
    NO_AUTH = auto()
    MAY_REPLICATE = auto()
    NO_ASYNC_LOADING = auto()
    NO_MULTI = auto()
    MOVABLEKEYS = auto()
    ALLOW_BUSY = auto()
    NO_MANDATORY_KEYS = auto()
    PROTECTED = auto()
    TOUCHES_ARBITRARY_KEYS = auto()
    # Our own flag: only for use between our processes. Clients get an unknown command error.
    INTERNAL = auto()
    # Our own flag: the command may also use keys that are linked to the keys it names, such as the
    # compaction destinations of a time series. See shards/series_tables/links.pxd.
    LINKED = auto()
    LINKED_IF_LATEST = auto()  # limits LINKED to calls with the LATEST option


class Place(Enum):
    """Where a command runs."""

    SESSION = 0  # in the process that has the client's connection; needs no key and no shard
    SHARD = 1  # in the shard of its keys (any shard when it has none)
    ADMIN = 2  # in the router process: configuration, INFO, topology
    FANOUT = 3  # on every shard; the replies are merged as its FanOut strategy says
    HOST = 4  # in the process that has the client's connection, which queries the shards involved


class ScriptBy(Enum):
    """How the first argument of a command identifies the script that it runs."""

    TEXT = 1
    DIGEST = 2
    FUNCTION = 3


@dataclass(frozen=True, slots=True)
class Keys:
    """A Redis key spec: which of a command's arguments are keys, and how they are accessed.

    Argument 0 is the command name, and a negative index counts from the end. For example:

        Keys(1)                           GET: argument 1
        Keys(1, -1, step=2)               MSET: every second argument, from 1 to the end
        Keys(3, count_at=2)               EVAL: as many as argument 2 says, starting at 3
        Keys(6, keyword="STORE")          GEORADIUS: the argument after STORE
        Keys(0)                           the positions are unknown
    """

    first: int  # the first key, or where the search for `keyword` starts (backwards if negative)
    last: int | None = None  # None: the same as first. With `keyword`, relative to the first key
    step: int = 1
    flags: str = ""  # Redis's key spec flags, separated by spaces
    count_at: int = 0  # the index of the numkeys argument, or 0 for none
    keyword: str = ""  # the word that the keys follow
    limit: int = 0  # if N, only the first 1/N of the remaining arguments are keys, as in XREAD
    notes: str = ""

    @property
    def last_index(self) -> int:
        return self.first if self.last is None else self.last


def has_several(keys: Iterable[Keys]) -> bool:
    """Whether a command with these key specifications can take more than one key."""
    real = [spec for spec in keys if "not_key" not in spec.flags.lower().split()]
    return len(real) > 1 or any(spec.count_at or spec.last_index != spec.first for spec in real)


@dataclass(frozen=True, slots=True)
class Command:
    """The declaration of one command or subcommand."""

    name: str  # upper case; a subcommand is "CONTAINER|NAME"
    arity: int  # as in Redis: the argument count including the name; -N means at least N
    flags: F
    keys: tuple[Keys, ...]
    place: Place
    request: Request
    response: Response
    tips: tuple[str, ...]  # tips other than request_policy and response_policy, in Redis's order
    acl: tuple[str, ...]  # ACL categories in place of the group's; flags imply further ones
    group: str  # by default, the name of the Python module that has the handler
    handler: Callable[..., Any] | None
    route_at: int = 0  # index of a non-key argument to route by; 0: none
    # Whether the command can be propagated unchanged. If not, the handler must say what to
    # propagate after a write, because randomness, clock reads and blocking cannot be replayed.
    verbatim: bool = False
    cross: Strategy | None = None  # how it runs when its keys are on different shards
    # Whether it takes options beyond Redis's fixed arity, which COMMAND still reports.
    extended: bool = False
    script: ScriptBy | None = None  # None: it runs no script
    id: int = -1  # index in the table
    subcommands: tuple[Command, ...] = field(default=())

    @property
    def container(self) -> str | None:
        return self.name.partition("|")[0] if "|" in self.name else None

    @property
    def is_broadcast(self) -> bool:
        """Whether it is a write that every shard runs and logs, but replicas get only once."""
        return self.place is Place.FANOUT and F.WRITE in self.flags

    @property
    def publishes(self) -> bool:
        """Whether it sends a message to the channel that its first argument names."""
        return F.PUBSUB | F.MAY_REPLICATE in self.flags

    @property
    def is_debuggable(self) -> bool:
        """Whether SCRIPT DEBUG applies to it."""
        return self.script in (ScriptBy.TEXT, ScriptBy.DIGEST)

    @property
    def is_independent(self) -> bool:
        """Whether each shard can run its part of the command without the others' data."""
        return isinstance(self.cross, PerKey | FanOut)

    def is_replicated_whole(self, args: list[bytes]) -> bool:
        """Whether replicas get this cross-shard call itself, rather than its effects."""
        if isinstance(self.cross, Compute) and self.cross.may_tie and self.cross.may_tie(args):
            return False
        return self.verbatim and F.WRITE in self.flags


class DeclarationError(Exception):
    """A command declaration is invalid. This is a bug, detected at import time."""
