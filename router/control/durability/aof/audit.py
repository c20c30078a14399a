"""Detects whether a shard that exits and restarts has lost acknowledged writes from its AOF.

The AOF is checked when the shard exits, and again once its replacement has loaded it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from actors.ipc.aof_records import LOG_LOST
from actors.ipc.page import ROOM_FOR_WORKERS
from persistence.aof import log_layout, manifest
from router.config import Config
from router.control.durability.aof.rewriting import Rewriter
from router.control.supervisor.child import Child, Role
from router.control.supervisor.plan import Plan


@dataclass(eq=False, repr=False)
class AofAudit:
    """Detects writes lost from the AOF of a shard that exits and restarts.

    Each loss is reported to the `_on_loss` callback.
    """

    _config: Config
    _plan: Plan
    _rewriter: Rewriter
    # Called with (reason, shard index) if the shard's files were truncated or deleted, as someone
    # may still put them back. Called with (reason, None) if the loss is permanent.
    _on_loss: Callable[[str, int | None], None]
    # Called once such a shard has restarted, with its index and whether it loaded all its writes.
    _on_reload: Callable[[int, bool], None]

    def __post_init__(self) -> None:
        self._reported: set[int] = set()  # shards that are down, and whose files have shrunk
        # The last incr file of each shard that is down: its sequence number and size.
        self._written: dict[int, tuple[int, int]] = {}

    def process_exited(self, child: Child) -> None:
        if child.role is not Role.SHARD:
            return
        record = self._plan.status_board.aof_records[child.index]
        if child.joined and self._config["appendonly"]:
            if record.has_gap:
                self._on_loss(f"{child.name} exited with writes missing from its AOF", None)
            elif self._plan.notes.read(ROOM_FOR_WORKERS + child.index) == LOG_LOST:
                self._on_loss(f"{child.name} exited after a failed fsync of its AOF", None)
            elif record.sequence and self._rewriter.has_base:
                self._check_reload(child)  # it may have died just after loading
                self._written[child.index] = record.sequence, record.size[0]
                if self._has_shrunk(child.index, {}):
                    self._reported.add(child.index)
                    self._on_loss(f"the AOF of {child.name} was truncated or deleted", child.index)
        record.has_gap = False
        record.begin_file(0)

    def begin_start(self) -> None:
        """Forget the sizes of intact AOFs, because a failed upgrade may have converted them."""
        self._written = {shard: self._written[shard] for shard in self._reported}

    def process_ready(self, child: Child) -> None:
        if child.role is Role.SHARD:
            self._check_reload(child)

    def _check_reload(self, child: Child) -> None:
        """Check whether a restarted shard has loaded all the writes that it had logged.

        Pass the result to `_on_reload` if writes are missing, or were when the shard exited.
        """
        if (shard := child.index) not in self._written:
            return
        record = self._plan.status_board.aof_records[shard]
        opened = {record.sequence: record.opened_size}  # the size before any new writes
        is_logged = child.joined and self._rewriter.is_on and self._rewriter.has_base
        has_shrunk = is_logged and self._has_shrunk(shard, opened)
        if shard in self._reported:
            self._reported.remove(shard)
            self._on_reload(shard, is_logged and not has_shrunk)
        elif has_shrunk:  # for example, loading or a manual repair cut off a corrupt tail
            self._on_loss(f"the AOF of {child.name} was loaded only in part", shard)
            self._on_reload(shard, False)
        del self._written[shard]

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
        except OSError, manifest.ManifestError:
            return False  # the shard stays down until it can read the files
        sequence, size = self._written[shard]
        return (sizes | known_sizes).get(sequence, -1) < size
