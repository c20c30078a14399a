"""Measures how much longer a SAVE takes when it also merges the shards' files into dump.rdb.

    python -m bench.merged_copy [--rounds N] [--only small|random] [--tree OTHER_CHECKOUT]

Merging writes the data twice. To show the least that this can cost, the benchmark also times
writing one plain file of the snapshot's size, and then two.

Set TMPDIR to a directory on the disk that you want to measure.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from bench.macro import load
from bench.macro.cases import encode
from bench.macro.persistence import ask
from bench.macro.servers import ROOT, Server, ServerFailed, start_shardis

SMALL_KEYS: Final = 1_000_000
SMALL_VALUE_BYTES: Final = 10
RANDOM_KEYS: Final = 4096
RANDOM_VALUE_BYTES: Final = 64 << 10
WRITE_BYTES: Final = 4 << 20
REST_SECONDS: Final = 0.6
"""The pause between measurements, so that none pays for deleting the previous one's files."""


def fill_small(server: Server) -> None:
    load.fill(server, SMALL_KEYS, SMALL_VALUE_BYTES)


def fill_random(server: Server) -> None:
    calls = ([b"SET", b"key:%d" % n, os.urandom(RANDOM_VALUE_BYTES)] for n in range(RANDOM_KEYS))
    load.pipeline(server, ((encode(call), 1) for call in calls))


DATASETS: Final = {"small": fill_small, "random": fill_random}


@contextlib.contextmanager
def filled(fill: Callable[[Server], None], copy: str, tree: Path) -> Iterator[Server]:
    server = start_shardis(0, 0, "--rdb-merged-copy", copy, tree=tree)
    try:
        fill(server)
        save_seconds(server)  # so that every measured save replaces a snapshot of the same size
        yield server
    finally:
        server.stop()


def save_seconds(server: Server) -> float:
    time.sleep(REST_SECONDS)
    began = time.monotonic()
    if (reply := ask(server, "SAVE")) != b"+OK\r\n":
        raise ServerFailed(f"SAVE answered {reply!r}")
    return time.monotonic() - began


def disk_seconds(directory: Path, size: int, copies: int) -> float:
    """Return the seconds to write and fsync `copies` files of `size` bytes concurrently.

    Writeback starts early, as it does in a save.
    """
    piece = memoryview(os.urandom(WRITE_BYTES))

    def write(path: Path) -> None:
        with path.open("wb") as file:
            for offset in range(0, size, WRITE_BYTES):
                file.write(piece[: size - offset])
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            file.flush()
            os.fsync(file.fileno())

    paths = [directory / f"plain-{number}" for number in range(copies)]
    time.sleep(REST_SECONDS)
    began = time.monotonic()
    with ThreadPoolExecutor(copies) as threads:
        list(threads.map(write, paths))
    seconds = time.monotonic() - began
    for path in paths:
        path.unlink()
    return seconds


def measure(name: str, rounds: int, tree: Path) -> None:
    fill = DATASETS[name]
    with filled(fill, "no", tree) as without, filled(fill, "yes", tree) as merging:
        size = (merging.directory / "dump.rdb").stat().st_size
        saves = [(save_seconds(without), save_seconds(merging)) for _ in range(rounds)]
        disk = [
            (disk_seconds(without.directory, size, 1), disk_seconds(without.directory, size, 2))
            for _ in range(rounds)
        ]
    sys.stdout.write(f"{name}, {size / 1e6:.0f} MB; median (range) of {rounds} rounds\n")
    report("SAVE without and with the copy", saves)
    report("disk alone, once and twice", disk)


def report(title: str, pairs: list[tuple[float, float]]) -> None:
    columns = list(zip(*pairs, strict=True))
    cells = "".join(
        f"{statistics.median(one) * 1e3:>6.0f} ms ({min(one) * 1e3:.0f}-{max(one) * 1e3:.0f})"
        for one in columns
    )
    added = statistics.median(columns[1]) / statistics.median(columns[0]) - 1
    sys.stdout.write(f"  {title:<31}{cells}  {added:+.0%}\n")


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure what the merged copy adds to a SAVE.")
    parser.add_argument("--rounds", type=int, default=7, help="measurements of each kind")
    parser.add_argument("--only", choices=DATASETS, help="measure one dataset")
    parser.add_argument("--tree", type=Path, default=ROOT, help="the checkout to measure")
    options = parser.parse_args()
    for name in [options.only] if options.only else DATASETS:
        measure(name, options.rounds, options.tree.resolve())


if __name__ == "__main__":
    main()
