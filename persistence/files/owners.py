"""Changes the owner of files that root creates in a data directory to the server's user."""

from __future__ import annotations

import errno
import os
from pathlib import Path

Owner = tuple[int, int]


def service_owner(directory: Path) -> Owner | None:
    """Return the (uid, gid) that root should give to new files in a data directory.

    This is normally the owner of the directory or, if it does not exist, of its nearest existing
    parent. Return None if this process is not root, or if no owner other than root is found. Raises
    OSError.
    """
    if os.geteuid():
        return None
    directory = directory.resolve()
    nearest = next(path for path in (directory, *directory.parents) if path.exists())
    data = (path for pattern in ("shard*", "*.rdb", "append*") for path in directory.glob(pattern))
    # If root owns the directory, as with a mounted volume, use the owner of the data files.
    for path in (nearest, *sorted(data)):
        if (found := path.lstat()).st_uid:
            return found.st_uid, found.st_gid
    return None


def give_to(path: Path, owner: Owner | None) -> None:
    """Change the owner of a file or a tree, without following links. Raises OSError.

    Do nothing if `owner` is None.
    """
    if owner is None:
        return
    try:
        for _, folders, files, descriptor in os.fwalk(path, topdown=False) if path.is_dir() else ():
            for name in (*folders, *files):
                os.chown(name, *owner, dir_fd=descriptor, follow_symlinks=False)
        os.chown(path, *owner, follow_symlinks=False)
    except OSError as error:
        if error.errno not in (errno.EPERM, errno.EOPNOTSUPP):  # as on NFS with root_squash
            raise


def make_directories(directory: Path, owner: Owner | None) -> None:
    """Create `directory` and its missing parents, owned by `owner` if given. Raises OSError."""
    for path in reversed((directory, *directory.parents)):
        if not path.exists():
            path.mkdir(exist_ok=True)
            give_to(path, owner)
