"""Saves the progress of `shardctl migrate --mode scan` in a key on the target server.

If the target loses the copied data, it therefore loses the recorded progress too.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import Final

from shardctl.migrate.servers import MigrationError, Server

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

    @classmethod
    def require(cls, target: Server, source: str) -> Checkpoint:
        """Like `load`, but raise MigrationError if there is none: the target may be in use."""
        if (found := cls.load(target, source)) is None:
            raise MigrationError(
                "The target's checkpoint is gone: another run has taken over, or the target has "
                "lost keys (check its maxmemory). To replace its data, migrate again with --force."
            )
        return found

    def save(self, target: Server, *options: str) -> None:
        target.select(0)
        target.call("SET", KEY, json.dumps(asdict(self)), *options)

    @staticmethod
    def remove(target: Server) -> None:
        target.select(0)
        target.call("DEL", KEY)
