"""The check for tracebacks in server logs fails the test that caused one, and only that test."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.servers import ROOT

pytestmark = pytest.mark.extended

TESTS = """
import sys
from tests.support.servers import Server

class Script(Server):
    def command(self):
        return [sys.executable, "-c", self.name]

def run(code):
    server = Script(code).start(wait=False)
    server.process.wait()
    server.kill()

def test_crash():
    run("raise KeyError")

def test_clean():
    run("pass")
"""


def test_a_traceback_in_a_deleted_log_fails_its_test(tmp_path: Path) -> None:
    (tmp_path / "test_logs.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "2 passed, 1 error" in done.stdout, done.stdout + done.stderr
    assert "ERROR at teardown of test_crash" in done.stdout
    assert "KeyError" in done.stdout
