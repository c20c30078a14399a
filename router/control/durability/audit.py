"""Detects that a shard's AOF lacks acknowledged writes, before its successor serves."""

from __future__ import annotations

from collections.abc import Callable

from actors.ipc.aof_records import LOG_LOST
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
        # The last incr file of each shard that is down: its sequence number and size.
        self._written: dict[int, tuple[int, int]] = {}

    def process_exited(self, child: Child) -> None:
        if child.role is not Role.SHARD:
            return
        record = self._plan.aof_records[child.index]
        if child.joined and self._config["appendonly"]:
            if record.has_gap:
                self._on_loss(f"{child.name} exited with writes missing from its AOF")
            elif self._plan.notes.read(ROOM_FOR_WORKERS + child.index) == LOG_LOST:
                self._on_loss(f"{child.name} exited after a failed fsync of its AOF")
            elif record.sequence and self._rewriter.has_base:
                self._written[child.index] = record.sequence, record.size[0]
                self._check_files(child, {}, "was truncated or deleted")
        record.has_gap = False
        record.begin_file(0)

    def process_ready(self, child: Child) -> None:
        """Check again, since loading or a manual repair may have cut off a corrupt part."""
        if child.role is not Role.SHARD or child.index not in self._written:
            return
        if child.joined and self._config["appendonly"] and self._rewriter.has_base:
            record = self._plan.aof_records[child.index]
            opened = {record.sequence: record.opened_size}  # it has been appended to since
            self._check_files(child, opened, "was loaded only in part")
        self._written.pop(child.index, None)

    def _check_files(self, child: Child, known_sizes: dict[int, int], problem: str) -> None:
        if self._has_shrunk(child.index, known_sizes):
            del self._written[child.index]
            self._on_loss(f"the AOF of {child.name} {problem}")

    def _has_shrunk(self, shard: int, known_sizes: dict[int, int]) -> bool:
        folder, name = self._config["appenddirname"], self._config["appendfilename"]
        root = self._rewriter.place.path
        directory = log_layout.log_directory(root, folder, shard, self._plan.shards)
        try:
            files = manifest.read(directory, name)
            base = files.base
            if base and base.name.endswith(".rdb") and not (directory / base.name).stat().st_size:
                return True  # an empty file loads without an error
            sizes = {
                part.sequence: (directory / part.name).stat().st_size for part in files.increments
            }
        except FileNotFoundError:
            return True
        except (OSError, manifest.ManifestError):
            return False  # the successor stays down until it can read the files
        sequence, size = self._written[shard]
        return (sizes | known_sizes).get(sequence, -1) < size
