"""As PID 1, a program must handle signals from the start, even while it imports modules.

PID 1 ignores signals that have no handler, so stopping the container would take a SIGKILL.
"""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.patience import until
from tests.support.servers import ROOT, free_port

UNSHARE = "unshare", "--pid", "--fork", "--kill-child"
PROGRAM = """
import sys, time
from shardis import entry

def import_slowly():
    print("importing", flush=True)
    while True:  # Python misses a signal that arrives just before a blocking call, until it ends
        time.sleep(0.05)

{before}
entry.find_modules = import_slowly
entry.{name}()
"""


@pytest.mark.parametrize(
    ("name", "code", "is_early"),
    [("server", 0, False), ("sentinel", 0, False), ("control", 143, False), ("server", 0, True)],
)
def test_sigterm_ends_a_program_that_is_still_starting(tmp_path, name, code, is_early):
    if subprocess.run([*UNSHARE, "true"], check=False).returncode:
        pytest.skip("no permission to create PID namespaces")
    before = 'print("starting", flush=True); sys.stdin.readline()' * is_early
    script = tmp_path / "shardis-server"
    script.write_text(f"#!{sys.executable}" + PROGRAM.format(name=name, before=before))
    script.chmod(0o755)
    command = [*UNSHARE, ROOT / "deploy/docker/entrypoint" if is_early else script]
    env = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT)}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env) as outer:
        try:
            assert outer.stdout.readline()
            pid = Path(f"/proc/{outer.pid}/task/{outer.pid}/children").read_text()
            os.kill(int(pid), signal.SIGTERM)
            if is_early:
                os.write(outer.stdin.fileno(), b"\n")
            assert outer.wait(60) == code
        finally:
            outer.kill()


ORPHANS = """
import os, sys
for _ in range(3):  # children that the program knows nothing of, like adopted ones
    if not os.fork():
        os._exit(0)
os.execv(sys.executable, [sys.executable, "-m", *sys.argv[1:]])
"""


@pytest.mark.long
@pytest.mark.parametrize("program", ["shardis", "sentinel"])
def test_orphans_are_reaped(tmp_path, program):
    if subprocess.run([*UNSHARE, "true"], check=False).returncode:
        pytest.skip("no permission to create PID namespaces")
    (config := tmp_path / "conf").write_text(f"port {free_port()}\ndir {tmp_path}\n")
    command = [*UNSHARE, "--mount-proc", sys.executable, "-c", ORPHANS, program, config]

    def children(pid):
        return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()

    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT) as outer:
        try:
            assert any(b"Ready to accept" in line for line in outer.stdout)
            (pid,) = children(outer.pid)

            def states():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    return [Path(f"/proc/{one}/status").read_text() for one in children(pid)]
                return ["zombie"]

            until(lambda: "zombie" not in "".join(states()))
            os.kill(int(pid), signal.SIGTERM)
            assert b"Traceback" not in outer.stdout.read()
            assert outer.wait(60) == 0
        finally:
            outer.kill()
