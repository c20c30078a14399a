"""Tests that need a missing redis-server are skipped, with advice on how to install it.

With --fail-on-skip, they fail instead.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from scripts import oracles
from tests.meta.sources import ROOT

pytestmark = pytest.mark.extended


@pytest.mark.parametrize(("options", "code"), [([], 0), (["--fail-on-skip", "-n1"], 1)])
def test_a_missing_oracle_is_reported(options: list[str], code: int, tmp_path: Path) -> None:
    (tmp_path / "test_one.py").write_text(
        "import pytest\ndef test_one(oracle): pass\ndef test_two(): pytest.skip('needs root')\n"
    )
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tests.conftest", "--basetemp=temp", *options],
        cwd=tmp_path,
        env={"PATH": str(tmp_path), "SHARDIS_ORACLES": str(tmp_path), "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == code, done.stdout + done.stderr
    assert f"[1] {oracles.advice()}" in done.stdout
    assert "SKIPPED [1] needs root" in done.stdout
