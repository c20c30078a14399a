"""Detects that a shard's AOF lacks acknowledged writes, before its successor loads it."""

from __future__ import annotations

from collections.abc import Callable

from actors.ipc.aof_records import LOG_LOST, AofRecord
from actors.ipc.page import ROOM_FOR_WORKERS
from persistence.aof import log_layout, manifest
from router.config import Config
from router.control.durability.rewriting import Rewriter
from router.control.supervisor.child import Child, Role
from router.control.supervisor.plan import Plan


class AofAudit:
    """`on_loss` is called with the reason."""

    def __init__(
        self, config: Config, plan: Plan, rewriter: Rewriter, on_loss: Callable[[str], None]
    ) -> None:
        self._config = config
        self._plan = plan
        self._rewriter = rewriter
        self._on_loss = on_loss

    def process_exited(self, child: Child) -> None:
        if child.role is not Role.SHARD:
            return
        record = self._plan.aof_records[child.index]
        if child.joined and self._config["appendonly"]:
            if record.has_gap:
                self._on_loss(f"{child.name} exited with writes missing from its AOF")
            elif self._plan.notes.read(ROOM_FOR_WORKERS + child.index) == LOG_LOST:
                self._on_loss(f"{child.name} exited after a failed fsync of its AOF")
            elif (
                record.sequence
                and self._rewriter.has_base
                and self._has_shrunk(child.index, record)
            ):
                self._on_loss(f"the AOF of {child.name} was truncated or deleted")
        record.has_gap = False
        record.begin_file(0)

    def _has_shrunk(self, shard: int, record: AofRecord) -> bool:
        folder, name = self._config["appenddirname"], self._config["appendfilename"]
        root = self._rewriter.place.path
        directory = log_layout.log_directory(root, folder, shard, self._plan.shards)
        try:
            sizes = {
                part.sequence: (directory / part.name).stat().st_size
                for part in manifest.read(directory, name).increments
            }
        except FileNotFoundError:
            return True
        except (OSError, manifest.ManifestError):
            return False  # the successor stays down until it can read the files
        return sizes.get(record.sequence, -1) < record.size[0]
