"""A start destroys no snapshot or AOF, and a rewritten config file still loads."""

from __future__ import annotations

import re
import shlex
import shutil

import pytest

from shardctl.common.render import human
from tests.sentinel.fleet import Fleet
from tests.support.backups import run
from tests.support.diagnosis import doctor
from tests.support.patience import until

pytestmark = pytest.mark.long


@pytest.fixture
def fleet():
    with Fleet() as fleet:
        yield fleet


def start(fleet, *lines):
    server = fleet.add("shardis", "shards 1", "io-workers 1", *lines)
    fleet.ready()
    return server


def restart(fleet, server, line=""):
    if not server.ended:
        server.crash()
    server.file.write_text(f"{server.file.read_text()}\n{line}\n")
    server.start(wait=False)
    fleet.ready()


@pytest.mark.parametrize("shards", [1, 2])
def test_the_snapshot_of_a_lost_aof_is_kept_and_loads_as_the_log_says(fleet, tmp_path, shards):
    names = f"dir {tmp_path}", "dbfilename mine.rdb"
    server = start(fleet, f"shards {shards}", "appendonly yes", *names)
    assert server.ask("MSET a 1 b 2 c 3") == server.ask("SAVE") == "OK"
    server.crash()
    for log in list(tmp_path.rglob("appendonlydir")):
        shutil.rmtree(log, ignore_errors=True)
    restart(fleet, server)
    assert [server.ask(line) for line in ("DBSIZE", "SET d 4", "SAVE")] == ["0", "OK", "OK"]
    (advice,) = re.findall("run `(.*)`", server.log(1000))
    server.crash()
    for command in advice.split(" && "):
        run(*shlex.split(command)[1:])
    restart(fleet, server)
    assert sorted(server.ask("KEYS *")) == [*"abc"]


def skip_aof(fleet, server):
    """Enable the AOF only at run time, write keys that no snapshot has, and restart."""
    assert server.ask("SET a 1") == server.ask("SAVE") == "OK"
    rewrite_aof(server, "CONFIG SET appendonly yes")
    assert server.ask("MSET b 2 c 3 d 4") == "OK"
    restart(fleet, server)
    assert server.ask("KEYS *") == ["a"]


def rewrite_aof(server, command):
    server.ask(command)
    done = "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0", "aof_rewrites:1"
    until(lambda: all(field in server.ask("INFO persistence") for field in done))


@pytest.mark.parametrize("command", ["CONFIG SET appendonly yes", "BGREWRITEAOF"])
@pytest.mark.parametrize("shards", [1, 2])
def test_a_skipped_aof_is_kept_and_loads_as_the_log_says(fleet, tmp_path, shards, command):
    names = "appenddirname logs", "appendfilename mine.aof"
    server = start(fleet, f"shards {shards}", f"dir {tmp_path}", "appendonly no", *names)
    skip_aof(fleet, server)
    restart(fleet, server)
    (advice,) = set(re.findall("run `(.*)`", server.log(1000)))
    assert server.ask("SAVE") == "OK"
    restart(fleet, server)
    rewrite_aof(server, command)
    restart(fleet, server, "appendonly yes")
    assert server.ask("KEYS *") == ["a"]
    server.crash()
    run(*shlex.split(advice)[1:])
    restart(fleet, server)
    assert sorted(server.ask("KEYS *")) == [*"abcd"]


def test_loading_a_skipped_aof_deletes_its_copy(fleet, tmp_path):
    server = start(fleet, "shards 2", f"dir {tmp_path}", "appendonly no")
    skip_aof(fleet, server)
    assert len([*tmp_path.glob("*skipped-aof*")]) == 1
    size = sum(one.stat().st_size for one in tmp_path.glob("skipped-aof*/**/*") if one.is_file())
    notes = [one["what"] for one in doctor(server)["notes"] if one["name"] == "disk"]
    assert notes == [f"The skipped-aof-* folders in {tmp_path} hold {human(size)}."]
    restart(fleet, server, "appendonly yes")
    assert (sorted(server.ask("KEYS *")), [*tmp_path.glob("*skipped-aof*")]) == ([*"abcd"], [])
    assert "hard links" not in server.log(1000)


def test_a_snapshot_with_the_same_data_as_the_aof_is_not_kept(fleet):
    server = start(fleet, "appendonly yes")
    assert server.ask("SET a 1") == server.ask("SAVE") == "OK"
    restart(fleet, server)
    assert "was not loaded" not in server.log(1000)


def test_a_rewrite_leaves_included_users_where_they_are(fleet, tmp_path):
    included = tmp_path / "users.conf"
    included.write_text("user app on >one ~* +get\n")
    server = start(fleet, f"dir {tmp_path}", "include users.conf")
    assert server.ask("ACL SETUSER own on >x") == server.ask("CONFIG REWRITE") == "OK"
    users, text = server.ask("ACL LIST"), server.file.read_text()
    for change in "ACL SETUSER app >two", "ACL DELUSER app":
        server.ask(change)
        assert "user 'app' differs from its definition" in server.ask("CONFIG REWRITE")
    assert server.file.read_text() == text
    restart(fleet, server)
    assert server.ask("ACL LIST") == users
    included.write_text("user app on >two ~* +get\n")
    assert server.ask("ACL SETUSER app <one >two") == server.ask("CONFIG REWRITE") == "OK"

    text = server.file.read_text()
    assert server.ask('ACL SETUSER own ~un"balanced') == "OK"
    assert "would not load" in server.ask("CONFIG REWRITE")
    assert server.ask("ACL DELUSER own") == "1"
    included.write_text("requirepass two secrets\n")
    assert "would not load" in (error := server.ask("CONFIG REWRITE"))
    assert ("secrets" in error, server.file.read_text()) == (False, text)


def test_a_sentinel_restarts_after_saving_what_an_included_file_defines(fleet, tmp_path):
    included, primary = tmp_path / "more.conf", fleet.add("redis")
    text = f"sentinel monitor main 127.0.0.1 {primary.port} 2\nuser a on >1\nuser b on >1\n"
    included.write_text(text)
    sentinel = fleet.add("ours", f"include {included}")
    fleet.ready()
    assert sentinel.ask("ACL SETUSER a >saved") == sentinel.ask("SENTINEL FLUSHCONFIG") == "OK"
    included.write_text(text.replace("b on >1", "b on >edited"))
    restart(fleet, sentinel)
    assert sentinel.primary_port() == primary.port
    assert sentinel.ask("AUTH a saved") == sentinel.ask("AUTH b edited") == "OK"


def test_a_file_with_writable_replicas_and_min_sync_replicas_starts_read_only(fleet):
    server = start(fleet, "replica-read-only no", "min-sync-replicas 1")
    assert server.ask("CONFIG GET replica-read-only")[1] == "yes"
    assert "replica-read-only no is refused" in server.log(1000)
