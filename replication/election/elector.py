"""Tracks one server's state in the elections that choose a primary under min-sync-replicas.

Elections are numbered by epoch, and the servers that take part are called members. Each member
tracks two epochs:

- The latest election that it has promised to take part in. It refuses all earlier ones.
- The election won by the primary that its data came from.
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
    """Describes a primary that a replica is about to start replicating from.

    It has the primary's epoch (the number of its election), and its replication ID and offset.
    """

    epoch: int
    since: int  # the offset at which the epoch began
    end: Point  # read after the replica connected, so it covers all that the replica ever had


class Elector:
    """Decides how one server takes part in the elections that choose a primary.

    Each election has a number, its epoch. This class tracks the latest epoch that the server has
    joined, and the epoch of the primary that its data came from.

    It does no I/O and saves nothing. The caller must act on each result before the next call. For
    example, if `promise` returns True, the server has joined an election and must stop accepting
    writes.
    """

    def __init__(self) -> None:
        self.promised = 0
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

        A server does the same when it promises to take part in an election. Such promises are not
        saved to disk. So after a restart, the server must assume that it has made a promise for the
        latest election that it knows of.
        """
        if epoch > self.promised and Rule.REMEMBER not in SKIPPED:
            self.promised, self._leader = epoch, ""

    def promise(self, epoch: int, leader: str) -> bool:
        """Record this server's promise to join election `epoch`, and to reject all earlier ones.

        `leader` is the sentinel that runs the election. Return False if the election is outdated,
        finished, or promised to another leader. Otherwise return True. The caller must then stop
        accepting and acknowledging writes, and call `report` with the server's replication
        position.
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
        """Become the primary after winning election `epoch`. Return False if not allowed.

        The server must have reported its replication position for that election (`report`). Since
        then, it must not have lost data, followed a primary, or agreed to take part in a later
        election.
        """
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

        `at` is this server's replication position, and `is_full` says whether it starts with a full
        sync. Call this before applying or acknowledging any of that primary's data.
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
        """Record that this server may have lost data.

        The server's replication offset then no longer proves that it has every write that it
        acknowledged. If the server has already reported its position for an election, it can no
        longer win that election.
        """
        if self._report is not None:
            self._closed = max(self._closed, self._report[0])
        self._report = self._offer = None
        self._replids, self._is_own, self.since = set(), False, NONE

    def is_current(self, at: Point) -> bool:
        """Whether this server still has every write that it has acknowledged.

        `at` is the server's current replication ID and offset.

        As a side effect, a replica may update `self.epoch`, the number of its latest election. It
        takes its primary's epoch once `at` reaches the offset at which that primary was elected.
        """
        offer = self._offer
        if offer is not None and at.replid == offer.end.replid and at.offset >= offer.since:
            self.epoch = offer.epoch
            if at.offset >= offer.end.offset:
                self._replids = {at.replid}
        return self._is_own or at.replid in self._replids

    def ballot(self, stored: Ballot, at: Point) -> Ballot:
        """Return this server's ballot: its replication state, as reported in an election.

        `at` is the current replication ID and offset. The result normally has that offset and the
        current epoch (election number). But if the server may have lost writes that it
        acknowledged, the result keeps the offset and epoch of `stored`, which was built from the
        state on disk.
        """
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
