"""Tracks the replicas that disconnected and have not come back, for `lost_replicas` in INFO.

A replica that connects from a new address counts as the replacement of a lost one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from replication.status import ReplicaStatus

LOST_MAX: Final = 16


class LostReplicas:
    def __init__(self) -> None:
        self.addresses: list[str] = []  # oldest first
        self._online: set[str] = set()

    def observe(self, replicas: Sequence[ReplicaStatus]) -> None:
        """Update the list of replicas that went offline, given the `replicas` connected now."""
        online = {
            f"{one.ip}:{one.port}"
            for one in replicas
            if one.state == "online" and one.port  # skip tools, which announce no port
        }
        # A restarted container gets a new address. So each address not seen before replaces the
        # replica that has been offline longest.
        replacements = len(online - self._online - set(self.addresses))
        lost = [address for address in self.addresses if address not in online]
        self.addresses = [*lost, *sorted(self._online - online)][replacements:][-LOST_MAX:]
        self._online = online

    def clear(self) -> None:
        self.addresses, self._online = [], set()
