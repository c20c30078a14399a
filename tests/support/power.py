"""Simulate a power failure, to test what a server can recover from its files afterwards.

1. tests/probes/disk_trace records the server's file operations.
2. `Disk` replays them up to the chosen moment of failure.
3. `Disk.lose` writes out the files as that failure could have left them.
4. `Loaded` loads the AOFs among them into shards that run in the test process.

Whatever was fsynced survives. Of the later writes to a file, a random prefix survives, and the last
of them may be torn. Likewise, a directory keeps a prefix of its later changes, such as renames.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

from persistence.aof import manifest
from persistence.aof.log_layout import groups_of_logs
from persistence.snapshot.snapshot import Snapshot
from protocol.settings.key_groups import NO_GROUPS
from protocol.slots import use_groups
from router.control.durability.aof.recovery import Recovery
from router.control.supervisor.child import Child, Role
from shards.durability.appendonly import AppendOnly
from shards.execution.scripts.scripts import ShardScripts
from tests.support.shard import Shard, Word
from tests.support.slots import SLOTS, slot

Entry = tuple[str, str, int, bytes]
LUA_BYTES_MAX = 64 << 20

SETTINGS: dict[str, Any] = {
    "appendfilename": "appendonly.aof",
    "appenddirname": "appendonlydir",
    "appendonly": True,
    "appendfsync": "everysec",
    "aof-load-truncated": True,
    "aof-use-rdb-preamble": True,
    "aof-timestamp-enabled": False,
    "rdbchecksum": True,
    "rdb-version-check": "strict",
}


@dataclass
class File:
    """One inode: its synced contents, its current contents, and the changes in between."""

    synced: bytes = b""
    content: bytes = b""
    changes: list[tuple[int, bytes | None]] = field(default_factory=list)  # None truncates
    begun: int = 0  # how many of `changes` the sync in flight covers

    def change(self, offset: int, data: bytes | None) -> None:
        self.changes.append((offset, data))
        self.content = changed(self.content, offset, data)

    def sync_ended(self) -> None:
        for offset, data in self.changes[: self.begun]:
            self.synced = changed(self.synced, offset, data)
        del self.changes[: self.begun]
        self.begun = 0


def changed(content: bytes, offset: int, data: bytes | None) -> bytes:
    if data is None:
        return content[:offset]
    return content[:offset].ljust(offset, b"\0") + data + content[offset + len(data) :]


class Disk:
    """A model of files and directories, built by replaying traced file operations one at a time."""

    def __init__(self) -> None:
        self.names: dict[str, File] = {}  # as processes see them
        self.synced: dict[str, File] = {}
        self.pending: dict[str, list[tuple[str, File | None]]] = {}  # by directory
        self.begun: dict[str, int] = {}

    def _name(self, path: str, file: File | None) -> None:
        if file is None:
            self.names.pop(path, None)
        else:
            self.names[path] = file
        self.pending.setdefault(os.path.dirname(path), []).append((path, file))

    def take(self, record: Entry) -> None:
        """Replay one traced file operation, such as a write, fsync or rename, on this disk."""
        kind, path, offset, data = record
        file = self.names.get(path)
        match kind:
            case "opened":
                if file is None:
                    self._name(path, File())
                elif offset:
                    file.change(0, None)
            case "written" if file is not None:
                file.change(offset, data)
            case "truncated" if file is not None:
                file.change(offset, None)
            case "sync begun" if file is not None:
                file.begun = len(file.changes)
            case "sync ended" if file is not None:
                file.sync_ended()
            case "renamed":
                assert file is not None
                self._name(path, None)
                self._name(os.fsdecode(data), file)
            case "unlinked":
                self._name(path, None)
            case "directory sync begun":
                self.begun[path] = len(self.pending.get(path, ()))
            case "directory sync ended":
                changes = self.pending.get(path, [])
                apply(self.synced, changes[: self.begun[path]])
                del changes[: self.begun[path]]

    def lose(self, source: Random, root: Path, target: Path) -> None:
        """Copy the files below `root` to `target`, as a random power failure could leave them."""
        names = dict(self.synced)
        for changes in self.pending.values():
            apply(names, changes[: source.randint(0, len(changes))])
        for path, file in names.items():
            content = file.synced
            kept = source.randint(0, len(file.changes))
            for offset, data in file.changes[:kept]:
                content = changed(content, offset, data)
            if kept < len(file.changes) and source.random() < 0.5:
                offset, data = file.changes[kept]
                if data:
                    content = changed(content, offset, data[: source.randrange(len(data))])
            place = target / Path(path).relative_to(root)
            place.parent.mkdir(parents=True, exist_ok=True)
            place.write_bytes(content)


def apply(names: dict[str, File], changes: Sequence[tuple[str, File | None]]) -> None:
    for path, file in changes:
        if file is None:
            names.pop(path, None)
        else:
            names[path] = file


class Loaded:
    """In-process shards that load a directory's AOFs. `call` routes a command by its first key."""

    def __init__(self, directory: Path, shards: int, policy: str) -> None:
        # The router activates the stored key groups before it starts the shards.
        read = partial(manifest.read, name=SETTINGS["appendfilename"])
        use_groups(groups_of_logs(directory, SETTINGS["appenddirname"], shards, read))
        self.shards = [Shard() for _ in range(shards)]
        for shard in self.shards:  # an AOF may contain scripts
            ShardScripts(shard.executor.runner, LUA_BYTES_MAX).join(shard.executor)
        recovery = Recovery(shards)
        self.logs = []
        for index, shard in enumerate(self.shards):

            async def ask(message: dict[str, Any], index: int = index) -> Any:
                answer = recovery.answer(Child(Role.SHARD, index), message)
                return await answer if asyncio.iscoroutine(answer) else answer

            log = AppendOnly(
                shard.executor.runner,
                {**SETTINGS, "appendfsync": policy},
                directory,
                on_released=lambda number: None,
                index=index,
                shards=shards,
                ask=ask if shards > 1 else None,
                board=recovery.board,
            )
            log.cut = lambda write, is_base, shard=shard: Snapshot(shard.keyspace, write)
            self.logs.append(log)

    async def load(self) -> None:
        """Recover and load the AOFs of all shards. Raises LoadError."""
        await asyncio.gather(*(log.load() for log in self.logs))

    def close(self) -> None:
        for log in self.logs:
            log.files.disk.close()
        use_groups(NO_GROUPS)

    def call(self, *args: Word) -> bytes:
        key = str(args[1]).encode()
        return self.shards[slot(key) * len(self.shards) // SLOTS].call(*args)
