"""Tests that copying the AOF or dump.rdb gives a full backup, whatever the shard count is.

With `shards auto`, the server changes its shard count by itself. A backup job that always copies
the same paths must still get all keys.
"""

import itertools
import re
import shutil
import time
from datetime import datetime

import pytest

from tests.support.backups import covered_second, following, run
from tests.support.faulty_disk import copy_live
from tests.support.patience import until
from tests.support.replicas import OK, await_info, call, info
from tests.support.servers import Configuration, Oracle, ServerError, Shardis
from tests.support.shapes import reshape, restart, summary
from tests.support.shardctl import shardctl

pytestmark = pytest.mark.extended

AOF = ("--appendonly", "yes")


@pytest.fixture
def started():
    servers = []

    def start(server, source=None):
        servers.append(server)
        if source is not None:
            copy = shutil.copytree if source.is_dir() else shutil.copy
            copy(source, server.directory / source.name)
        return server.start()

    yield start
    for server in servers:
        server.kill()


def auto(*extra):
    return Shardis(Configuration(shards=0, workers=1, extra=extra))


def write(server, name):
    with server.client() as client:
        assert set(client.pipeline(("SET", f"{name}:{at}", at) for at in range(300))) == {OK}
    return call(server, "DEBUG", "DIGEST")


def rewrite(server):
    rewrites = int(info(server, "persistence")["aof_rewrites"])
    until(
        lambda: call(server, "BGREWRITEAOF").startswith(
            b"+Background append only file rewriting st"
        )
    )
    await_info(server, "persistence", aof_rewrites=rewrites + 1, aof_rewrite_in_progress=0)
    assert info(server, "persistence")["aof_last_bgrewrite_status"] == "ok"


def test_a_copy_of_appendonlydir_has_all_keys_in_every_shape(started):
    server = started(auto(*AOF))
    write(server, "first")
    for step, count in enumerate((3, 2, 1)):
        reshape(server, count)
        if count == 2:
            rewrite(server)
            restart(server)
        digest = write(server, step)
        copy = started(auto(*AOF), server.directory / "appendonlydir")
        assert (call(copy, "DEBUG", "DIGEST"), summary(copy)) == (digest, ("auto", count))
        copy.kill()
    restart(server)
    redis = started(Oracle(*AOF), server.directory / "appendonlydir")
    assert call(redis, "DEBUG", "DIGEST") == digest


def test_dump_rdb_is_current_in_every_shape(started):
    server = started(auto())
    for count in (2, 1):
        reshape(server, count)
        digest = write(server, count)
        assert call(server, "SAVE") == OK
        redis = started(Oracle(), server.directory / "dump.rdb")
        assert call(redis, "DEBUG", "DIGEST") == digest


