"""Saves the progress of `shardctl migrate --mode scan` in a key on the target server.

If the target loses the copied data, it therefore loses the recorded progress too.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import Final

from shardctl.migrate.servers import Server

KEY: Final = "shardctl:migrate:checkpoint"
"""The key in the target's database 0 that holds the checkpoint until the migration succeeds."""


@dataclass(slots=True)
class Checkpoint:
    """The SCAN cursors from which an interrupted migration resumes.

    If a failover invalidates a cursor, no harm is done: the final comparison scans all keys again.
    """

    source: str
    cursors: dict[str, str] = field(default_factory=dict)  # by "node/database"; "0": finished
    copied: int = 0

    @classmethod
    def load(cls, target: Server, source: str) -> Checkpoint | None:
        """Read the checkpoint from the target. Return None unless it has one for this `source`."""
        target.select(0)
        try:
            found = cls(**json.loads(target.optional("GET", KEY)))
        except (TypeError, ValueError):
            return None
        return found if found.source == source else None

    def save(self, target: Server) -> None:
        target.select(0)
        target.call("SET", KEY, json.dumps(asdict(self)))

    @staticmethod
    def remove(target: Server) -> None:
        target.select(0)
        target.call("DEL", KEY)
