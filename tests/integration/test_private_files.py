"""The images and the tools write private files, and take over only the server's own."""

from __future__ import annotations

import os
import shutil
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from persistence.aof import backup, log_layout, recency, repair, skipped
from persistence.files import (
    busy_file,
    group_file,
    layout,
    mode_file,
    replacement,
    slot_files,
    superseded,
    unloaded,
)
from router.control.replication import markers
from tests.integration.test_deploy import link_as_in_the_image
from tests.support.backups import covered_second, run
from tests.support.patience import until
from tests.support.servers import ROOT, free_port
from tests.support.shardctl import command

pytestmark = pytest.mark.extended

OWN = (
    *("dump.rdb", "temp-7.rdb", "dump.rdb.unloadable", "appendonly.aof", "nodes.conf"),
    *("appendonlydir/shards/shard-1/appendonlydir/a.aof", "shard-12/dump.rdb", "temp-shards.slots"),
    *(layout.MANIFEST, layout.MEMBER_FILE, layout.MIGRATION_FILE, layout.SHARED_FILE),
    *(slot_files.SLOT_MAP, slot_files.MOVED_SLOTS, slot_files.LOGGED_MAP, mode_file.MODE_FILE),
    *(busy_file.BUSY_FILE, group_file.GROUP_FILE, unloaded.MARKER, recency.ENDED, backup.TIME_FILE),
    *(log_layout.BEFORE, log_layout.BEGINS, log_layout.BEGUN, log_layout.ELSEWHERE),
    *(markers.DAMAGE_FILE, markers.REPLICATED_FILE, markers.POSITION_FILE),
    *(replacement.STAGED, replacement.COMMITTED, skipped.STAGED),
    *(f"{one}20270101-1/a" for one in (superseded.PREFIX, skipped.PREFIX, repair.FOLDER_PREFIX)),
)
FOREIGN = "notes.txt", "postgres/base/1", "other/dump.rdb", "shard-key", "temp-upload", "shards.db"


@pytest.fixture(autouse=True)
def usual_umask(monkeypatch):
    monkeypatch.delenv("SHARDIS_UMASK", raising=False)
    before = os.umask(0o022)
    yield
    os.umask(before)


@pytest.fixture
def image(tmp_path, monkeypatch):
    """Put the entrypoint on PATH, with programs that only print their umask."""
    (folder := tmp_path / "bin").mkdir()
    for name in "shardis-server", "shardis-sentinel", "setpriv", "redis-check":
        (folder / name).write_text("#!/bin/sh\numask\n")
        (folder / name).chmod(0o755)
    link_as_in_the_image(folder)
    monkeypatch.setenv("PATH", str(folder), prepend=":")


def shared_bits(*roots: Path) -> int:
    """Return the permissions that any of these trees gives to the group or to others."""
    bits = 0
    for path in (one for root in roots for one in (root, *root.rglob("*"))):
        bits |= stat.S_IMODE(path.stat().st_mode) & 0o077
    return bits


@pytest.mark.parametrize(("umask", "expected"), [("", 0), ("027", 0o050)])
@pytest.mark.parametrize("shards", [1, 2])
def test_tools_write_private_copies_of_readable_data(
    own_server, tmp_path, monkeypatch, shards, umask, expected
):
    options = "--appendonly", "yes", "--repl-diskless-sync-delay", "0"
    server = own_server(shards=shards, workers=1, extra=options)
    with server.client() as client:
        client.call("MSET", "a", 1, "b", 2)
    monkeypatch.setenv("SHARDIS_UMASK", umask)
    monkeypatch.chdir(tmp_path)
    run("export", "export.rdb", "-p", server.port)
    run("backup", "backup", "-p", server.port)
    follow = command(server, "backup", "--follow", tmp_path / "archive", "--spool", tmp_path)
    with subprocess.Popen(follow, cwd=ROOT) as follower:
        try:
            covered_second(tmp_path / "archive")
        finally:
            follower.terminate()
    made = [Path(one) for one in ("export.rdb", "backup", "archive")]
    assert shared_bits(*made) == expected
    subprocess.run(["chmod", "-R", "a+rX", *made], check=True)
    shutil.copytree(server.directory, "data")
    run("export", "stopped.rdb", "--data", "data")
    run("import", "export.rdb", "imported")
    run("import", "backup/appendonlydir" if shards == 1 else "export.rdb", "imported-aof")
    run("restore", "backup", "restored")
    run("restore", "archive", "rebuilt")
    copies = "stopped.rdb", "imported", "imported-aof", "restored", "rebuilt"
    assert {one: shared_bits(Path(one)) & ~expected for one in copies} == dict.fromkeys(copies, 0)
    assert os.umask(0o022) == 0o022


@pytest.mark.parametrize("umask", ["8", "77777", "u=rwx", "-1"])
def test_an_invalid_umask_stops_a_tool(monkeypatch, umask):
    monkeypatch.setenv("SHARDIS_UMASK", umask)
    assert "must be an octal mask" in run("export", "--help", code=1)


@pytest.mark.parametrize("flavor", ["default", "drop-in"])
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("entrypoint", "0077"),
        ("redis-server", "0077"),
        ("redis-sentinel file", "0077"),
        ("entrypoint redis-check", "0077"),
        ("SHARDIS_UMASK=027 entrypoint", "0027"),
        ("SHARDIS_UMASK=022 entrypoint redis-server", "0022"),
        ("umask 007; docker-entrypoint.sh", "0007"),
    ],
)
def test_both_images_replace_the_default_umask(image, monkeypatch, flavor, line, expected):
    monkeypatch.setenv("SHARDIS_IMAGE_FLAVOR", flavor)
    monkeypatch.setenv("SKIP_FIX_PERMS", "1")
    assert subprocess.check_output(["sh", "-c", line], text=True).strip() == expected


@pytest.mark.parametrize(("flavor", "mode"), [("default", 0o600), (None, 0o644)])
def test_a_server_that_bypasses_the_entrypoint_is_private_too(tmp_path, monkeypatch, flavor, mode):
    if flavor:
        monkeypatch.setenv("SHARDIS_IMAGE_FLAVOR", flavor)
    log, options = tmp_path / "log", f"--bind 127.0.0.1 --port {free_port()} --shards 1".split()
    words = sys.executable, "-m", "shardis", *options, "--dir", tmp_path, "--logfile", log
    with subprocess.Popen(words, cwd=ROOT) as server:
        try:
            until(lambda: log.exists() and "Ready to accept" in log.read_text())
        finally:
            server.terminate()
    assert stat.S_IMODE((tmp_path / "dump.rdb").stat().st_mode) == mode


def test_the_drop_in_takes_over_only_the_folder_and_the_servers_files(image, tmp_path, monkeypatch):
    if os.geteuid():
        pytest.skip("needs root")
    data, outside = tmp_path / "data", tmp_path / "outside" / "file"
    for path in outside, *(data / name for name in (*OWN, *FOREIGN)):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    (data / "link.rdb").symlink_to(outside)
    (data / "shard-3").symlink_to(outside.parent)
    monkeypatch.setenv("SHARDIS_IMAGE_FLAVOR", "drop-in")
    subprocess.run(["entrypoint", "redis-server"], cwd=data, check=True)
    own = {
        one for name in (*OWN, "link.rdb", "shard-3") for one in (Path(name), *Path(name).parents)
    }
    taken = {path for path in tmp_path.rglob("*") if path.lstat().st_uid == 999}
    assert taken == {data / path for path in own}
