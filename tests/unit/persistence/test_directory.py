"""Tests the checks on a data directory, such as that its files come from the same save.

Also tests how the AOF and RDB are compared by age, and the shardctl commands that import and
restore files.
"""

from __future__ import annotations

import itertools
import os
import shutil
from random import Random

import pytest

from persistence.aof import log_layout, recency
from persistence.aof.recency import Newer
from persistence.directory import Names, stored_dataset, validate
from persistence.files import disk, identity, layout, merged_copy, slot_files, snapshot_set
from persistence.files.layout import LayoutError
from persistence.files.rdb_header import read_fields
from persistence.files.save_stamp import new_save_id, read_stamp, stamp_fields
from persistence.rdb.merging import merge
from persistence.snapshot.snapshot import Snapshot
from router.table import full_table
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings
from tests.unit.persistence.aof.test_backup import NAME, A, B, logs, stamp
from tests.unit.shardctl.storage.test_replacing_data import GOOD, run, start

DUMP = "dump.rdb"
SLOTS = (((0, 8191),), ((8192, 16383),))
FILES = ("shard-0/dump.rdb", "shard-1/dump.rdb", layout.MANIFEST, DUMP)
TABLE = full_table()
NOW = 1_800_000_000


@pytest.fixture(autouse=True)
def isolated(monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    monkeypatch.setattr(identity, "_dataset", "ours")


def write_rdb(path, fields=(), created=NOW):
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        aux = [(b"ctime", b"%d" % created), *fields]
        keyspace = Keyspace(1)
        context = Context(keyspace, Settings({}), TABLE, 1)
        Snapshot(context.keyspace, file.write, aux=aux, compress=True).step(0)


def save(directory, *, merged=True, stamped=True):
    before = layout.read_manifest(directory)
    number, save_id = before.saving + 1 if before else 1, new_save_id()
    for index in range(2):
        ends = recency.aof_ends(directory, "appendonlydir", NAME, index, 2)
        fields = stamp_fields(save_id, index, 2, ends) if stamped else ()
        write_rdb(directory / f"shard-{index}" / layout.unfinished(number), fields)
    others = merged_copy.lines_for_commit(directory, DUMP, before, number)
    snapshot_set.commit(directory, DUMP, layout.Manifest(SLOTS, number, others))
    if merged:
        with snapshot_set.open_snapshot(directory, DUMP) as files:
            merge(files, directory / "merged")
        merged_copy.install(directory, DUMP, layout.read_manifest(directory), directory / "merged")


def loaded(directory):
    start(directory, appendonly=False)
    restored = snapshot_set.is_restored(directory, DUMP)
    found = snapshot_set.sources(directory, DUMP, [((0, 16383),)], 0, restored=restored)
    return [source.path for source in found]


@pytest.mark.long
@pytest.mark.parametrize("first", ["earlier save", "earlier release", "other server"])
def test_every_mix_of_two_saves_loads_one_of_them_or_is_refused(tmp_path, first):
    old, new = tmp_path / "old", tmp_path / "new"
    save(old, stamped=first != "earlier release")
    if first != "other server":
        shutil.copytree(old, new)
    save(new)
    for number, origins in enumerate(itertools.product(*[(old, new)] * 3, (old, new, None))):
        mix = tmp_path / str(number)
        for name, origin in zip(FILES, origins, strict=True):
            if origin:
                (mix / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(origin / name, mix / name)
        if len(set(origins)) == 1:
            assert loaded(mix) == [mix / name for name in FILES[:2]]
        elif origins[3]:
            assert loaded(mix) == [mix / DUMP]
        elif len(set(origins[:3])) == 1:
            with pytest.raises(LayoutError, match="deleted or moved"):
                loaded(mix)
        else:
            with pytest.raises(LayoutError, match=r"shard-0/dump\.rdb.*shard-1/dump\.rdb"):
                loaded(mix)
            assert run("export", tmp_path / "out.rdb", "--data", mix).exit_code == 1
            assert run("doctor", "--data", mix).exit_code == 1


def test_a_file_of_the_wrong_shard_falls_back_to_an_older_copy(tmp_path, caplog):
    save(tmp_path)
    save(tmp_path, merged=False)
    shutil.copy(tmp_path / FILES[0], tmp_path / FILES[1])
    assert loaded(tmp_path) == [tmp_path / DUMP]
    assert "from another save" in caplog.text


def test_the_leftover_of_an_unrelated_save_is_not_committed(tmp_path):
    save(tmp_path, merged=False)
    write_rdb(tmp_path / "shard-0/temp-1.rdb", stamp_fields(new_save_id(), 0, 2))
    assert len({read_stamp(path).save for path in loaded(tmp_path)}) == 1


def test_a_save_by_an_earlier_release_after_ours_loads(tmp_path):
    save(tmp_path)
    save(tmp_path, stamped=False)
    assert len(loaded(tmp_path)) == 2


@pytest.mark.parametrize(
    ("skew", "merged", "files"), [(1, True, 2), (2, True, 1), (60, False, 2), (61, False, 0)]
)
def test_files_without_a_save_id_are_compared_by_their_headers(tmp_path, skew, merged, files):
    save(tmp_path, stamped=False, merged=merged)
    write_rdb(tmp_path / FILES[0], created=NOW - skew)
    if files:
        assert len(loaded(tmp_path)) == files
    else:
        with pytest.raises(LayoutError, match="do not belong together"):
            loaded(tmp_path)


def test_a_newer_format_is_refused(tmp_path):
    save(tmp_path)
    path = tmp_path / layout.MANIFEST
    path.write_text(path.read_text().replace("format 4", "format 5"))
    with pytest.raises(LayoutError, match="format version 5"):
        loaded(tmp_path)


def test_importing_part_of_a_save_warns(tmp_path):
    save(tmp_path)
    assert "only shard 0 of 2" in run("import", tmp_path / FILES[0], tmp_path / "new").stderr


def test_aux_fields_are_read_in_every_encoding(tmp_path):
    random = Random(1)
    fields = {b"f%d" % n: bytes(random.choices(b"0000000012", k=n * n)) for n in range(40)}
    write_rdb(tmp_path / DUMP, fields.items())
    assert read_fields(tmp_path / DUMP) == {b"ctime": b"%d" % NOW, **fields}


@pytest.mark.parametrize("foreign", ["shards.slots", f"shard-1/appendonlydir/{NAME}.manifest"])
def test_aof_files_of_two_datasets_are_refused(tmp_path, foreign):
    logs(tmp_path, [A], [B])
    (tmp_path / "shards.slots").write_text(slot_files.slot_map(SLOTS))
    assert validate(tmp_path, Names(), aof=True) == []
    assert stored_dataset(tmp_path, tmp_path, Names()) == "ours"
    path = tmp_path / foreign
    path.write_text(path.read_text().replace("ours", "theirs"))
    with pytest.raises(LayoutError, match=f"{path} is from dataset theirs"):
        start(tmp_path, appendonly=True)
    assert "dataset theirs" in run("restore", tmp_path, tmp_path / "restored").stderr


def test_one_shard_does_not_start_empty_over_an_aof_without_a_manifest(tmp_path):
    (log,) = logs(tmp_path, [A])
    (log / f"{NAME}.manifest").unlink()
    with pytest.raises(LayoutError, match="manifest is missing"):
        start(tmp_path, appendonly=True, shards=1)


def test_a_stale_slot_map_deletes_no_aof(tmp_path):
    logs(tmp_path, [A], [A], [B])
    (tmp_path / "shards.slots").write_text(slot_files.slot_map(SLOTS, began=3))
    log_layout.rename_to_shard_count(tmp_path, "appendonlydir", Names().read_manifest)
    (kept,) = tmp_path.glob("before-resharding/shard-2/*/*.incr.aof")
    assert kept.read_bytes() == B


@pytest.mark.parametrize("shards", [1, 2, 3])
def test_only_commands_after_the_save_make_the_aof_newer(tmp_path, shards):
    path = logs(tmp_path, *[[A, B]] * shards)[-1] / f"{NAME}.2.incr.aof"
    save(tmp_path)
    for tail, newer in ((b"", Newer.SNAPSHOT), (stamp(1), Newer.SNAPSHOT), (A, Newer.AOF)):
        path.write_bytes(path.read_bytes() + tail)
        assert recency.which_is_newer(tmp_path, "appendonlydir", NAME, tmp_path, DUMP) is newer


def test_an_aof_is_newer_than_the_foreign_snapshot_that_it_outlasted(tmp_path):
    logs(tmp_path, [A])
    write_rdb(tmp_path / DUMP)
    files = tmp_path, "appendonlydir", NAME, tmp_path, DUMP
    recency.record_end(*files)
    assert recency.which_is_newer(*files) is Newer.AOF
    write_rdb(tmp_path / DUMP, created=NOW + 1)
    assert recency.which_is_newer(*files) is Newer.UNKNOWN


def test_the_pointer_to_an_aof_survives_a_move_to_another_disk(tmp_path):
    (tmp_path / "old dir").mkdir()
    log_layout.write_pointer(tmp_path / "old dir", tmp_path)
    shutil.copytree(tmp_path / "old dir", tmp_path / "new")
    shutil.rmtree(tmp_path / "old dir")
    assert log_layout.place_of(tmp_path / "new") == tmp_path


@pytest.mark.parametrize(
    ("change", "result"),
    [
        (lambda path: disk.truncate_to(path, 1), b"o"),
        (lambda path: disk.overwrite(path, 0, b"x"), b"xld\n"),
        (lambda path: os.close(disk.create_file(path)), b""),
        (lambda path: slot_files.record_moves(path.parent, 1, [(2, 3, 0)]), b"old\n1 0 2-3\n"),
    ],
)
def test_no_change_reaches_another_hard_link(tmp_path, change, result):
    original, link = tmp_path / "original", tmp_path / slot_files.MOVED_SLOTS
    original.write_bytes(b"old\n")
    os.link(original, link)
    change(link)
    assert (original.read_bytes(), link.read_bytes()) == (b"old\n", result)


@pytest.mark.parametrize("words", [("backup",), ("export",), ("restore", "."), ("import", ".")])
@pytest.mark.parametrize("url", ["gs://x/y", "me@host:backups"])
def test_a_url_is_not_taken_for_a_directory(tmp_path, monkeypatch, words, url):
    monkeypatch.chdir(tmp_path)
    for module in ("backup.command", "storage.files"):
        monkeypatch.setattr(f"shardctl.{module}.Client", lambda target: pytest.fail("connected"))
    result = run(*words, url)
    assert result.exit_code == 2
    assert "not a local path" in result.stderr
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("taken", "at", "warns"), [(0, 10, False), (0, 11, True), (20, 20, False), (20, 21, True)]
)
def test_restoring_past_the_end_of_a_backup_warns(tmp_path, taken, at, warns):
    logs(tmp_path / "backup", [stamp(10) + A])
    if taken:
        (tmp_path / "backup/backup-time").write_text(f"{taken}\n")
    result = run("restore", tmp_path / "backup", tmp_path / "data", "--at", at)
    assert (result.exit_code, "past the end" in result.stderr) == (0, warns)


@pytest.mark.parametrize("command", ["restore", "import"])
@pytest.mark.parametrize("target", [".", "new/data"])
def test_restored_files_are_writable_by_the_owner_of_the_directory(tmp_path, command, target):
    service = tmp_path / "service"
    service.mkdir()
    owner = os.geteuid() or 12345
    os.chown(service, owner, -1)
    logs(tmp_path / "restore", [A], [B])
    (tmp_path / "import").write_bytes(GOOD)
    for path in tmp_path.rglob("*.aof"):
        path.chmod(0o400)
    assert run(command, tmp_path / command, service / target).exit_code == 0
    found = {(one.stat().st_uid, one.stat().st_mode & 0o600) for one in service.rglob("*")}
    assert found == {(owner, 0o600)}
