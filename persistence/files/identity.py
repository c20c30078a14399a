"""Manages the dataset ID, which shows that the files in a data directory belong together.

Manifests and slot maps carry the ID in a line that earlier releases ignore:

    format 4 dataset 5f0c...

The router (the main process) chooses the ID before it forks. A file gets the line only when it is
written for another reason, so startup does not have to rewrite old files. A file without the line
is compatible with any dataset.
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
    """Return the line that records the dataset ID in a manifest or slot map, as a 1-tuple.

    The ID shows that a data directory's files belong together. A process that is not a server has
    no ID of its own, and uses `fallback`. Return () if that is empty too.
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
