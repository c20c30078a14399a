"""Recovering the shards' AOFs to a consistent state (format 4 in docs/internals/formats.md).

tests/property/test_aof_history.py does the same with random histories.
"""

import os

import pytest

from actors.ipc.aof_board import AofBoard
from persistence.aof import choices, repair
from persistence.aof.annotations import FORMAT_GUARD, Generation
from persistence.aof.conflicts import SlotMapFile
from persistence.aof.parts import LogError
from persistence.aof.recovery import plan_recovery, recover, scan_all
from persistence.aof.scanned import ScannedLog
from persistence.commit.debts import Debt, release_command
from shards.durability.log_history import LogHistory
from shards.durability.log_recovery import LogRecovery, Recovered
from tests.support.aof_files import NOW_MS, AofFiles
from tests.support.resp_client import encode


@pytest.fixture
def files(tmp_path):
    files = AofFiles(tmp_path, 3)
    files.start()
    yield files
    files.kill()


def put_back(files, shard, earlier):
    contents = files.contents()
    contents[shard] = earlier[shard]
    files.replace(contents)


def debt(shard, id, participants):
    commands = encode("SET", "padding", "x" * 3000) + encode("RPUSH", "ids", id)
    return Debt(shard, id << 12 | participants, NOW_MS, 0, commands)


def log_debt(files, survivor, owed):
    files.histories[survivor].log_debts(release_command([owed]))
    files.writers[survivor].flush()


def test_a_write_is_lost_with_the_one_that_preceded_it_and_saved(files):
    files.write(0, 1)
    earlier = files.contents()
    files.write(1, 2)
    files.write(0, 3)
    tail = files.contents()[0].removeprefix(earlier[0])
    put_back(files, 1, earlier)
    assert files.start() == [[1], [], []]
    (saved,) = files.root.glob("aof-recovery-*/*.discarded")
    assert saved.read_bytes() == tail


def test_an_incomplete_transaction_does_not_take_later_writes_along(files):
    files.write(0, 1, 2)
    files.write(0, 2)
    files.write(2, 3)
    assert files.start() == files.start() == [[2], [], [3]]


def test_under_always_nothing_depends_on_a_write_until_it_is_fsynced(files):
    files.writers[0].always = True
    files.write(0, 1)
    assert files.board.published(0) == 0
    files.writers[0].settle_output()
    assert files.board.published(0) == files.board.synced(0) == 1


@pytest.mark.parametrize("crashes", ["never", "before the header", "before the redo"])
def test_a_logged_debt_is_redone_once(files, crashes):
    files.write(0, 1, 2)
    log_debt(files, 0, debt(1, 1, 2))
    files.kill()
    if crashes == "before the header":
        recover(files.root, files.logs, None)
    elif crashes == "before the redo":
        files.start()
        files.replace([data.partition(b"#PAID")[0] for data in files.contents()])
    assert files.start() == files.start() == [[1], [1], []]
    assert (
        max(
            len(line) for data in files.contents() for line in data.split(b"\n") if line[:1] == b"#"
        )
        < 1023
    )


def test_a_debt_is_void_if_a_third_part_is_missing_too(files):
    files.write(0, 1, 3)
    log_debt(files, 0, debt(1, 1, 3))
    assert files.start() == [[], [], []]


def test_a_debt_is_not_redone_over_later_writes(files):
    files.write(0, 1, 2)
    log_debt(files, 0, debt(1, 1, 2))
    files.write(1, 2)
    assert files.start() == [[], [2], []]


def test_a_debt_that_only_the_router_knows_is_redone(files):
    files.write(0, 1, 2)
    files.kill()
    recover(files.root, files.logs, None, debts=[debt(1, 1, 2)])
    assert files.start() == [[1], [1], []]


def restart_alone(files, owed=(), aborted=()):
    files.kill()
    recovered = Recovered(files.histories[0].generation)
    recovery = LogRecovery(files.root, 0, files.board, files.logs.__getitem__, allow_torn=True)
    recovery._recover_own({"owed": owed, "aborted": aborted}, recovered)
    return recovered


