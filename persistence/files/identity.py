"""Manages the dataset ID, a random ID that reveals mixed-up files in a data directory.

At startup, the main process takes the ID from the existing files or generates one, and its child
processes inherit it. The slot maps and multi-shard manifests that they write have this line:

    format 4 dataset 5f0c...

Files with different IDs do not belong together. A file from an earlier release has no such line and
matches any ID, so startup does not have to rewrite it. Earlier releases ignore the line.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Final

from persistence.files.layout import LayoutError, is_number

FORMAT: Final = 4
KEYWORD: Final = "format"

_dataset = ""


def use_dataset(stored: str) -> None:
    """Set the dataset ID of this process and its children to `stored`, or a new ID if it is ""."""
    global _dataset
    _dataset = stored or os.urandom(16).hex()


def active_dataset() -> str:
    """Return the ID that marks this server's data files as belonging to one dataset.

    Return "" if this process is not part of a server.
    """
    return _dataset


def identity_lines(fallback: str = "") -> tuple[str, ...]:
    """Return the manifest line with the dataset ID as a 1-tuple, or () if there is no ID.

    `fallback` is the ID to use outside a server, where the process has none of its own.
    """
    dataset = _dataset or fallback
    return (f"{KEYWORD} {FORMAT} dataset {dataset}",) if dataset else ()


def dataset_in(lines: Iterable[str], name: object) -> str:
    """Return the dataset ID in a file's `lines`, or "" if there is none.

    Raises LayoutError if the file has a newer format. `name` identifies the file in that error.
    """
    for line in lines:
        match line.split():
            case ["format", version, *_] if is_number(version) and int(version) > FORMAT:
                raise LayoutError(
                    f"{name} has format version {version}, but this release reads up to {FORMAT}"
                )
            case ["format", _, "dataset", dataset, *_] if dataset.isalnum():
                return dataset
    return ""
