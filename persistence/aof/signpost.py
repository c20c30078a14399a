"""Stops Redis from starting empty in a directory whose AOF shardis has moved elsewhere.

Without a manifest, Redis would start with no keys, and its next save would overwrite dump.rdb. So
the old AOF directory keeps a "signpost": a manifest that consists of one very long comment.

Every shardis release skips the comment, and sees no AOF. Redis and Valkey read at most 1,024 bytes
per line, so they take the rest of the comment for an invalid line, print it and exit. That text
tells the operator where the AOF went.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

from persistence.aof.manifest import LINE_BYTES_MAX
from persistence.files.disk import make_directory, replace_file

SIGNPOST: Final = b"#".ljust(LINE_BYTES_MAX) + (
    b"shardis has moved this AOF to the shard-N directories. To return to Redis with the current "
    b"data, run `shardctl export FILE` while shardis is running, and start Redis on that file in a "
    b"new directory with appendonly off. After a conversion at startup, the original AOF is in "
    b"before-resharding/old.\n"
)
NESTED_SIGNPOST: Final = b"#".ljust(LINE_BYTES_MAX) + (
    b"shardis has moved this AOF to the subdirectory shards. To return to Redis with the current "
    b"data, run `shardctl export FILE` while shardis is running, and start Redis on that file in a "
    b"new directory with appendonly off.\n"
)
"""Left when the AOF moves to appendonlydir/shards. Unlike SIGNPOST, it proves an AOF exists."""


def leave_signpost(log: Path, moved_to: Path) -> None:
    """Write a placeholder manifest that makes Redis exit instead of starting empty.

    It goes in `log`, the AOF's old directory, unless that has a manifest. `moved_to` is the AOF's
    new directory. Raises OSError.
    """
    for manifest in moved_to.glob("*.manifest"):
        if not (log / manifest.name).exists():
            make_directory(log)
            replace_file(log / manifest.name, SIGNPOST)


def is_signpost(manifest: Path) -> bool:
    with contextlib.suppress(OSError), manifest.open("rb") as file:
        return file.read(LINE_BYTES_MAX) == SIGNPOST[:LINE_BYTES_MAX]
    return False


def has_only_signposts(log: Path) -> bool:
    paths = list(log.glob("*"))
    return bool(paths) and all(is_signpost(path) for path in paths)