def test_a_shard_that_restarts_alone_redoes_only_what_it_lacks(files):
    files.write(0, 1, 1)
    files.write(0, 2, 1)
    recovered = restart_alone(files, [debt(0, 1, 1), debt(0, 3, 1)], [2 << 12 | 1])
    assert recovered == Recovered(recovered.generation, owed=[debt(0, 3, 1)])
    assert files.start() == [[1], [], []]


def test_a_shard_notices_that_its_log_was_shortened(files):
    earlier = files.contents()
    files.write(0, 1)
    put_back(files, 0, earlier)
    assert restart_alone(files).is_shortened
    assert files.board.assigned(0) == 1


def test_a_shard_notices_a_longer_log_of_another_history(files):
    common = files.contents()
    files.write(0, 1)
    other = files.contents()
    files.replace(common)
    files.start()
    put_back(files, 0, other)
    assert restart_alone(files).is_shortened


@pytest.mark.parametrize("proof", ["fsync", "checkpoint", "two checkpoints"])
@pytest.mark.parametrize(("choice", "expected"), [("rewind", [1]), ("keep_all", [1, 3])])
def test_a_log_that_no_crash_can_leave_is_refused(files, proof, choice, expected):
    files.write(0, 1)
    earlier = files.contents()
    files.write(1, 2)
    files.sync(1)
    for _ in range(["fsync", "checkpoint", "two checkpoints"].index(proof)):
        files.start()
    files.write(0, 3)
    put_back(files, 1, earlier)
    before = files.contents()
    with pytest.raises(LogError, match=f"{files.paths[1]} .*{files.paths[0]}.*shardctl recover"):
        files.start()
    assert files.contents() == before
    getattr(choices, choice)(files.root, scan_all(files.logs)).apply(files.root)
    assert files.start() == files.start() == [expected, [], []]


@pytest.mark.parametrize("restarts", [False, True])
def test_logs_of_histories_that_have_diverged_are_refused(files, restarts):
    common = files.contents()
    if restarts:
        files.start()
    files.write(1, 1)
    other = files.contents()
    files.replace(common)
    files.start()
    files.write(1, 2)
    put_back(files, 1, other)
    with pytest.raises(LogError, match="one point in time"):
        files.start()


def test_writes_that_are_missing_before_a_later_header_are_refused(files):
    earlier = files.contents()[0]
    files.write(0, 1)
    lost = files.contents()[0].removeprefix(earlier)
    files.start()
    files.replace([data.replace(lost, b"") for data in files.contents()])
    with pytest.raises(LogError, match="lacks the writes"):
        files.start()


def test_a_slot_map_fits_from_its_checkpoint_until_it_is_superseded(files):
    def fitting(*recording):
        for shard in recording:
            files.writers[shard].record_slot_map()
            files.writers[shard].flush()
        logs = scan_all(files.logs)
        return [
            one for one in (7, 8) if not plan_recovery(logs, SlotMapFile(files.root, one)).conflicts
        ]

    files.board.set_slot_map(7)
    for outcome in (7, 8):  # aborted, then committed
        files.board.propose_slot_map(8)
        assert fitting(0, 1) == [7]
        assert fitting(2) == [7, 8]
        files.board.set_slot_map(outcome)
        assert fitting(1) == [outcome]


def interrupt_recovery(files, monkeypatch):
    """Crash an AOF recovery halfway, and return the contents of the undamaged AOFs.

    The recovery has to truncate the AOFs of two shards, and crashes after the first.
    """
    earlier = files.contents()
    files.write(1, 1)
    files.write(0, 2)
    files.sync(0)
    files.write(2, 3)
    whole = files.contents()
    # Shard 1 loses its write, so recovery must drop the later writes of shards 0 and 2.
    put_back(files, 1, earlier)
    apply = repair.FileEdit.apply
    with monkeypatch.context() as patch:
        patch.setattr(repair.FileEdit, "apply", lambda edit, root: apply(edit, root) or 1 / 0)
        with pytest.raises(ZeroDivisionError):
            files.start()
    # Shard 2's AOF records how much of shard 0's was fsynced, and shard 0's is now shorter.
    assert plan_recovery(scan_all(files.logs)).conflicts
    return whole


