"""Recovery of AOFs in the format of versions up to 0.2.0.

There, a `#TXN` comment gives the length of a transaction's commands, and writes do not record which
writes of other shards they depend on.
"""

import itertools
import random

import pytest

from persistence.aof.annotations import boot_id
from persistence.aof.merge import Merge
from persistence.aof.parts import LogError
from persistence.aof.recovery import plan_recovery, scan_all
from tests.support.aof_files import AofFiles
from tests.support.resp_client import encode
from tests.support.soak import scaled

SELECT = encode("SELECT", 0)
KILLED = b"#ERA 1 %b everysec\r\n" % boot_id()
REBOOTED = b"#ERA 1 earlier-boot everysec\r\n"


def part(id, participants=2, commands=None):
    data = SELECT + (commands or encode("RPUSH", "ids", id))
    return b"#TXN %d %d %d\r\n%b" % (id << 12 | participants, participants, len(data), data)


def loaded(tmp_path, *contents):
    files = AofFiles(tmp_path, len(contents))
    files.replace(list(contents))
    try:
        first = files.start()
        assert files.start() == first
        return first
    finally:
        files.kill()


@pytest.mark.parametrize("era", [KILLED, b"#ERA 1 earlier-boot always\r\n"], ids=["kill", "always"])
def test_a_part_that_another_shard_lacks_goes_alone(tmp_path, era):
    logs = era + part(1) + part(2) + part(3), era + part(1) + part(3)
    assert loaded(tmp_path, *logs) == [[1, 3], [1, 3]]


def test_a_power_failure_takes_what_came_after_it_everywhere(tmp_path):
    logs = part(1) + part(2) + part(3), part(1), part(3) + part(4, 1)
    assert loaded(tmp_path, *(REBOOTED + log for log in logs)) == [[1], [1], []]


def test_a_shard_that_has_not_begun_the_newest_generation_keeps_its_parts(tmp_path):
    newer = KILLED.replace(b"#ERA 1", b"#ERA 2") + part(1)
    assert loaded(tmp_path, newer, KILLED + part(1) + part(5), newer) == [[1], [1, 5], [1]]


def test_a_repeated_number_does_not_complete_half_a_transaction(tmp_path):
    between = b"".join(part(id) for id in range(2, 500))
    whole = KILLED + part(1) + between
    assert loaded(tmp_path, whole + part(1), whole) == [list(range(1, 500))] * 2


def test_a_torn_part_is_absent_wherever_it_ends(tmp_path):
    for size in range(1, len(part(2)), 3):
        logs = KILLED + part(1) + part(2), KILLED + part(1) + part(2)[:size]
        assert loaded(tmp_path / str(size), *logs) == [[1], [1]]


@pytest.mark.parametrize("era", [KILLED, REBOOTED], ids=["kill", "power"])
@pytest.mark.parametrize("select", [b"", SELECT], ids=["command", "with-select"])
def test_the_stale_length_of_a_deleted_flushall_is_not_trusted(tmp_path, era, select):
    edited = (
        era + part(1) + part(2, 2, encode("FLUSHALL")).removesuffix(select + encode("FLUSHALL"))
    )
    assert loaded(tmp_path, edited + SELECT + encode("RPUSH", "ids", 3), edited) == [[1, 3], [1]]


@pytest.mark.parametrize("seed", range(scaled(40, 400)))
def test_what_is_left_is_whole_and_the_most_that_can_be(tmp_path, monkeypatch, seed):
    rng = random.Random(seed)
    monkeypatch.setattr("persistence.aof.recovery.TAIL_BYTES_MIN", rng.choice([1, 200, 1 << 16]))
    logs = [[] for _ in range(3)]
    for id in range(1, 30):
        shards = rng.sample(range(3), rng.choice([2, 2, 3]))
        for shard in shards:
            logs[shard].insert(len(logs[shard]) - (rng.random() < 0.3), (id, len(shards)))
    lost = [log[: len(log) - rng.randrange(8)] for log in logs]
    files = AofFiles(tmp_path, 3)
    files.replace([REBOOTED + b"".join(part(*one) for one in log) for log in lost])
    repairs = plan_recovery(scan_all(files.logs)).repairs
    ends = tuple(
        data[: one.end].count(b"#TXN") for data, one in zip(files.contents(), repairs, strict=True)
    )
    for longer in itertools.product(*(range(ends[at], len(lost[at]) + 1) for at in range(3))):
        left = [one for at in range(3) for one in lost[at][: longer[at]]]
        assert all(left.count(one) == one[1] for one in left) == (longer == ends)


def test_only_incomplete_transactions_are_remembered(tmp_path):
    """Recovery needs little memory to match up cross-shard transactions in the shards' AOFs."""
    rng, logs, incomplete = random.Random(1), [[KILLED] for _ in range(3)], set()
    for id in range(1, 30_000):
        # Shard 2 takes part in few transactions, so its AOF is much shorter than the others.
        shards = rng.choices([(0, 1), (0, 2), (0, 1, 2)], [50, 1, 1])[0]
        if id % 200 == 0:
            incomplete.add(id)
        for shard in shards[id in incomplete :]:
            logs[shard].append(part(id, len(shards)))
    files = AofFiles(tmp_path, 3)
    files.replace([b"".join(log) for log in logs])
    merge = Merge([log.scanner(0, None) for log in scan_all(files.logs)], [0] * 3)
    merge.run()
    merge.check()
    assert {number >> 12 for _, _, _, number, _ in merge.unmatched()} == incomplete
    assert merge.peak < 1000


@pytest.mark.parametrize(
    "line",
    [
        *(b"#TXN 8194 29", b"#TXN ", b"#TXN 8194 2 -9", b"#TXN x 2 29", b"#TXN 1 2 3 4"),
        *(b"#TXN 8194 2 99999999999999999999", b"#ERA ", b"#ERA x boot always", b"#ERA 1 always"),
    ],
)
def test_a_broken_annotation_is_an_error(tmp_path, line):
    with pytest.raises(LogError, match=f"at offset {len(SELECT)}: "):
        loaded(tmp_path, SELECT + line + b"\r\n" + SELECT, b"")
