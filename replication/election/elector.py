"""Tracks one server's part in the elections that choose a primary under min-sync-replicas.

Each election has a number, its epoch, and is run by one sentinel. For each server, it goes like
this:

1. `promise`: the server joins the election, and refuses all earlier ones from then on.
2. `report`: having stopped writing and replicating, it tells the sentinel its offset.
3. `lead` or `follow`: it becomes the primary if it has won, and otherwise replicates the winner.

Nothing here does I/O. The caller must store `promised` on disk before a ballot leaves the server.
"""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from replication.election.ballot import NONE, Ballot
from replication.election.rules import SKIPPED, Rule


class Point(NamedTuple):
    """A server's position in the replication stream: its replication ID and offset.

    Whenever the server may have lost data, its ID changes.
    """

    replid: str
    offset: int


class Offer(NamedTuple):
    """The election number, replication ID and offset of a primary that a replica will follow."""

    epoch: int
    since: int  # the offset at which the epoch began
    end: Point  # read after the replica connected, so it covers all that the replica ever had


def promise_at_start(stored: int, elected: int, voted: int) -> int:
    """Return the epoch of the latest election that a restarted server must assume it has joined.

    `stored` is the promise on its disk, or NONE. `elected` is the latest epoch that is known to
    have had a primary, and `voted` the latest in which a sentinel has voted.
    """
    # A vote may have elected nobody. A server that takes it for its own promise refuses the healthy
    # primary until the next election, so only one that has lost its promise does that.
    return max(elected, voted if stored == NONE else stored)


class Elector:
    """One server's state machine for the elections that choose a primary.

    It only makes decisions, and the caller must carry out each one before the next call. For
    example, after `promise` returns True, the caller must stop accepting writes.
    """

    def __init__(self) -> None:
        self.promised = 0  # the latest election that it has joined; it refuses earlier ones
        self.epoch = NONE  # the epoch of the primary that the data came from
        self.since = NONE  # while it is the primary: the offset at which its epoch began
        self._leader = ""  # the sentinel that leads election `promised`; "" if unknown
        self._closed = 0  # elections up to this epoch are over for this server
        self._report: tuple[int, int] | None = None  # (epoch, offset) of its ballot, while valid
        self._offer: Offer | None = None
        self._replids: set[str] = set()  # replication IDs under which `is_current` holds
        self._is_own = False  # it was the primary, and has not followed another since

    def learn(self, epoch: int) -> None:
        """Record that election number `epoch` exists, and refuse all earlier ones from now on.

        A restarted server passes the result of `promise_at_start`.
        """
        if epoch > self.promised and Rule.REMEMBER not in SKIPPED:
            self.promised, self._leader = epoch, ""

    def promise(self, epoch: int, leader: str) -> bool:
        """Join election number `epoch`, run by the sentinel `leader`, and refuse earlier ones.

        Return False if the election is outdated or over, or if another sentinel runs it. After
        True, the caller must stop accepting and acknowledging writes, and then call `report`.
        """
        is_taken = epoch == self.promised and self._leader not in ("", leader)
        if epoch < self.promised or epoch <= self._closed or is_taken:
            return False
        if Rule.FENCE not in SKIPPED:
            self.promised, self._leader, self.since = epoch, leader, NONE
        return True

    def report(self, epoch: int, at: Point) -> None:
        """Record the replication offset (`at`) that this server reported in election `epoch`."""
        self._report = epoch, at.offset

    def lead(self, epoch: int) -> bool:
        """Record that this server has won election number `epoch`, and is now the primary.

        Return False, and change nothing, unless `report` was called for that election and its
        offset is still valid.
        """
        # Losing data or following a primary clears the report, and a later promise outdates it.
        if self._report is None or self._report[0] != epoch or epoch < self.promised:
            return False
        self.adopt(epoch, self._report[1])
        return True

    def adopt(self, epoch: int, since: int) -> None:
        """Record that this member is the primary of `epoch`, which began at offset `since`."""
        self.promised = self.epoch = self._closed = epoch
        self.since, self._is_own = since, True
        self._report = self._offer = None

    def resign(self) -> None:
        self.since = NONE

    def accepts(self, epoch: int) -> bool:
        """Return whether this server may replicate from the winner of election `epoch`.

        It may not if it has promised to take part in a later election.
        """
        return epoch >= self.promised

    def follow(self, offer: Offer, at: Point, *, is_full: bool) -> None:
        """Record that this server starts replicating from the primary that `offer` describes.

        Call this before applying or acknowledging any of that primary's data. `at` is this server's
        own replication ID and offset, and `is_full` is true for a full sync.
        """
        self._replids = {at.replid} if self.is_current(at) else set()
        if self._replids and not is_full:
            self._replids.add(offer.end.replid)
        self.promised = self._closed = offer.epoch
        self._offer, self._report, self._is_own, self.since = offer, None, False, NONE
        if Rule.FIRST_BYTE in SKIPPED:
            self.epoch = offer.epoch

    def is_following(self, at: Point) -> bool:
        return self._offer is not None and self._offer.end.replid == at.replid

    def lose(self) -> None:
        """Record that this server may have lost writes that it had acknowledged.

        If it has already reported its offset in an election, it can no longer win that election.
        """
        if self._report is not None:
            self._closed = max(self._closed, self._report[0])
        self._report = self._offer = None
        self._replids, self._is_own, self.since = set(), False, NONE

    def is_current(self, at: Point) -> bool:
        """Return whether this server still has every write that it has acknowledged.

        `at` is its current replication ID and offset. On a replica, this also updates `self.epoch`.
        """
        offer = self._offer
        # A replica takes on its primary's epoch only at the offset where that epoch began.
        if offer is not None and at.replid == offer.end.replid and at.offset >= offer.since:
            self.epoch = offer.epoch
            if at.offset >= offer.end.offset:
                self._replids = {at.replid}
        return self._is_own or at.replid in self._replids

    def ballot(self, stored: Ballot, at: Point) -> Ballot:
        """Return this server's report for an election, which says how recent its data is.

        The result is a copy of `stored`, the state read from disk, updated to the current position
        `at`. If the server may have lost writes, the position from disk is kept instead.
        """
        if self._offer is not None and self._offer.epoch == stored.epoch:
            stored = replace(stored, has_led=False)  # it has a copy of its primary's volume
        if not self.is_current(at):
            return replace(stored, promised=self.promised, is_current=Rule.ABSTAIN in SKIPPED)
        is_stored = stored.epoch == self.epoch
        return replace(
            stored,
            promised=self.promised,
            is_current=True,
            epoch=self.epoch,
            offset=at.offset,
            since=self.since,
            confirmed=stored.confirmed if is_stored else 0,
            has_led=self._is_own or (is_stored and stored.has_led),
        )
