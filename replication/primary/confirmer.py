"""The replicator's part in min-sync-replicas; see actors/ipc/confirmations.

One confirmation is in flight at a time, and covers all writes that were made before it began. Every
piece of the stream ends with GETACK, so a replica acknowledges as soon as it has applied it.

A confirmation also renews the *lease*, without which no data is served. It counts from when the
acknowledged GETACK was sent, because an acknowledgement can be delayed for any time.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    from actors.ipc.confirmations import Confirmations
    from replication.primary.connection import Replica
    from replication.primary.replicas import Replicas
    from replication.primary.waits import Waits
    from replication.stream.source import Stream

RENEWALS: Final = 4
"""Without writes, the lease is renewed so many times per sync-replicas-timeout."""


class Mark(NamedTuple):
    """A replica that acknowledges `offset` has the first `written` writes."""

    written: int
    offset: int
    time_us: int  # that replica was still following after this time


class Confirmer:
    """Turns acknowledgements into confirmations.

    `is_source` says whether this is a primary whose history covers its dataset, and `is_frozen`
    whether only writes may move the offset.
    """

    def __init__(
        self,
        board: Confirmations,
        settings: Mapping[str, Any],
        replicas: Replicas,
        stream: Stream,
        waits: Waits,
        *,
        is_source: Callable[[], bool],
        is_frozen: Callable[[], bool],
    ) -> None:
        self._board = board
        self._settings = settings
        self._replicas = replicas
        self._stream = stream
        self._waits = waits
        self._is_source = is_source
        self._is_frozen = is_frozen
        self.is_on = False
        self.counts_all: Callable[[], bool] = bool  # even replicas that cannot promise
        self._on_until_us = self._timeout_us = self._leased_us = 0
        self._marked_us = -1  # `asked_us` at the last mark
        self._voters: list[Replica] = []
        self._mark: Mark | None = None
        self._draining: tuple[int, int] | None = None  # `written` and the time at its start
        self._has_asked = False  # in this history, and since it was turned on
        self._is_advancing = False
        board.replicas = 0
        waits.clock, waits.on_nudge = board.now_us, self._nudged

    def refresh(self) -> None:
        """Follow the settings and the replicas. Due several times a second."""
        board, is_wanted = self._board, bool(self._settings["min-sync-replicas"])
        timeout_us = self._settings["sync-replicas-timeout"] * 1000
        if timeout_us != self._timeout_us and board.has_lease:
            board.confirm(board.confirmed, self._leased_us + timeout_us)
        self._timeout_us = timeout_us
        if is_wanted:  # replies that are held when it is turned off still need confirming
            self._on_until_us = board.now_us() + 2 * self._timeout_us
        is_on = board.now_us() < self._on_until_us
        if is_on != self.is_on:
            self.is_on = self._waits.always_asks = is_on
            self._stream.set_on_poll(self.advance if is_on else None)
            self.restart()
        replicas = (one for one in self._replicas.online if one.acknowledges)
        self._voters = [one for one in replicas if _can_promise(one) or self.counts_all()]
        count = sum(one.acked_offset >= 0 for one in self._voters) if self._is_whole else 0
        if not (is_on and count and self._replicas.fastest in self._voters):
            self._replicas.fastest = None
        if count != board.replicas:
            board.replicas = count
            self._waits.wake_holders(None)
        self.advance()

    def restart(self) -> None:
        """Serve no data until a replica has all of the stream so far, and a GETACK after it."""
        self._mark, self._marked_us, self._has_asked = None, -1, False
        self._board.revoke_lease()
        self._waits.wake_holders(None)

    def history_changed(self) -> None:
        if not self._replicas.history.resumable:  # perhaps because a shard has lost writes
            self._board.end_generation()
        self.restart()

    def acknowledged(self) -> None:
        if len(self._voters) != self._board.replicas:  # perhaps a replica's first
            self.refresh()
        if self._mark is not None:
            self.advance()
        elif self._is_frozen() and self._voter_with(self._waits.asked_offset):
            self._waits.asked_us = self._board.now_us()  # no GETACK can be sent
            self.advance()

    @property
    def _is_whole(self) -> bool:
        return self._is_source() and self._stream.running and not self._stream.has_gap

    def _voter_with(self, offset: int) -> Replica | None:
        for one in self._voters:
            if one.acked_offset >= offset and (_can_promise(one) or self.counts_all()):
                return one
        return None

    def advance(self) -> None:
        """Finish the confirmation in flight if possible, and begin the next if one is needed."""
        if self._is_advancing or not self.is_on:
            return
        self._is_advancing = True
        try:
            while self._draining is None and self._finish() and self._begin():
                pass
        finally:
            self._is_advancing = False

    def _finish(self) -> bool:
        """Return whether no confirmation is in flight any more."""
        mark, board = self._mark, self._board
        if mark is None:
            return True
        if (voter := self._voter_with(mark.offset)) is None or not self._is_whole:
            return False
        self._replicas.fastest = voter
        self._mark, self._leased_us, had_lease = None, mark.time_us, board.has_lease
        board.confirm(mark.written, mark.time_us + self._timeout_us)
        self._waits.wake_holders(board.take_waiting if had_lease else None)
        return True

    def _begin(self) -> bool:
        board, waits, stream = self._board, self._waits, self._stream
        # Without cursors, a transaction has been deferred, and a drain would not cover it.
        if not self._voters or not self._is_whole or stream.cursors is None:
            return False
        now_us = board.now_us()
        is_due = not self._has_asked or now_us - waits.asked_us > self._timeout_us // RENEWALS
        if is_due and not self._is_frozen():
            self._has_asked = True
            waits.ask()
        if not self._has_asked:
            return False
        if waits.asked_us == self._marked_us and board.written == board.confirmed:
            stream.expect_write()
            if board.written == board.confirmed:  # else that write may have missed the request
                return False
        self._draining = board.written, now_us
        stream.after_drain(self._drained)
        if self._draining is not None:
            self._nudged()
        return True

    def _nudged(self) -> None:
        if self._draining is None:
            self.advance()
        else:
            self._board.request_nudge(True)
            self._stream.poll()

    def _drained(self) -> None:
        draining, self._draining, waits = self._draining, None, self._waits
        self._board.request_nudge(False)
        if draining and self._has_asked and self._is_whole and self._stream.cursors is not None:
            written, began_us = draining
            offset = max(waits.asked_offset, waits.write_offset)
            self._marked_us = waits.asked_us
            self._mark = Mark(written, offset, min(waits.asked_us, began_us))


def _can_promise(replica: Replica) -> bool:
    """Whether a replica takes part in elections, so that what it has outlives this primary."""
    return replica.request.handshake.sync
