"""Defines the parts of a command's declaration: its flags, its key specs and where it runs.

Other packages import them from protocol.commands.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import Enum, IntFlag, auto
from typing import Any

from protocol.strategies import Request, Response, Strategy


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
    # compaction destinations of a time series. See protocol/links.pxd.
    LINKED = auto()
    LINKED_IF_LATEST = auto()  # limits LINKED to calls with the LATEST option


class Place(Enum):
    """Where a command runs."""

    SESSION = 0  # in the process that has the client's connection; needs no key and no shard
    SHARD = 1  # in the shard of its keys (any shard when it has none)
    ADMIN = 2  # in the router process: configuration, INFO, topology
    FANOUT = 3  # on every shard; the replies are merged as its FanOut strategy says
    HOST = 4  # in the process that has the client's connection, which queries the shards involved


@dataclass(frozen=True, slots=True)
class Keys:
    """One key specification: where a command's keys are, and how they are accessed.

    There are three forms:

    - A range from index `first` to `last` in steps of `step`. A negative `last` counts from the
      end, as in COMMAND INFO.
    - With `count_at`, the argument at that index is the number of keys, as in EVAL. The keys start
      at index `first`.
    - With `keyword`, the keys follow that word. The search for the word starts at index `first`,
      and goes backwards if `first` is negative. `last` is then relative to the first key.

    A `first` of 0 means that the positions are unknown. A `limit` of N means that only the first
    1/N of the remaining arguments are keys, as in XREAD. `flags` are Redis's key-spec flags,
    separated by spaces.
    """

    first: int
    last: int | None = None  # None: the same as first
    step: int = 1
    flags: str = ""
    count_at: int = 0
    keyword: str = ""
    limit: int = 0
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
    group: str
    handler: Callable[..., Any] | None
    route_at: int = 0  # index of a non-key argument to route by; 0: none
    # Whether the command can be propagated unchanged. If not, the handler must say what to
    # propagate after a write, because randomness, clock reads and blocking cannot be replayed.
    verbatim: bool = False
    cross: Strategy | None = None  # how it runs when its keys are on different shards
    id: int = -1  # index in the table
    subcommands: tuple[Command, ...] = field(default=())

    @property
    def container(self) -> str | None:
        return self.name.partition("|")[0] if "|" in self.name else None


class DeclarationError(Exception):
    """A command declaration is invalid. This is a bug, detected at import time."""