def test_an_interrupted_recovery_resumes(files, monkeypatch):
    interrupt_recovery(files, monkeypatch)
    assert files.start() == [[], [], []]
    assert not list(files.root.glob("*/plan.pending"))


def test_an_interrupted_recovery_leaves_restored_files_alone(files, monkeypatch):
    files.replace(interrupt_recovery(files, monkeypatch))
    assert files.start() == [[2], [1], [3]]


def test_nothing_is_discarded_that_cannot_be_saved(files, monkeypatch):
    files.write(0, 1, 2)
    before = files.contents()
    monkeypatch.setattr(os, "fsync", lambda _: os.close(-1))
    with pytest.raises(LogError, match="Cannot save"):
        files.start()
    assert files.contents() == before


def test_a_torn_write_needs_aof_load_truncated(files):
    files.write(0, 1)
    files.replace([data.partition(b"#W")[0] for data in files.contents()])
    with pytest.raises(LogError, match="Unexpected end of file"):
        recover(files.root, files.logs, None, allow_torn=False)
    assert files.start() == [[], [], []]


def test_the_advice_for_a_torn_comment_works(files):
    """If an AOF ends in a truncated comment, the error recommends aof-load-truncated, which works.

    It must not recommend redis-check-aof, which calls such a file valid and does not repair it.
    """
    files.write(0, 1)
    files.replace([b"".join(data.partition(b"#W")[:2]) for data in files.contents()])
    with pytest.raises(LogError, match="aof-load-truncated yes") as refusal:
        recover(files.root, files.logs, None, allow_torn=False)
    assert "redis-check-aof" not in str(refusal.value)
    assert files.start() == [[], [], []]
    recover(files.root, files.logs, None, allow_torn=False)


def test_dependencies_on_many_shards_stay_within_short_comments(files):
    board = AofBoard()
    for shard in range(1024):
        board.resume(shard, (1 << 63) + shard)
    LogHistory(files.writers[0], board, 0).begin(Generation.after(1, [None] * 1024, is_start=True))
    files.write(0, 1)
    assert max(map(len, files.contents()[0].splitlines(keepends=True))) < 1024
    scanned = ScannedLog(*files.logs[0], 1024)
    assert scanned.fsynced[1:] == [(1 << 63) + shard for shard in range(1, 1024)]
    assert scanned.position.sequence == (1 << 63) + 1


def test_every_header_ends_with_the_format_guard(files):
    earlier = files.contents()[0]
    history = files.histories[0]
    history.begin(history.generation)
    files.writers[0].flush()
    assert files.contents()[0].removeprefix(earlier).endswith(FORMAT_GUARD + b"\r\n")


@pytest.mark.parametrize(
    "line",
    [b"#W x", b"#W 0", b"#W 1 2", b"#W 1 2:1,", b"#LOG 5 1 2 3 0", b"#LOG 4 1 2 3", b"#REDO 1"],
)
def test_a_broken_annotation_is_an_error(files, line):
    files.replace([data + line + b"\r\n" for data in files.contents()])
    with pytest.raises(LogError, match="invalid annotation at offset"):
        files.start()


@pytest.mark.parametrize("length", [0, 3, 4, 999, 1000, 1001, 1002, 1003, 1004, 5000, 5001])
def test_blank_lines_are_annotations(length):
    data = b"".join(repair.blank_lines(length))
    assert len(data) == length
    for line in data.splitlines(keepends=True):
        assert line.startswith(b"#")
        assert line.endswith(b"\r\n")
        assert len(line) < 1024
