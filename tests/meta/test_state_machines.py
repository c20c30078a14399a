"""A state machine fails if its seeded examples leave part of a rule unexecuted."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.meta.sources import ROOT

MACHINE = '''
from hypothesis import settings
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule

class {name}(RuleBasedStateMachine):
    pending = {pending}

    @rule()
    def read(self):
        """A docstring has no code."""
        for entry in self.pending:
            assert entry
        if self.pending is None:
            raise AssertionError

    @precondition(lambda self: self.pending)
    @rule()
    def claim(self):
        assert self.pending

Test{name} = {name}.TestCase
Test{name}.settings = settings(max_examples=10)
'''


def test_a_rule_that_never_runs_or_never_has_work_fails_its_machine(tmp_path):
    (tmp_path / "test_machines.py").write_text(
        MACHINE.format(name="Idle", pending=[]) + MACHINE.format(name="Busy", pending=[1])
    )
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tests.conftest", "--basetemp=temp"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(ROOT), "SHARDIS_EXAMPLES": "same"},
        capture_output=True,
        text=True,
        check=False,
    )
    missed = [line for line in done.stdout.splitlines() if line.startswith("line ")]
    assert missed[:2] == [
        "line 12, in read: assert entry",
        "line 19, in claim: assert self.pending",
    ], done.stdout
    assert "FAILED test_machines.py::TestIdle" in done.stdout
    assert "1 failed, 1 passed" in done.stdout
