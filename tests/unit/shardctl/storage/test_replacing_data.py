"""import, restore and export: bad input changes nothing, and a crash leaves old or new data."""

from __future__ import annotations

import fcntl
import itertools
import os
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from persistence.files import replacement
from persistence.files.layout import LayoutError
from persistence.files.unloaded import AOF, RDB, DataFiles
from router.config import Config
from router.control.durability import startup
from router.control.durability.aof.location import AofLocation
from shardctl.main import main
from tests.support.rdb_writer import LIBRARY
from tests.unit.persistence.aof.test_backup import ERA, NAME, A, B, C, logs
from tests.unit.persistence.rdb.test_loader import sealed, string

pytestmark = pytest.mark.long

GOOD = sealed(string(b"key", b"value"))
BAD = {
    "text": b"some notes",
    "empty": b"",
    "truncated": GOOD[:-12],
    "too new": sealed(b"", b"REDIS0018"),
    "wrong checksum": GOOD.replace(b"value", b"other"),
    "corrupt listpack": sealed(b"\x10\x01k\x03abc"),
    "invalid library": sealed(b"\xf5\x0e#!lua name=a\n("),
}


def run(*words: object) -> Result:
    return CliRunner().invoke(main, [str(word) for word in words], catch_exceptions=False)


def contents(directory: Path) -> dict[str, bytes]:
    files = (path for path in directory.rglob("*") if path.is_file())
    found = {str(path.relative_to(directory)): path.read_bytes() for path in files}
    return {name: data for name, data in found.items() if not name.startswith(replacement.STAGED)}


def start(directory: Path, *, appendonly: bool, shards: int = 2) -> AofLocation:
    """Find the AOF and validate the data files, as the router does at startup.

    Return the AOF's location. No shard is started.
    """
    config = Config()
    config.values.update(dir=str(directory), appendonly=appendonly, shards=shards)
    place = AofLocation(config)
    place.find()
    place.let_go()
    startup.settle(config, place.path, logged=place.is_loaded)
    return place


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """A directory with the AOF and the snapshot of two shards."""
    directory = tmp_path / "data"
    for index, log in enumerate(logs(directory, [A], [B])):
        (log.parent / "dump.rdb").write_bytes(sealed(string(b"%d" % index, b"old")))
    (directory / "shards.manifest").write_text(
        "saving 1\nshard 0 0-8191\nshard 1 8192-16383\ncopy dump.rdb 1\n"
    )
    return directory


@pytest.fixture
def inputs(tmp_path: Path) -> dict[str, Path]:
    logs(tmp_path / "backup", [C], [C], [C])
    code = LIBRARY % (b"lib", b"f")
    library = b"\xf5\x80" + len(code).to_bytes(4, "big") + code
    (tmp_path / "new.rdb").write_bytes(sealed(library + b"\xfe\x20" + string(b"k", b"v")))
    return {"import": tmp_path / "new.rdb", "restore": tmp_path / "backup"}


@pytest.mark.parametrize("kind", BAD)
def test_a_bad_rdb_is_not_imported(data: Path, tmp_path: Path, kind: str) -> None:
    before = contents(data)
    (tmp_path / "input").write_bytes(BAD[kind])
    result = run("import", tmp_path / "input", data, "--force")
    assert result.exit_code == 1
    assert f"{tmp_path}/input" in result.output
    assert contents(data) == before
    assert not (data / replacement.STAGED).exists()


@pytest.mark.parametrize("kind", [*sorted(BAD.keys() - {"empty"}), "slot map", "duplicate shard"])
def test_a_bad_backup_is_not_restored(data: Path, inputs: dict[str, Path], kind: str) -> None:
    before, backup = contents(data), inputs["restore"]
    manifest = backup / "shard-2" / "appendonlydir" / f"{NAME}.manifest"
    if kind == "slot map":
        (backup / "shards.slots").write_text("shard 0 0-1\nshard 1 2-3\nshard 2 4-5\n")
    elif kind == "duplicate shard":
        manifest.write_text(manifest.read_text().replace("shard 2", "shard 1"))
    else:
        manifest.with_name("base.rdb").write_bytes(BAD[kind])
        manifest.write_text(manifest.read_text() + "file base.rdb seq 1 type b\n")
    assert run("restore", backup, data, "--force").exit_code == 1
    assert contents(data) == before


