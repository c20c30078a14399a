"""Tests merging several RDB files into one while they are still being written.

The files grow by pieces of random size. The result must have all of their keys.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from random import Random

import pytest

from persistence.files import direct_writer
from persistence.rdb import interleaving
from persistence.rdb.merging import MergeError
from persistence.rdb.records import scan
from tests.property.test_snapshots import Draw, fill, without_minus_zero
from tests.support.shard import Shard
from tests.support.snapshots import digest, load, save


def merged(
    folder: Path, files: list[bytes], draw: Random | None, patch: pytest.MonkeyPatch
) -> bytes:
    """Write the RDB contents in `files` to `folder`, merge them, and return the merged RDB.

    If the RNG `draw` is given, the files start empty, and grow whenever the merge waits for data.
    """
    paths = [folder / str(index) for index in range(len(files))]
    for path, data in zip(paths, files, strict=True):
        path.write_bytes(b"" if draw else data)

    def grow(*_: object) -> None:
        assert [path.stat().st_size for path in paths] != list(map(len, files)), "it would hang"
        index = draw.randrange(len(files))
        size = paths[index].stat().st_size
        with paths[index].open("ab") as file:
            file.write(files[index][size : size + draw.choice([1, 7, 100, 3000])])

    if draw:
        patch.setattr(interleaving, "_wait", grow)
    with contextlib.ExitStack() as stack, (folder / "merged").open("wb") as output:
        sources = [stack.enter_context(path.open("rb")) for path in paths]
        interleaving.interleave(sources, output, growing=bool(draw))
    return (folder / "merged").read_bytes()


@pytest.mark.parametrize("seed", range(12))
def test_growing_files_merge_into_the_whole_dataset(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    draw = Draw(seed)
    shard = Shard()
    for database in (0, 3, 15):
        shard.call("SELECT", database)
        fill(shard, draw)
        for number in range(20):
            shard.call("SET", f"timed{database}:{number}", "v", "EX", 10**6 + number)
        shard.call("HSETEX", "fields", "EX", 10**6, "FIELDS", 1, "f", "v")
    without_minus_zero(shard)
    policy = (b"noeviction", b"allkeys-lru", b"allkeys-lfu")[seed % 3]
    files = [
        save(
            shard.keyspace,
            own_slots=bytes(slot % 3 == index for slot in range(16384)),
            policy=policy,
            aux=[(b"ctime", b"1")],
        )
        for index in range(3)
    ]
    monkeypatch.setattr(interleaving, "TURN_BYTES", (1, 500)[seed % 2])
    monkeypatch.setattr(interleaving, "PIECE_BYTES", (16, 200, 1 << 16)[seed // 4])
    monkeypatch.setattr(direct_writer, "BLOCK_BYTES", 4096)
    assert digest(load(merged(tmp_path, files, Random(seed), monkeypatch))) == digest(shard)


@pytest.mark.parametrize(
    "string",
    [
        b"\0",
        b"\x3f" + bytes(63),
        b"\x40\x40" + bytes(64),
        b"\x7f\xff" + bytes(16383),
        b"\x80\0\0\x40\0" + bytes(16384),
        b"\xc1\1\2",
        b"\xc3\2\1\0a",
    ],
    ids=len,
)
def test_a_record_ends_only_with_its_last_byte(string: bytes) -> None:
    record = b"\0" + string + string
    data = memoryview(record * 2)
    for size in range(len(data) + 1):
        assert scan(data[:size], 0, len(data), 0) == (size - size % len(record), 0)


def test_a_damaged_file_is_never_merged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shard = Shard()
    shard.call("SET", "key", "value", "EX", 10**6)
    shard.call("RPUSH", "list", "a", "b")
    data = save(shard.keyspace, aux=[(b"ctime", b"1")])
    for at in range(len(data)):
        for damaged in (data[:at], data[:at] + bytes([data[at] ^ 0x81]) + data[at + 1 :]):
            with pytest.raises(MergeError):
                merged(tmp_path, [damaged], None, monkeypatch)
