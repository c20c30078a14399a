"""Records the data directories of a release's group, for tests/sentinel/test_released_groups.py.

    python -m tests.support.group_files COMMIT

This builds the release, and writes COMMIT.tar.xz. The archive has a folder for each of three
servers and a sentinel, named after its port, and an index.json with what each server replied.
"""

from __future__ import annotations

import json
import re
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path
from unittest.mock import patch

from tests.sentinel.fleet import Fleet, Process
from tests.sentinel.groups import Group
from tests.sentinel.test_shared_config import ON, info, logs_in, settle
from tests.support.releases import ROOT, built_tree

FOLDER = ROOT / "tests/data/released/groups"
SCRIPT_SHA = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"  # of "return 1"
LOGINS = ("app", "first"), ("app", "second"), ("added", "a"), ("gone", "g"), ("filed", "f")


def state_of(server):
    """Return what a server knows from its group's files, and must still know after an upgrade."""
    fields = info(server)
    return {
        "ids": {name: fields[name] for name in ("member_id", "group_id") if name in fields},
        "users": server.ask("ACL USERS"),
        "logins": [" ".join(one) for one in LOGINS if logs_in(server, *one)],
        "settings": [server.ask(f"CONFIG GET {name}")[1] for name in ("hz", "timeout")],
        "has_script": server.ask(f"SCRIPT EXISTS {SCRIPT_SHA}"),
        "values": server.ask("MGET before after"),
    }


def stop(process):
    process.process.terminate()
    process.process.wait(120)


def live(group):
    """Change the configuration by commands and by files, and switch the primary on the way."""
    a, b, c = order = settle(group)
    group.write("SET before 1")
    for line in "CONFIG SET hz 30 timeout 100", "ACL SETUSER app <first >second":
        assert a.ask(line) == "OK"
    assert a.ask("CONFIG REWRITE") == b.ask("ACL SETUSER added on >a +ping") == "OK"
    assert c.ask("ACL DELUSER gone") == "1"
    with a.client() as client:
        assert SCRIPT_SHA.encode() in client.call("SCRIPT", "LOAD", "return 1")
    for one in order[::-1]:
        stop(one)
        own = "maxmemory-samples 7\n" * (one is a)  # an edit of one file alone
        # Early releases copy the first member's edit into the others' files.
        text = re.sub(r"(?m)^user filed .*\n", "", one.file.read_text())
        one.file.write_text(f"{text}\ntimeout 500\nuser filed on >f\n{own}")
        one.start(wait=False)
        settle(group)
    group.write("SET after 2")
    group.until(lambda: all("filed f" in state_of(one)["logins"] for one in order))


def record(archive):
    with Fleet() as fleet, tempfile.TemporaryDirectory() as temporary:
        lines = *ON, "user app on >first", "user gone on >g", "handover-on-sigterm yes"
        group, folder = Group(fleet, lines=[lines] * 3), Path(temporary)
        live(group)
        index = {one.port: state_of(one) for one in group.servers}
        for one in group.sentinel, *settle(group)[::-1]:
            stop(one)
        for one in fleet.processes:
            ignored = shutil.ignore_patterns("*.log", "*.sock")
            copy = shutil.copytree(one.directory, folder / str(one.port), ignore=ignored)
            text = re.sub(r"(?m)^dir .*\n", "", one.file.read_text())
            (copy / one.file.name).write_text(text)
        (folder / "index.json").write_text(json.dumps(index, indent=1))
        with tarfile.open(archive, "w:xz") as tar:
            tar.add(folder, ".")


if __name__ == "__main__":
    program = "env", f"PYTHONPATH={built_tree(sys.argv[1])}", sys.executable, "-m", "shardis"

    def command(one):
        return [*program, str(one.file), *["--sentinel"] * one.is_sentinel]

    with patch.object(Process, "command", command):
        record(FOLDER / f"{sys.argv[1]}.tar.xz")