@pytest.mark.parametrize("command", ["import", "restore"])
def test_a_crash_at_any_step_leaves_the_old_data_or_the_new(
    data: Path, inputs: dict[str, Path], monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    outcomes = []
    left = 0

    def fsync(descriptor: int) -> None:
        nonlocal left
        left -= 1
        if left == 0:
            raise SystemExit(9)

    monkeypatch.setattr(os, "fsync", fsync)
    for step in itertools.count(1):
        copy = shutil.copytree(data, data.with_name(f"copy-{step}"))
        left = step
        code = run(command, inputs[command], copy, "--force").exit_code
        left = 0
        start(copy, appendonly=command == "restore")
        (copy / "shards.logged").unlink(missing_ok=True)
        for kept in (*copy.glob("skipped-aof-*"), *copy.glob("superseded-*")):
            assert contents(kept).items() <= contents(data).items()
            shutil.rmtree(kept)
        outcomes.append(contents(copy))
        if code != 9:
            break
    old, new = contents(data), outcomes[-1]
    assert outcomes[0] == old != new == outcomes[-2]
    assert all(outcome in (old, new) for outcome in outcomes)


@pytest.mark.parametrize("command", ["import", "restore"])
def test_data_is_replaced_only_with_force_and_the_lock(
    data: Path, inputs: dict[str, Path], command: str
) -> None:
    for manifest in data.rglob("*.manifest"):
        manifest.unlink()
    assert "--force" in run(command, inputs[command], data).output
    descriptor = os.open(data, os.O_RDONLY)
    fcntl.flock(descriptor, fcntl.LOCK_SH)
    result = run(command, inputs[command], data, "--force")
    os.close(descriptor)
    assert "in use" in result.output


def test_restore_keeps_an_operators_copies(data: Path, inputs: dict[str, Path]) -> None:
    """`shardctl restore --force` keeps a copy of the data that an operator made in a subdirectory.

    Regression: it deleted every subdirectory that held a manifest file.
    """
    before = contents(data)
    shutil.copytree(data, data / "copy")
    assert run("restore", inputs["restore"], data, "--force").exit_code == 0
    assert contents(data / "copy") == before


def test_a_skipped_import_is_reported_until_it_is_loaded(
    data: Path, inputs: dict[str, Path]
) -> None:
    for path in data.rglob("*.aof"):
        os.utime(path, (1, 1))
    # Only --force would set the AOF aside, and a snapshot needs that option.
    for path in (data / "shards.manifest", *data.glob("shard-*/dump.rdb")):
        path.unlink()
    done = run("import", inputs["import"], data)
    assert (done.exit_code, "Use --force to set it aside" in done.output) == (1, True)
    assert not (data / "dump.rdb").exists()
    shutil.copyfile(inputs["import"], data / "dump.rdb")  # as 0.10.0 imported it
    DataFiles(data, RDB, "dump.rdb").mark()
    starts = [start(data, appendonly=on) for on in (True, True, False, True)]
    # A start without the AOF reports it, because it may be newer than a foreign snapshot.
    assert [place.unloaded for place in starts] == ["rdb", "rdb", "aof", ""]


def test_a_restore_is_never_skipped(data: Path, inputs: dict[str, Path]) -> None:
    assert run("restore", inputs["restore"], data, "--force").exit_code == 0
    starts = [start(data, appendonly=on) for on in (True, False, False, True)]
    assert [(place.is_loaded, place.unloaded) for place in starts] == [(True, "")] * 4


def test_an_earlier_releases_restore_does_not_replace_the_snapshot(data: Path) -> None:
    """That release has skipped the AOF under `appendonly no`, perhaps for months."""
    DataFiles(data, AOF, "appendonlydir").mark()
    place = start(data, appendonly=False)
    assert (place.is_loaded, place.unloaded) == (False, "aof")


def test_export_overwrites_only_rdb_files(data: Path, tmp_path: Path) -> None:
    for path in data.rglob("*.aof"):
        os.utime(path, (1, 1))
    notes = tmp_path / "notes"
    notes.write_text("REDIS notes")
    assert "--force" in run("export", notes, "--data", data).output
    assert notes.read_text() == "REDIS notes"
    assert run("export", notes, "--data", data, "--force").exit_code == 0
    assert run("export", notes, "--data", data).exit_code == 0
    assert "part of the snapshot" in run("export", data / "shard-0", "--data", data).output


@pytest.mark.parametrize("shards", [1, 2, 3])
@pytest.mark.parametrize("lost", ["shards.manifest", "shard-1/*/*", "shard-*/*/*.manifest"])
def test_no_shard_starts_empty_over_unlisted_files(data: Path, lost: str, shards: int) -> None:
    for path in data.glob(lost):
        path.unlink()
    with pytest.raises(LayoutError, match="manifest is missing"):
        start(data, appendonly=lost != "shards.manifest", shards=shards)


def test_a_truncated_snapshot_manifest_stops_the_start(data: Path) -> None:
    (data / "shards.manifest").write_text("saving 1\nshard 0 0-8191\n")
    with pytest.raises(LayoutError, match="shard-1"):
        start(data, appendonly=False)


def test_a_crash_during_the_first_start_does_not_stop_the_next(tmp_path: Path) -> None:
    _, log = logs(tmp_path, [ERA], [b""])
    (log / f"{NAME}.1.base.rdb").write_bytes(sealed(b""))
    (log / f"{NAME}.manifest").unlink()
    assert start(tmp_path, appendonly=True).is_loaded


@pytest.mark.parametrize(
    ("created", "modified", "is_stale"),
    [(1, 1, True), (2, 1, True), (3, 3, False), (1, 3, True), (3, 1, False)],
    ids=["stale", "same second", "saved by one shard", "stale but touched", "copied directory"],
)
def test_a_stale_plain_snapshot_does_not_hide_a_lost_manifest(
    data: Path, created: int, modified: int, is_stale: bool
) -> None:
    def write(path: Path, created: int, modified: int) -> None:
        path.write_bytes(sealed(b"\xfa\x05ctime\xc2" + created.to_bytes(4, "little")))
        os.utime(path, (modified, modified))

    (data / "shards.manifest").unlink()
    for path in data.glob("shard-*/dump.rdb"):
        write(path, 2, 2)
    write(data / "dump.rdb", created, modified)
    if is_stale:
        with pytest.raises(LayoutError, match="manifest is missing"):
            start(data, appendonly=False)
    else:
        assert not start(data, appendonly=False).is_loaded
