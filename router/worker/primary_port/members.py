"""Detects the loss of a replica that proxies client connections to this server (`primary-port`).

If the replica's machine fails, the proxied connections stay open here. A BLPOP on one of them would
then pop an element that no one receives. So this module watches the replica's replication link
instead, whose loss is noticed within seconds.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

ABSENT_SECONDS: Final = 2.0
"""A replica that is absent this long counts as lost. Reconnecting takes less time."""
MEMBERS_MAX: Final = 1024
"""The limit on tracked replicas, needed because relay IDs are not authenticated."""


class RelayingMembers:
    def __init__(self) -> None:
        self._seen_at: dict[str, float] = {}  # by relay ID

    def add(self, relay_id: str, now: float) -> bool:
        """Record that the replica `relay_id` has forwarded a client's connection to this server.

        Return True if the replica is now tracked, so that `take_lost` will report its loss. Return
        False if the ID is empty, or MEMBERS_MAX other replicas are already tracked.
        """
        has_room = relay_id in self._seen_at or len(self._seen_at) < MEMBERS_MAX
        if relay_id and has_room:
            self._seen_at[relay_id] = now
        return relay_id in self._seen_at

    def take_lost(self, present: Collection[str], now: float) -> set[str]:
        """Forget the replicas that have been disconnected for ABSENT_SECONDS; return their IDs.

        Only replicas that have proxied a client's connection to this server are tracked. `present`
        holds the IDs of the replicas that are connected now. O(replicas)
        """
        self._seen_at.update((one, now) for one in present if one in self._seen_at)
        lost = {one for one, seen_at in self._seen_at.items() if now - seen_at > ABSENT_SECONDS}
        for one in lost:
            del self._seen_at[one]
        return lost
