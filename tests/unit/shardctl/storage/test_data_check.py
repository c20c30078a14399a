"""shardctl doctor --data reads the contents of the data files."""

import pytest

from persistence.aof.manifest import path_of
from protocol.client.requests import encode
from tests.unit.persistence.test_directory import save, write_rdb
from tests.unit.shardctl.storage.test_replacing_data import run

SET = encode([b"SET", b"key", b"value"])
NAME = "appendonly.aof"


def doctor(directory):
    result = run("doctor", "--data", directory)
    return result.exit_code, " ".join(result.output.split())


def write_aof(directory, kind):
    """Write an AOF whose base file has the given format, and return (base file, incr file)."""
    log = directory / "appendonlydir"
    log.mkdir()
    base = log / f"{NAME}.1.base.{'rdb' if kind == 'rdb' else 'aof'}"
    incr = log / f"{NAME}.1.incr.aof"
    if kind != "commands":
        write_rdb(base)
    if kind != "rdb":
        with base.open("ab") as file:
            file.write(SET)
    incr.write_bytes(SET)
    path_of(log, NAME).write_text(f"file {base.name} seq 1 type b\nfile {incr.name} seq 1 type i\n")
    return base, incr


@pytest.mark.parametrize("kind", ["rdb", "commands", "preamble", "snapshot"])
def test_a_truncated_base_file_or_snapshot_is_an_error(tmp_path, kind):
    if kind == "snapshot":
        save(tmp_path, merged=False)
        path = tmp_path / "shard-1/dump.rdb"
    else:
        path, _ = write_aof(tmp_path, kind)
    code, text = doctor(tmp_path)
    assert code == 0
    assert "No problems found" in text
    path.write_bytes(path.read_bytes()[:-10])
    code, text = doctor(tmp_path)
    assert code == 1
    assert path.name in text.replace(" ", "")


@pytest.mark.parametrize(
    ("data", "code", "words"),
    [(SET[:-1], 0, "incomplete write"), (b"?" + SET, 1, "corrupt at offset 0")],
)
def test_the_incr_file_of_a_single_shard_is_checked(tmp_path, data, code, words):
    write_aof(tmp_path, "rdb")[1].write_bytes(data)
    found, text = doctor(tmp_path)
    assert found == code
    assert words in text


@pytest.mark.parametrize("has_preamble", [False, True])
@pytest.mark.parametrize(
    ("data", "code", "words"),
    [
        (SET, 0, "No problems found"),
        (SET + SET[:-10], 0, "incomplete write"),
        (SET + b"?" + SET, 1, "corrupt at offset"),
    ],
)
def test_a_single_file_aof_may_be_torn_but_not_corrupt(tmp_path, has_preamble, data, code, words):
    """By default the server drops a torn last write, so it is no reason to restore a backup."""
    if has_preamble:
        write_rdb(tmp_path / NAME)
    with (tmp_path / NAME).open("ab") as file:
        file.write(data)
    found, text = doctor(tmp_path)
    assert found == code
    assert words in text
