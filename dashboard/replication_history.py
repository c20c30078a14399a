"""Records data for the dashboard's replication lag chart: one line per primary or replica."""

from __future__ import annotations

from typing import Any, Final

from dashboard.shard_history import RANGES, Series, Timeline
from shardctl.common.escaping import printable
from shardctl.common.replication import Replication, address

SERIES: Final = (Series("lag", "Replication lag", "bytes", peak=True),)
LINES_MAX: Final = 16
"""The maximum number of chart lines.

At the limit, a new peer takes over the line of a disconnected one, or is not charted.
"""


class ReplicationHistory:
    """The lag history of each replication peer, that is, this server's primary and replicas.

    A peer keeps its chart line across reconnects.
    """

    def __init__(self) -> None:
        self.peers: list[str] = []  # addresses, indexed by chart line
        self.timelines = {span: Timeline(span, step, SERIES) for span, step in RANGES.items()}

    def add(self, at: float, replication: Replication) -> list[dict[str, Any]]:
        """Record each peer's lag at the Unix time `at`, and return the replication table's rows.

        A row's "line" is the index of the peer's chart line, or None if the peer is not charted.
        """
        rows = _rows(replication)
        lags = {row["address"]: row["lag"] for row in rows}
        for row in rows:
            row["line"] = self._line(row["address"], set(lags))
        if self.peers:
            for timeline in self.timelines.values():
                timeline.add(at, 0, [{"lag": lags.get(peer)} for peer in self.peers])
        return rows

    def _line(self, peer: str, connected: set[str]) -> int | None:
        if peer in self.peers:
            return self.peers.index(peer)
        if len(self.peers) < LINES_MAX:
            self.peers.append(peer)
            return len(self.peers) - 1
        line = next((at for at, old in enumerate(self.peers) if old not in connected), None)
        if line is not None:
            self.peers[line] = peer
            for timeline in self.timelines.values():
                timeline.erase(line)
        return line


def _rows(replication: Replication) -> list[dict[str, Any]]:
    rows: list[dict[str, Any]] = []
    if link := replication.link:
        rows.append(
            {
                "role": "Primary",
                "address": printable(address(link)),
                "state": link.state,
                "lag": link.lag_bytes,
                "silent": link.last_io_seconds if link.state == "up" else link.down_seconds,
                "received": link.sync_read_bytes,
                "total": link.sync_total_bytes,
            }
        )
    return rows + [
        {
            "role": "Replica",
            "address": printable(address(replica)),
            "state": "up" if replica.state == "online" else "syncing",
            "lag": replica.lag_bytes,
            "silent": replica.lag_seconds,
        }
        for replica in replication.replicas
    ]
