"""What a week of continuous backup costs, under a simulated clock.

    python -m bench.backup_week [--only idle|busy|heavy] [--days N] [--writes-per-second N]

No server runs. Instead, a synthetic replication stream is fed to the real backup code, and
`shardctl restore` then restores the result. The benchmark reports the number of uploads, and the
CPU time to restore the backup and to restart the backup process. It exits with status 1 if any of
these misses its target.
"""

from __future__ import annotations

import argparse
import resource
import subprocess
import sys
import tempfile
import time
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Final

from protocol.client.requests import encode
from shardctl.backup.archive import index
from shardctl.backup.archive.compaction import PACK_BYTES_MAX, Compactor
from shardctl.backup.archive.destination import AUDIT_SECONDS, PRUNE_SECONDS
from shardctl.backup.archive.follower import Follower, Options
from shardctl.backup.archive.objects import GROUP, PACKS, Mark, pack_head, snapshot_stem, upload
from shardctl.backup.archive.retention import prune
from shardctl.backup.archive.segmenter import Segmenter
from shardctl.backup.archive.stores import CHUNK_BYTES, MissingError, Store
from shardctl.common.client import Target

DAY: Final = 86_400
START: Final = 1_700_000_000
REPLID: Final = "a" * 40
SNAPSHOT_SECONDS: Final = 6 * 3600
KEYS: Final = 1000
HEAVY_BYTES_PER_SECOND: Final = 1 << 20
PING: Final = encode([b"ping"])
EMPTY_RDB: Final = b"REDIS0011\xff" + bytes(8)
IDLE_UPLOADS_MAX: Final = 2000
RESTORE_SECONDS_MAX: Final = 3.0
START_SECONDS_MAX: Final = 0.05


class MemoryStore:
    """An in-memory object store that counts its list, get and put requests.

    As in S3, a listing takes one request for each 1,000 names.
    """

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.requests: Counter[str] = Counter()

    def __str__(self) -> str:
        return "memory"

    def names(self, prefix: str = "") -> Iterator[str]:
        is_pack = prefix.startswith(PACKS)
        found = [x for x in list(self.objects) if x.startswith(prefix) and ("/" in x) == is_pack]
        self.requests["list"] += 1 + len(found) // 1000
        return iter(found)

    def stamps(self, prefix: str = "") -> Iterator[tuple[str, str]]:
        return ((name, str(hash(self.objects[name]))) for name in self.names(prefix))

    def read(self, name: str) -> Generator[bytes]:
        self.requests["get"] += 1
        if (data := self.objects.get(name)) is None:
            raise MissingError(f"{self}/{name}: no such object")
        for at in range(0, len(data), CHUNK_BYTES):
            yield data[at : at + CHUNK_BYTES]

    def put(self, name: str, file: Path) -> str:
        self.requests["put"] += 1
        self.objects[name] = file.read_bytes()
        return str(hash(self.objects[name]))

    def delete(self, name: str) -> None:
        self.objects.pop(name, None)


class Recorder:
    """Stores a replication stream as the backup process does, one simulated second per `tick`."""

    def __init__(
        self, store: Store, scratch: Path, start: Mark, retention_seconds: float = 7 * DAY
    ) -> None:
        self.store, self.scratch, self.retention_seconds = store, scratch, retention_seconds
        self.replid, self.second = start.replid, start.second
        self.compactor = Compactor(store, scratch, retention_seconds / 4)
        self.segmenter = Segmenter(start, self._write)
        self._has_uploaded = False

    def _write(self, stem: str, chunks: list[bytes]) -> None:
        upload(self.store, stem, chunks, self.scratch)
        self._has_uploaded = True

    @property
    def now(self) -> Mark:
        return Mark(self.second * 1000 - 50, self.replid, self.segmenter.offset)

    def snapshot(self, data: bytes = EMPTY_RDB) -> None:
        time_ms, replid, offset = self.now
        upload(self.store, snapshot_stem(replid, offset, time_ms), [data], self.scratch)

    def tick(self, data: bytes = b"") -> None:
        self.second += 1
        if data:
            self.segmenter.feed(data)
        self.segmenter.take_marks(deque([self.now]), {self.replid: self.segmenter.offset})

    def compact_if_due(self) -> None:
        if self._has_uploaded and self.compactor.is_due(index.list_all(self.store)):
            self.compactor.run()
        self._has_uploaded = False

    def prune(self) -> None:
        prune(self.store, self.now, self.retention_seconds, self.scratch)


