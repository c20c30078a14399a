"""Picks a new primary that has every confirmed write, in a min-sync-replicas failover.

The old primary and its replicas are the members of a group. In a failover, each member sends a
ballot, which says how recent its data is.

A client gets its reply only once the write is on two members. So if all members but one send a
ballot, and none of those has lost data, at least one of them has the write. The one with the newest
data therefore has all confirmed writes, and wins.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, fields, replace
from enum import IntEnum
from typing import Any, Final

from replication.election.rules import SKIPPED, Rule

FIELD: Final = "sync_member"
"""The INFO field that shows a member's ballot."""
NONE: Final = -1
MEMBERS_MIN: Final = 3
PAIR: Final = re.compile(r"(\w+)=(-1|\d{1,18})")


class Mode(IntEnum):
    DECIDING = 0  # the server has just started, and has not heard from the sentinels yet
    WAITING = 1  # ordinary failovers apply, until the whole group can enforce min-sync-replicas
    ENFORCING = 2  # only an election can promote the server


@dataclass(frozen=True, slots=True)
class Ballot:
    """One server's report of how recent its data is, used to elect a new primary."""

    members: int
    mode: int = Mode.ENFORCING
    promised: int = 0
    is_current: bool = False  # it has every write that it has ever acknowledged
    # Unless `is_current`, these two were read from disk, and `offset` is only a lower bound.
    epoch: int = NONE  # the number of the election won by the primary that its data came from
    offset: int = 0
    since: int = NONE  # while it is the primary of `epoch`: the offset at which that epoch began
    priority: int = 100
    confirmed: int = 0  # the offset up to which its primary had saved its own position too
    has_led: bool = False  # it was the primary of `epoch`
    is_durable: bool = False  # its AOF has every write that it acknowledged as the primary
    has_keys: bool = False
    is_damaged: bool = False
    is_chosen: bool = False  # the operator has allowed it to win, at the risk of losing writes
    lease_ms: int = 0  # how long a primary may serve reads after this member last heard from it
    silent_ms: int = 0  # time since it last heard from its primary; 0 in INFO
    group: int = 0  # a digest of its group ID; 0 if it has none

    def __str__(self) -> str:
        return ",".join(f"{name}={int(getattr(self, name))}" for name in NAMES)

    @classmethod
    def parse(cls, text: str) -> Ballot | None:
        """Parse a server's report of its state for an election. Return None if a field is missing.

        Unknown fields are ignored, so that later versions can add some.
        """
        pairs = filter(None, map(PAIR.fullmatch, text.split(",")))
        found: dict[str, Any] = {pair[1]: int(pair[2]) for pair in pairs if pair[1] in NAMES}
        return cls(**found) if len(found) == len(NAMES) else None

    @property
    def is_serving(self) -> bool:
        return self.since != NONE

    @property
    def rank(self) -> tuple[int, int]:
        return 0 if Rule.EPOCH_ORDER in SKIPPED else self.epoch, self.offset

    @property
    def preference(self) -> tuple[bool, int]:
        """A sort key for replica-priority, under which the preferred server is the maximum.

        As in Sentinel, priority 1 beats 2, and so on, but 0 loses to all others.
        """
        return self.priority != 0, -self.priority


NAMES: Final = tuple(field.name for field in fields(Ballot))


def choose[K](ballots: Mapping[K, Ballot], named: K, *, planned: bool = False) -> K | None:
    """Return the server that should become the primary, or None if that cannot be decided yet.

    `ballots` maps each server to its report, and the server with the newest data wins. `named` is
    the primary according to the sentinels. It wins a tie in an unplanned failover, and loses a tie
    in a `planned` one.
    """
    ballots = {key: one for key, one in ballots.items() if one.mode != Mode.DECIDING}
    members = max((MEMBERS_MIN, *(one.members for one in ballots.values())))
    needed = 1 if Rule.QUORUM in SKIPPED else members - 1

    def order(key: K) -> tuple[object, ...]:
        one = ballots[key]
        return one.rank, one.priority != 0, (key == named) != planned, one.preference

    current = [key for key, one in ballots.items() if one.is_current]
    # Any quorum will do, so first try one without the members that report priority 0, such as
    # those that are failing.
    for quorum in ([key for key in current if ballots[key].priority], current):
        if len(quorum) >= needed:
            return max(quorum, key=order)
    if chosen := [key for key, one in ballots.items() if one.is_chosen]:
        return max(chosen, key=order)
    return _recover(ballots, named) if len(ballots) >= members else None


def may_still_serve(ballots: Collection[Ballot]) -> bool:
    """Return whether the old primary may still be serving reads, given the ballots so far.

    A server stops serving before it sends its ballot. So the result is False once the old primary
    has sent one, or once all servers have.
    """
    epoch = max(one.epoch for one in ballots)
    # A claim that was only read from disk may come from a copy of the primary's volume.
    has_stopped = any(one.has_led and one.is_current and one.epoch == epoch for one in ballots)
    return not has_stopped and len(ballots) < max(one.members for one in ballots)


def _recover[K](ballots: Mapping[K, Ballot], named: K) -> K | None:
    """Pick the new primary when every server has reported, but several may have lost data.

    Return the server with the newest undamaged data. If it is unclear which one that is, return
    either `named` (the primary according to the sentinels) or None, which leaves it to the
    operator.
    """
    # The epochs on a volume from another group say nothing about this one.
    groups = Counter(one.group for one in ballots.values() if one.group)
    strange = {group for group, count in groups.items() if 2 * count <= groups.total()}
    intact = {
        key: replace(one, epoch=NONE) if one.group in strange else one
        for key, one in ballots.items()
        if not one.is_damaged
    }
    unplaced = [key for key, one in intact.items() if one.epoch == NONE and one.has_keys]
    placed = {key: one for key, one in intact.items() if one.epoch != NONE}
    if placed:
        best = _most_recent(placed, named)
        return best if best == named or not unplaced else None  # keys of unknown age may be newer
    if len(unplaced) == 1:
        return unplaced[0]
    is_new_group = not unplaced and len(intact) == len(ballots)
    return named if named in unplaced or (is_new_group and named in intact) else None


def _most_recent[K](ballots: Mapping[K, Ballot], named: K) -> K | None:
    """Return the server in `ballots` that has the newest data.

    That is the last primary, unless it is absent or has provably lost writes. Otherwise, it is the
    server with the highest (epoch, offset). Return None if the last primary cannot be told from a
    copy of its volume.
    """
    highest = max(ballots, key=lambda key: ballots[key].rank)
    rivals = [one for one in ballots.values() if one.epoch == ballots[highest].epoch]
    # A server that has started from a copy of the primary's volume also claims to have led.
    leaders = [key for key, one in ballots.items() if one.has_led and one in rivals]
    if len(leaders) > 1 and named not in leaders:
        return None
    if not leaders:
        return highest
    leader = named if named in leaders else leaders[0]
    last = ballots[leader]
    # The primary has lost writes if it is now below an offset that it is known to have saved
    # (`confirmed`). A replica's own offset is weaker proof, because an offset read from disk is
    # only a lower bound. It counts only if that replica has lost nothing and the primary's AOF is
    # not durable.
    proven = max(
        one.offset if one.is_current and not last.is_durable else one.confirmed for one in rivals
    )
    return leader if proven <= last.offset else highest
