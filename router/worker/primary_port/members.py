"""Detects the loss of a replica that relays clients to this server through `primary-port`.

If that replica's machine fails, its clients' connections still look open here. A BLPOP on one of
them would pop an element that no one receives, so they must be closed quickly. The loss of the
replica's replication link is noticed within seconds, so that is used as the signal.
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
        """Start tracking a replica that has relayed a client here, so `take_lost` reports its loss.

        Return False if it cannot be tracked, because `relay_id` is empty or MEMBERS_MAX is reached.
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
