"""Defines the samples of requests and keys from which `shards auto` picks a shard count."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple


class Kind(Enum):
    """Classifies a request by the coordination it needs when its keys are on several shards.

    See docs/internals/transactions.md.
    """

    SPLIT = auto()
    """Each shard runs its part independently, as for MGET. Includes all single-key commands."""
    EXEC = auto()
    """A MULTI/EXEC block of SPLIT commands, which usually commits in one round trip too."""
    DEPENDENT = auto()
    """One shard's work depends on another's data, as for LMOVE or a script."""


class Request(NamedTuple):
    """One sampled client request: a single command, a whole transaction, or a whole script run."""

    kind: Kind
    keys: tuple[bytes, ...]
    commands: int = 1
    microseconds: float = 1.0
    """The time that the request takes on a single shard."""
    weight: int = 1
    """The number of actual requests that this sampled request represents."""
    everywhere: bool = False
    """Whether the request may need any shard, as DBSIZE does."""
    is_unroutable: bool = False
    """Whether it is a script without KEYS, whose keys no worker can predict from its arguments."""
    is_watched: bool = False
    """Whether it is a block after WATCH, which waits for every shard's verdict on the keys."""

    @property
    def is_interdependent(self) -> bool:
        """Whether its shards would have to wait for each other, if it had several."""
        return self.kind is Kind.DEPENDENT or self.is_watched

    @property
    def needs_one_shard(self) -> bool:
        """Whether it has several keys, and is much cheaper if they are on the same shard."""
        return self.is_interdependent and len(self.keys) > 1


@dataclass(frozen=True, slots=True)
class Sample:
    """A sample of requests and stored keys, from which `shards auto` picks a shard count."""

    requests: Sequence[Request] = ()
    stored: Sequence[tuple[bytes, int]] = ()
    """The names and sizes of random keys."""
    data_bytes: int = 0
    """The size of the whole dataset."""
    weighed: Sequence[tuple[bytes, int]] = ()
    """Keys that were drawn in proportion to their size, and the bytes that each stands for."""
