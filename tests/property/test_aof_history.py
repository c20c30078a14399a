"""Tests AOF recovery after several faults in a row, judged only by what the clients observed."""

import contextlib
import itertools
import math
from dataclasses import dataclass
from random import Random

import pytest

from persistence.aof import choices
from persistence.aof.merge import Merge
from persistence.aof.parts import LogError
from persistence.aof.recovery import plan_recovery, plan_rewind, scan_all
from persistence.commit.debts import Debt, release_command
from tests.support.aof_files import NOW_MS, AofFiles
from tests.support.resp_client import encode
from tests.support.soak import scaled

pytestmark = pytest.mark.long


@dataclass
class Write:
    shards: list[int]
    seen: float = math.inf  # when a client first saw it; its ID is its start time
    is_confirmed: bool = False  # by WAITAOF


class History:
    def __init__(self, root, seed):
        self.rng = Random(seed)
        self.files = AofFiles(root, 2 + seed % 3)
        self.clock = itertools.count(1)
        self.writes = {}
        self.copies = []
        self.dead = None
        self.files.start()

    def client(self):
        files, rng = self.files, self.rng
        while True:
            yield
            id, shards = next(self.clock), rng.sample(range(files.count), rng.choice([1, 1, 2]))
            if self.dead in shards:
                continue
            write = self.writes[id] = Write(shards)
            debtor = None
            for shard in shards:
                yield
                if shard != self.dead:
                    files.execute(shard, id, len(shards) if shards[1:] else 0)
                    yield
                if shard == self.dead:
                    debtor = shard
                else:
                    files.writers[shard].flush()
            if debtor is not None:
                if not shards[1:]:
                    continue
                (survivor,) = set(shards) - {debtor}
                debt = Debt(debtor, id << 12 | 2, NOW_MS, 0, encode("RPUSH", "ids", id))
                files.histories[survivor].log_debts(release_command([debt]))
                files.writers[survivor].flush()  # as before any reply that shows the write
            write.seen = next(self.clock)
            if rng.random() < 0.04:
                for shard in rng.sample(range(files.count), files.count):
                    yield
                    if shard != self.dead:
                        files.sync(shard)
                write.is_confirmed = self.dead is None

    def live(self):
        clients, self.dead = [self.client() for _ in range(6)], None
        for step in range(self.rng.randrange(5, 400)):
            next(self.rng.choice(clients))
            if self.dead is None and self.rng.random() < 0.003:
                self.dead = self.rng.randrange(self.files.count)
            if step % 20 == 0:
                self.copies.append(self.files.contents())

    def fail(self, fault):
        files, rng = self.files, self.rng
        contents = files.contents()
        for at, (data, synced) in enumerate(zip(contents, files.synced, strict=True)):
            if fault == "power":
                contents[at] = data[: rng.choice([synced, rng.randint(synced, len(data)), None])]
            elif fault == "copy":
                contents[at] = rng.choice(self.copies[-3:])[at]
        self.copies.clear()
        files.replace(contents)
        if fault == "copy" and plan_recovery(logs := scan_all(files.logs)).conflicts:
            choices.rewind(files.root, logs).apply(files.root)
        self.check(files.start(), fault)

    def check(self, lists, fault):
        present = {id for ids in lists for id in ids}
        absent = [write for id, write in self.writes.items() if id not in present]
        first_lost = min((write.seen for write in absent), default=math.inf)
        assert fault != "kill" or first_lost == math.inf, "a kill lost an acknowledged write"
        assert fault == "copy" or not any(write.is_confirmed for write in absent)
        assert max(present, default=0) < first_lost, "not a prefix"
        self.writes = {id: self.writes[id] for id in present}
        for shard, ids in enumerate(lists):
            assert sorted(ids) == sorted(id for id in present if shard in self.writes[id].shards)
        for write in self.writes.values():
            write.is_confirmed = True  # a restart makes the loaded data durable


@pytest.mark.parametrize("seed", range(scaled(25, 1000)))
def test_a_start_loads_a_prefix_of_the_acknowledged_history(tmp_path, seed):
    history = History(tmp_path, seed)
    try:
        for fault in history.rng.choices(["kill", "power", "power", "copy"], k=4):
            history.live()
            history.fail(fault)
    finally:
        history.files.kill()


@pytest.mark.parametrize("seed", range(scaled(3, 100)))
def test_damaged_logs_are_refused_or_cut_within_their_bounds(tmp_path, seed):
    history = History(tmp_path, seed)
    files, rng = history.files, history.rng
    history.live()
    history.fail("kill")
    history.live()
    whole = files.contents()
    for _ in range(100):
        damaged = [bytearray(data) for data in whole]
        victim = rng.choice(damaged)
        at = rng.choice([at for at, byte in enumerate(victim) if byte == ord("#")]) + rng.randrange(
            30
        )
        victim[at : at + rng.choice([0, 1, 9, 9999])] = rng.choice(
            [b"", b"9", b"9" * 19, b" ", b"\n#"]
        )
        files.replace(damaged)
        with contextlib.suppress(LogError):
            logs = scan_all(files.logs)
            merge = Merge([log.scanner(0, None) for log in logs], [0] * len(logs))
            merge.run()
            merge.check()
            for repair in (plan_rewind(logs) or plan_recovery(logs)).repairs:
                assert all(0 <= start < end <= repair.end for _, start, end in repair.blanks)
                assert 0 <= repair.end <= repair.log.size
