"""The record of a migration: its source, its phase and the settings that it has changed.

The target stores it outside its keyspace (SHARDIS MIGRATE-FROM RECORD), and drops it at a FLUSHALL.
Every run takes the record over, and stops as soon as another run has done the same.
"""

from __future__ import annotations

import json
import uuid
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from typing import Literal

from shardctl.common.client import Target
from shardctl.migrate import role
from shardctl.migrate.servers import MigrationError, Server


def node_name(address: Target) -> str:
    return address.node_id or str(address)


@dataclass(slots=True)
class Record:
    mode: str  # as in --mode
    nodes: dict[str, str]  # the run ID of each node of the source, by `node_name`; "" if unknown
    phase: Literal["copying", "cutover", "promoted", "done"] = "copying"
    # What the target replicates: the source or a relay, and the previous one during a change.
    links: list[str] = field(default_factory=list)
    unfenced: dict[str, dict[str, str]] = field(default_factory=dict)  # settings, by node
    # SCAN cursors by "node/database"; "0" is finished. The final comparison does not rely on them.
    cursors: dict[str, str] = field(default_factory=dict)
    copied: int = 0
    calls: dict[str, dict[str, int]] = field(default_factory=dict)  # see inexact_writes.Calls
    owner: str = field(default_factory=lambda: uuid.uuid4().hex)

    @classmethod
    def load(cls, target: Server) -> Record | None:
        try:
            return cls(**json.loads(role.stored_record(target) or ""))
        except TypeError, ValueError:
            return None

    def claim(self, target: Server) -> None:
        """Make this the target's record, whichever run has stored one."""
        role.stored_record(target, json.dumps(asdict(self)))

    def save(self, target: Server) -> None:
        self.require(target)
        self.claim(target)

    def require(self, target: Server) -> None:
        """Raise MigrationError unless this is still the target's record: it may be in use."""
        if (stored := role.stored_record(target)) is not None and self.owner not in stored:
            raise MigrationError(
                "The target's record of this migration is gone: another run has taken over, or the "
                "target was flushed, reset or replaced. To replace its data, migrate with --force."
            )

    def has_copy_on(self, target: Server) -> bool:
        """Return whether the target's data is this migration's unfinished copy."""
        link = target.replication().link
        if self.mode == "scan":
            return self.phase == "copying" and link is None and bool(target.key_counts())
        return (
            self.phase in ("copying", "cutover")
            and link is not None
            and (f"{link.host}:{link.port}" in self.links)
        )

    def is_from(self, nodes: dict[str, str]) -> bool:
        """Return whether `nodes` belong to this migration's source, even under other addresses."""
        run_ids = {*filter(None, self.nodes.values())}
        return any(name in self.nodes or run_id in run_ids for name, run_id in nodes.items())

    def change_in(self, sources: Sequence[Server], target: Server) -> str:
        """Return why the source's primaries may have lost data that the target has, or ""."""
        ours = sum(target.key_counts().values())
        theirs = sum(sum(one.key_counts().values()) for one in sources)
        counts = f"The source has {theirs:,} keys, and the target's copy has {ours:,}."
        for source in sources if ours else ():
            if self.nodes.get(node_name(source.address), "") not in ("", source.identify()):
                return f"Source {source.address} has restarted or failed over. {counts}"
        # Without run IDs, only the size can show a loss.
        is_identified = all(self.nodes.values())
        return counts if (ours and not theirs) or (ours > 2 * theirs and not is_identified) else ""


def has_own_data(target: Server, record: Record | None) -> bool:
    """Return whether the target is a primary with keys, other than the copy of `record`."""
    is_copy = target.replication().link is not None or (record and record.has_copy_on(target))
    return not is_copy and bool(target.key_counts())
