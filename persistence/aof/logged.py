"""What the log of one shard has of transactions over several, and how it is mended.

    logged = Logged.read(directory, manifest)       looks at the last era of all increments
    logged.drop(2)                                  takes out its third part
    logged.cut(2)                                   forgets all from there on

Which parts count is decided over the logs of all shards: persistence/aof/recovery.
"""

from __future__ import annotations

import logging
import mmap
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from persistence.aof.manifest import Manifest
from persistence.aof.parts import LogError, find_parts
from persistence.aof.recovery import Era, LoggedPart, Verdict, blank, boot_id
from persistence.files.disk import overwrite, truncate_to

logger = logging.getLogger("shardis")


@dataclass(slots=True)
class Logged:
    """See the module. `parts` are in the order of the log."""

    era: Era = (0, b"", b"")
    parts: list[tuple[Path, LoggedPart]] = field(default_factory=list)
    increments: list[Path] = field(default_factory=list)

    @classmethod
    def read(cls, directory: Path, manifest: Manifest) -> Logged:
        """Look at the increments of a log. O(commands). Raises OSError, LogError."""
        logged = cls(increments=[directory / part.name for part in manifest.increments])
        for path in logged.increments:
            with path.open("rb") as file:
                if not path.stat().st_size:
                    continue
                data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
            before = logged.era
            try:
                logged.era, found = find_parts(data, before)
            except LogError as error:
                raise LogError(f"{path.name} has {error}") from None
            finally:
                data.close()
            if logged.era[0] != before[0]:
                logged.parts.clear()
            logged.parts += [(path, part) for part in found]
        return logged

    @property
    def is_intact(self) -> bool:
        """Whether nothing that was written can have been lost since."""
        return self.era[1] == boot_id().encode() or self.era[2] == b"always"

    @property
    def numbers(self) -> list[tuple[int, int]]:
        """Of each part: its transaction, and how many shards have one."""
        return [part[:2] for _, part in self.parts]

    def mend(self, verdict: Verdict) -> None:
        """Do with this log what was decided. Raises OSError."""
        self.drop(verdict.drop)
        if verdict.cut is not None:
            self.cut(verdict.cut)

    def drop(self, parts: Iterable[int]) -> None:
        """Put lines that nobody reads in the place of these parts. Raises OSError."""
        for at in parts:
            path, (number, _, _, offset, length) = self.parts[at]
            logger.warning("Discarding incomplete cross-shard transaction %d from the AOF", number)
            overwrite(path, offset, blank(length))

    def cut(self, part: int) -> None:
        """Forget all from this part on. Raises OSError."""
        path, (_, _, offset, _, _) = self.parts[part]
        logger.warning(
            "Truncating %s at offset %d: other shards lost part of a transaction logged there",
            path.name,
            offset,
        )
        truncate_to(path, offset)
        for later in self.increments[self.increments.index(path) + 1 :]:
            truncate_to(later, 0)
