"""Which errors of a directory fsync are raised, and which are ignored."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from persistence.files.durable import sync_directory


def test_only_an_unsupported_fsync_is_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    errors = [OSError(errno.EINVAL, "unsupported"), OSError(errno.EIO, "I/O error")]
    monkeypatch.setattr(os, "fsync", Mock(side_effect=errors))
    sync_directory(tmp_path)
    with pytest.raises(OSError, match="I/O error"):
        sync_directory(tmp_path)