def record(scratch: Path, seconds: int, stream: Callable[[int], bytes], offset: int) -> MemoryStore:
    store = MemoryStore()
    store.objects[f"{GROUP}0"] = b"main"
    recorder = Recorder(store, scratch, Mark(START * 1000, REPLID, offset))
    for second in range(seconds):
        if second % SNAPSHOT_SECONDS == 0:
            recorder.snapshot()
            recorder.segmenter.flush()
        recorder.tick(stream(second))
        if second % AUDIT_SECONDS == 0:
            recorder.compact_if_due()
        if second % PRUNE_SECONDS == 0:
            recorder.prune()
    recorder.segmenter.seal()
    return store


def add_heavy_past(store: MemoryStore, scratch: Path, seconds: int) -> None:
    step = PACK_BYTES_MAX // HEAVY_BYTES_PER_SECOND
    for second in range(0, seconds, step):
        first, last = (
            Mark((START - seconds + at) * 1000, REPLID, at * HEAVY_BYTES_PER_SECOND)
            for at in (second, second + step)
        )
        stem, _ = pack_head(REPLID, first.offset, last.offset, last.time_ms, [first, last])
        store.objects[f"{PACKS}{stem}-{hash(stem) % (1 << 64):016x}.zst"] = b""
    for name in index.write(store, scratch):
        store.delete(name)


def restore_seconds(store: MemoryStore) -> float:
    """Return the CPU seconds that `shardctl restore` takes to restore the backup in `store`."""
    with tempfile.TemporaryDirectory() as scratch:
        (source := Path(scratch, "backup")).joinpath(PACKS).mkdir(parents=True)
        for name, data in store.objects.items():
            (source / name).write_bytes(data)
        before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        words = [sys.executable, "-m", "shardctl", "restore", str(source), f"{scratch}/restored"]
        subprocess.run(words, check=True, stdout=subprocess.DEVNULL)
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before


def start_cost(store: MemoryStore, scratch: Path) -> tuple[float, int]:
    """Measure the backup process's startup, which loads the backup catalog from `store`.

    Return the CPU seconds used and the number of requests made to `store`.
    """
    follower = Follower(Target(), store, Options(7 * DAY, SNAPSHOT_SECONDS, scratch, 1 << 30, ""))
    requests, began = store.requests.total(), time.process_time()
    follower.destination.load_catalog()
    return time.process_time() - began, store.requests.total() - requests


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=("idle", "busy", "heavy"))
    parser.add_argument("--days", type=float, default=7)
    parser.add_argument("--writes-per-second", type=int, default=20)
    options = parser.parse_args()
    # After a whole number of days, the next snapshot is just about due. That is the worst case for
    # a restore, because it leaves the most writes to replay.
    seconds, rate = int(options.days * DAY), options.writes_per_second
    writes = [encode([b"SET", b"key:%d" % key, b"%020d" % key]) for key in range(KEYS)]

    def busy(second: int) -> bytes:
        return b"".join(writes[at % KEYS] for at in range(second * rate, (second + 1) * rate))

    def idle(second: int) -> bytes:
        return b"" if second % 10 else PING

    is_met = True
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        minute = record(scratch, 60, busy, 0)
        restore_base, (start_base, _) = restore_seconds(minute), start_cost(minute, scratch)
        print(f"A one-minute backup restores in {restore_base:.2f} s of CPU.")
        print("week   uploads  objects  restore adds, s  start adds, ms  requests at start")
        for week in [options.only] if options.only else ["idle", "busy", "heavy"]:
            # A heavy week is too large to simulate. Only its last six hours have data, and the
            # earlier objects are empty but have realistic names.
            if week == "heavy":
                store = record(scratch, SNAPSHOT_SECONDS, busy, seconds * HEAVY_BYTES_PER_SECOND)
                add_heavy_past(store, scratch, seconds)
            else:
                store = record(scratch, seconds, idle if week == "idle" else busy, 0)
            uploads, restore = store.requests["put"], restore_seconds(store) - restore_base
            start, requests = start_cost(store, scratch)
            print(
                f"{week:5} {'-' if week == 'heavy' else uploads:>8} {len(store.objects):8} "
                f"{restore:16.2f} {(start - start_base) * 1000:15.1f} {requests:18}"
            )
            is_met &= restore < RESTORE_SECONDS_MAX and start - start_base < START_SECONDS_MAX
            is_met &= week != "idle" or uploads < IDLE_UPLOADS_MAX
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
