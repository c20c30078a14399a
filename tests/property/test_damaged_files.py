"""Tests that loading a corrupt RDB file, DUMP payload, AOF or manifest is safe.

It must give an error or valid data, and never crash, hang or use unbounded memory. A subprocess
(tests/support/damaged_files.py) generates and loads the files. `make soak` tries a million.

Environment variables:
  SHARDIS_DAMAGED_FILES  the number of files of each kind
  SHARDIS_DAMAGED_FIRST  the random seed of the first file; each further file uses the next seed
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.extended

COUNT = int(os.environ.get("SHARDIS_DAMAGED_FILES", "1000"))
SOAK_COUNT = int(os.environ.get("SHARDIS_DAMAGED_FILES", "250000"))
FIRST = int(os.environ.get("SHARDIS_DAMAGED_FIRST", "0"))
CHUNK = 50_000  # files per subprocess


@pytest.mark.parametrize("kind", ["rdb", "dump", "log", "manifest"])
@pytest.mark.parametrize(
    "count", [COUNT, pytest.param(SOAK_COUNT, marks=pytest.mark.slow, id="soak")]
)
def test_damaged_files_are_refused_or_sound(tmp_path: Path, kind: str, count: int) -> None:
    note = tmp_path / "note"
    for first in range(FIRST, FIRST + count, CHUNK):
        wanted = min(CHUNK, FIRST + count - first)
        found = subprocess.run(
            [
                sys.executable,
                "-m",
                "tests.support.damaged_files",
                kind,
                str(first),
                str(wanted),
                note,
            ],
            capture_output=True,
            text=True,
        )
        assert found.returncode == 0, (
            f"{kind} {note.read_text().strip()} ended the process ({found.returncode}):\n"
            f"{found.stderr[-3000:]}"
        )
        print(found.stdout, end="")