def test_an_aof_enabled_after_the_split_and_then_moved_stays_in_one_directory(started, tmp_path):
    server = started(auto("--enable-protected-configs", "yes"))
    reshape(server, 2)
    write(server, "before")
    assert call(server, "CONFIG", "SET", "appendonly", "yes") == OK
    await_info(server, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
    for directory in (server.directory, tmp_path):
        if directory == tmp_path:
            assert call(server, "CONFIG", "SET", "dir", str(directory)) == OK
            rewrite(server)
        digest = write(server, directory.name)
        copy = started(auto(*AOF), directory / "appendonlydir")
        assert call(copy, "DEBUG", "DIGEST") == digest
    restart(server, extra=AOF)  # in the old directory, which points to the new one
    assert call(server, "DEBUG", "DIGEST") == digest


def test_backup_and_restore_keep_the_mode_and_the_shape(started, tmp_path):
    server = started(auto(*AOF))
    digests = {}
    for count in (1, 2):
        reshape(server, count)
        digests[count] = write(server, count)
        assert shardctl(server, "backup", tmp_path / str(count)).returncode == 0
    for count, digest in digests.items():
        write(server, "later")
        server.process.terminate()
        assert server.process.wait(30) == 0
        assert shardctl(None, "restore", tmp_path / str(count), server.directory).returncode
        done = shardctl(None, "restore", tmp_path / str(count), server.directory, "--force")
        assert done.returncode == 0, done
        server.start()
        assert (call(server, "DEBUG", "DIGEST"), summary(server)) == (digest, ("auto", count))
        digest = write(server, "restored")
        copy = started(auto(*AOF), server.directory / "appendonlydir")
        assert (call(copy, "DEBUG", "DIGEST"), summary(copy)) == (digest, ("auto", count))


def test_an_explicit_count_converts_the_aof_where_it_is(started):
    server = started(auto(*AOF))
    reshape(server, 3)
    digest = write(server, "split")
    for count in (2, 1, 1):
        restart(server, shards=count)
        assert (call(server, "DEBUG", "DIGEST"), summary(server)) == (digest, ("fixed", count))
    redis = started(Oracle(*AOF), server.directory / "appendonlydir")
    assert call(redis, "DEBUG", "DIGEST") == digest


def test_a_copy_taken_during_writes_loads_after_a_rewind(started):
    server, copy = started(auto(*AOF, "--appendfsync", "always")), auto(*AOF)
    reshape(server, 2)
    write(server, "before")
    names = itertools.count()
    source, target = (one.directory / "appendonlydir" for one in (server, copy))
    copy_live(source, target, lambda _: write(server, next(names)))
    done = shardctl(None, "recover", copy.directory, "--rewind")
    assert done.returncode == 0, done
    assert call(started(copy), "EXISTS", *(f"before:{at}" for at in range(300))) == b":300\r\n"


def test_an_aof_enabled_after_a_merge_is_in_appendonlydir(started):
    server = started(auto("--save", "3600 1"))
    reshape(server, 2)
    restart(server)
    reshape(server, 1)
    assert call(server, "CONFIG", "SET", "appendonly", "yes") == OK
    await_info(server, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
    digest = write(server, "merged")
    copy = started(auto(*AOF), server.directory / "appendonlydir")
    assert call(copy, "DEBUG", "DIGEST") == digest


def test_a_split_aof_survives_a_start_without_it(started):
    server = started(auto(*AOF))
    reshape(server, 2)
    digest = write(server, "split")
    restart(server, extra=())
    restart(server, extra=AOF)
    assert call(server, "DEBUG", "DIGEST") == digest


def test_a_copy_without_the_subdirectory_does_not_start_empty(started):
    server, copy = started(auto(*AOF)), auto(*AOF)
    write(server, "before")
    reshape(server, 2)
    log = "appendonlydir"
    shutil.copytree(server.directory / log, copy.directory / log, ignore=lambda *_: ["shards"])
    with pytest.raises(ServerError, match="appendonlydir/shards is missing"):
        started(copy)


def test_a_copy_taken_during_a_merge_does_not_load_half_the_keys(started):
    server, copy = started(auto(*AOF)), auto(*AOF)
    digest = write(server, "before")
    reshape(server, 2)
    write(server, "split")
    source, target = (one.directory / "appendonlydir/shards" for one in (server, copy))
    shutil.copytree(source / "appendonlydir", target / "appendonlydir")
    reshape(server, 1)
    shutil.copy(source / "shards.slots", target)
    with pytest.raises(ServerError, match="do not describe one point in time"):
        started(copy)
    done = shardctl(None, "recover", copy.directory, "--rewind")
    assert done.returncode == 0, done
    assert call(copy.start(), "DEBUG", "DIGEST") == digest


def test_moving_the_aof_back_keeps_what_a_conversion_set_aside(started):
    server = started(auto(*AOF))
    reshape(server, 2)
    write(server, "split")
    for _ in range(2):
        restart(server, shards=1)
    assert list(server.directory.glob("before-resharding/old/shard-1/*/*.manifest"))


def test_restore_at_goes_back_past_a_split_and_never_restores_half_the_keys(started, tmp_path):
    def moment(name):
        digest, second = write(server, name), int(time.time())
        until(lambda: time.time() > second + 1)
        return second, digest

    def restore(backup, second):
        copy = auto(*AOF)
        done = shardctl(None, "restore", tmp_path / backup, copy.directory, "--at", second)
        assert done.returncode == 0 or "was removed, and its AOF with it" in done.stderr, done
        digest = call(started(copy), "DEBUG", "DIGEST")
        copy.kill()
        return None if done.returncode else digest

    server = started(auto(*AOF, "--aof-timestamp-enabled", "yes"))
    before, digest = moment("before")
    reshape(server, 3)
    between, _ = moment("split")
    assert shardctl(server, "backup", tmp_path / "split").returncode == 0
    reshape(server, 1)
    assert shardctl(server, "backup", tmp_path / "merged").returncode == 0
    restart(server)
    assert shardctl(server, "backup", tmp_path / "restarted").returncode == 0
    assert restore("restarted", between) is None
    assert restore("merged", between) is None
    assert [restore(name, before) for name in ("split", "merged", "restarted")] == [digest] * 3


@pytest.mark.distributed
def test_only_a_continuous_backup_covers_the_times_of_a_removed_shard(started, tmp_path):
    """A one-off backup cannot restore to a point in time when a now-removed shard held data.

    The error lists exactly the time ranges that the backup covers. A continuous backup has no such
    gap.
    """
    archive, backup, digests = tmp_path / "archive", tmp_path / "backup", {}
    options = "--aof-timestamp-enabled", "yes", "--repl-diskless-sync-delay", "0"
    server = started(auto(*AOF, *options))
    archive.mkdir()
    with following(server.port, archive, tmp_path):
        for step, count in enumerate((1, 2, 3, 2, 1, 2)):
            if step:
                reshape(server, count)
            digest = write(server, step)
            digests[covered_second(archive)] = digest
            until(lambda: time.time() > max(digests) + 1)
    run("backup", backup, "-p", server.port)

    def restored(source, second):
        run("restore", source, (copy := auto(*AOF)).directory, "--at", second)
        digest = call(started(copy), "DEBUG", "DIGEST")
        copy.kill()
        return digest

    seconds = list(digests)
    refusal = run("restore", backup, tmp_path / "no", "--at", seconds[1], code=1)
    times = re.search(r"It covers (\S+) to (\S+), and (\S+) to its end", refusal).groups()
    first, last, again = (int(datetime.fromisoformat(one).timestamp()) for one in times)
    for second in (last + 1, *seconds[1:4], again - 1):
        assert "was removed" in run("restore", backup, tmp_path / "no", "--at", second, code=1)
    assert "begins later" in run("restore", backup, tmp_path / "no", "--at", first - 1, code=1)
    assert not list((tmp_path / "no").iterdir())
    run("restore", backup, tmp_path / "first", "--at", first)
    for second, step in ((last, 0), (again, 3), (seconds[4], 4), (seconds[5], 5)):
        # A write may share its second with the end of the resize before it.
        expected = [digests[one] for one in seconds[step : step + 1 + (second == again)]]
        assert restored(backup, second) in expected
    assert restored(archive, seconds[2]) == digests[seconds[2]]
