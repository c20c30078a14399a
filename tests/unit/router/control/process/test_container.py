"""Tests `waiting_init`, which detects whether the container would stop if the server exited.

Each case is a fake process tree in a fake /proc.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from router.control.process import container

# Each case lists the processes in start order, as "parent PID, session, command line".
CASES = {
    "init": (["0 1 tini -- server", "1 1 server"], "tini"),
    "init and script": (["0 1 tini", "1 1 /bin/sh start.sh", "2 1 server"], "tini"),
    "script and su": (["0 1 bash start.sh", "1 1 su redis -c x", "2 3 server"], "bash"),
    "script with a helper": (["0 1 sh -c x", "1 1 crond", "1 1 server"], "sh"),
    "in the background": (["0 1 sh start.sh", "1 1 server", "1 1 sleep 9"], None),
    "adopted by a script": (["0 1 sh start.sh", "1 1 sleep 9", "1 3 server"], None),
    "adopted by an init": (["0 1 tini", "1 1 sleep 9", "1 1 server"], None),
    "interactive shell": (["0 1 tini", "1 1 bash -l", "2 1 server"], None),
    "another program": (["0 1 tini", "1 1 python test.py", "2 1 server"], None),
    "docker exec": (["0 1 tini", "0 2 sh start.sh", "2 2 server"], None),
    "systemd": (["0 1 systemd --system", "1 2 sh start.sh", "2 2 server"], None),
}


@pytest.mark.parametrize(("tree", "init"), CASES.values(), ids=CASES)
def test_waiting_init(
    tree: list[str], init: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for pid, line in enumerate(tree, 1):
        parent, session, *words = line.split()
        directory = tmp_path / str(pid)
        directory.mkdir()
        stat = f"{pid} ({Path(words[0]).name}) S {parent} 0 {session} {'0 ' * 15}{pid}"
        (directory / "stat").write_text(stat)
        (directory / "cmdline").write_text("\0".join((*words, "")))
        if words == ["server"]:
            server = pid
    with monkeypatch.context() as patch:
        patch.setattr(container, "PROC", tmp_path)
        patch.setattr(os, "getpid", lambda: server)
        assert container.waiting_init() == init
