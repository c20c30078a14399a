"""Maintenance of a continuous backup: compaction, indexing, retention and integrity checks.

The clock is simulated.
"""

from __future__ import annotations

import random
from collections import deque
from contextlib import closing
from threading import Event

import pytest

from bench.backup_week import PING, MemoryStore, Recorder
from protocol.client.requests import encode
from shardctl.backup.archive import compaction, index
from shardctl.backup.archive.audit import AuditedStore, last_restorable
from shardctl.backup.archive.catalog import Catalog
from shardctl.backup.archive.compaction import Compactor
from shardctl.backup.archive.destination import Destination
from shardctl.backup.archive.objects import (
    PACKS,
    Branch,
    Mark,
    parse,
    put_text,
    snapshot_stem,
    unpack,
)
from shardctl.backup.archive.reader import Archive
from shardctl.backup.archive.rebuild import rebuild
from shardctl.backup.archive.retention import prune
from shardctl.backup.archive.retention_setting import RetentionSetting
from shardctl.backup.archive.segmenter import IDLE_SECONDS_MAX, Segmenter
from shardctl.backup.archive.stores import ArchiveError, StoreError
from shardctl.backup.archive.upload_queue import UploadQueue
from shardctl.backup.continuous import _problems
from shardctl.backup.point_in_time import Dataset
from tests.support.backups import all_marks
from tests.support.soak import scaled

pytestmark = pytest.mark.long

A, B, C = "a" * 40, "b" * 40, "c" * 40
START, YEAR = 1_800_000_000, 365 * 86_400
HELLO = encode([b"PUBLISH", b"__sentinel__:hello", b"10.0.0.1,26379,abc,0,main,10.0.0.2,6379,0"])


class Server(Recorder):
    """A fake server under continuous backup.

    Its dataset is just the concatenation of its writes, so a snapshot is a prefix of its
    replication stream.
    """

    def __init__(self, store, scratch, replid=A, second=START, data=b"", retention=100):
        super().__init__(store, scratch, Mark(second * 1000, replid, len(data)), retention)
        self.data, self.truth = data, {}

    def run(self, seconds, snapshot_every=40, prune=True):
        for count in range(seconds):
            if count % snapshot_every == 0:
                self.snapshot(self.data)
            self.tick(write := b"%s@%d;" % (self.replid[:1].encode(), self.second))
            self.data = self.truth[self.second] = self.data + write
            self.compact_if_due()
            if prune and count % 25 == 24:
                self.prune()
        self.segmenter.seal()


def restored(archive, second=None):
    base = archive.base_of(mark := archive.mark_at(second))
    return b"".join([*unpack(archive.store, base.name), *archive.stream(base, mark)])


def assert_restores(store, server, seconds):
    archive = Archive(store)
    for second in seconds:
        assert restored(archive, second) == server.truth[second]
    assert not [one for one in archive.periods() if one.problem]
    assert not list(archive.lost_segments(0, 2**62))


def count(store, prefix):
    return len(list(store.names(prefix)))


@pytest.fixture
def store():
    return MemoryStore()


def test_retention_keeps_the_window_and_little_more(store, tmp_path):
    server = Server(store, tmp_path)
    server.run(1000)
    assert_restores(store, server, range(server.second - 101, server.second + 1))
    assert Archive(store).periods()[0].first > server.second - 250
    assert len(store.objects) < 45


@pytest.mark.parametrize("is_stale_copy", [False, True])
def test_the_last_state_outlives_a_server_that_returns_without_it(store, tmp_path, is_stale_copy):
    old = Server(store, tmp_path)
    old.run(200)
    data = old.truth[old.second - 30] if is_stale_copy else b""
    if is_stale_copy:
        store.objects[Branch(len(data), B, A).name] = b""
    new = Server(store, tmp_path, B, old.second + 5000, data)
    new.run(50)
    assert_restores(store, old, range(old.second - 40, old.second + 1))
    new.run(600)
    assert_restores(store, old, [old.second])
    assert count(store, f"snapshot-{A}") == 1
    put_text(store, f"forget-{old.second * 1000 - 1000}", "", tmp_path)
    new.prune()
    assert_restores(store, old, [old.second])
    put_text(store, f"forget-{old.second * 1000}", "", tmp_path)
    new.prune()
    assert not [name for name in store.objects if A in name and "branch" not in name]
    assert_restores(store, new, range(new.second - 100, new.second + 1))


@pytest.mark.parametrize("prefix", ["snapshot-", "stream-", "branch-"])
def test_an_ended_history_survives_while_one_of_its_objects_is_missing(store, tmp_path, prefix):
    first = Server(store, tmp_path)
    first.run(10)
    store.objects[Branch(len(first.data), B, A).name] = b""
    second = Server(store, tmp_path, B, first.second, first.data)
    second.snapshot = lambda data: None
    second.run(10)
    new = Server(store, tmp_path, C, second.second + 5000)
    hidden = {(name := min(store.names(prefix))): store.objects.pop(name)}
    new.run(300)
    store.objects.update(hidden)
    assert restored(Archive(store), second.second) == second.data
    store.delete(name)
    put_text(store, f"forget-{second.second * 1000}", "", tmp_path)
    new.prune()
    assert not [
        name for name in store.objects if name.endswith(".zst") and (A in name or B in name)
    ]


def test_the_last_given_retention_applies_to_followers_without_one(store, tmp_path):
    def sync(setting):
        setting.sync(store, tmp_path)
        return setting.seconds

    store.objects["group-0"] = b"main"
    running, first = RetentionSetting(None), RetentionSetting(YEAR)
    assert sync(running) == 7 * 86_400
    assert sync(first) == sync(running) == sync(RetentionSetting(None)) == YEAR
    assert sync(RetentionSetting(60)) == 60
    assert (sync(first), sync(running)) == (YEAR, 60)
    (name,) = store.names("retention-")
    store.delete(name)  # as a lifecycle rule would
    assert sync(running) == sync(RetentionSetting(None)) == 60
    store.objects.clear()
    with pytest.raises(StoreError, match="vanished"):
        sync(RetentionSetting(None))


def test_a_history_that_another_continues_expires(store, tmp_path):
    old = Server(store, tmp_path)
    old.run(100)
    store.objects[Branch(len(old.data), B, A).name] = b""
    Server(store, tmp_path, B, old.second, old.data).run(400)
    assert not [name for name in store.objects if A in name and "branch" not in name]


@pytest.mark.parametrize("step", [YEAR, -YEAR, 150, -150])
def test_a_clock_step_neither_expires_anything_nor_ends_retention(store, tmp_path, step):
    server = Server(store, tmp_path)
    store.objects[f"expired-{(START + 2 * YEAR) * 1000}"] = b""  # as 0.3.0 wrote after a clock step
    server.run(200)
    before, offsets = server.second, {len(server.truth[server.second - one]) for one in range(60)}
    server.second += step
    server.run(30)
    archive = Archive(store)
    assert offsets <= {one.offset for one in all_marks(archive) if not archive.problem(one)}
    server.second = before + 30
    server.run(500)
    assert_restores(store, server, range(server.second - 100, server.second + 1))
    assert count(store, "snapshot-") <= 6
    assert count(store, "expired-") == 1


@pytest.mark.parametrize("heartbeat", [PING, HELLO])
def test_an_idle_day_takes_few_uploads_and_every_second_is_covered(store, tmp_path, heartbeat):
    server = Recorder(store, tmp_path, Mark(START * 1000, A, 0))
    server.snapshot()
    for second in range(20_000):
        server.tick(heartbeat if second % 10 == 0 else b"")
        server.compact_if_due()
    assert store.requests["put"] < 130
    assert server.second - Archive(store).latest.second <= IDLE_SECONDS_MAX
    assert server.segmenter.idle_until_ms == server.now.time_ms
    server.tick(encode([b"SET", b"a", b"1"]))
    assert server.segmenter.idle_until_ms is None
    server.tick()
    archive = Archive(store)
    assert [(x.first, x.last) for x in archive.periods()] == [(START + 1, server.second)]
    for second in range(START + 1, server.second, 997):
        assert archive.mark_at(second).second == second


@pytest.mark.parametrize("step", [3, -5])
@pytest.mark.parametrize("idle_seconds", [1, 2, 104, 105, 106])
def test_a_gap_stays_a_gap_in_a_pack(store, tmp_path, idle_seconds, step):
    server = Recorder(store, tmp_path, Mark(START * 1000, A, 0))
    server.snapshot()
    seconds = set()
    for length in (idle_seconds, 3):
        for _ in range(length):
            server.tick()
            seconds.add(server.second)
        server.second += step
    server.segmenter.seal()
    before = Archive(store).periods()
    server.compactor.run()
    archive = Archive(store)
    assert {mark.second for mark in all_marks(archive)} == seconds
    assert archive.periods() == before
    assert not count(store, "stream-")
    if step > 0:
        assert len(before) == 2
        with pytest.raises(ArchiveError, match="not covered"):
            archive.mark_at(START + idle_seconds + 1)


@pytest.mark.parametrize(("time_ms", "offsets"), [(1500, [0, 3]), (None, [0])])
def test_the_last_writes_get_a_mark_unless_some_are_missing(time_ms, offsets):
    stems = []
    segmenter = Segmenter(Mark(0, A, 0), lambda stem, _: stems.append(f"{stem}-{0:016}.zst"))
    segmenter.take_marks(deque([Mark(950, A, 0)]), {A: 9})
    segmenter.feed(b"abc")
    segmenter.finish(time_ms)
    assert [mark.offset for one in parse(stems) for mark in one.marks] == offsets


def test_readers_and_followers_do_not_list_the_packs(store, tmp_path, monkeypatch):
    server = Server(store, tmp_path, retention=400)
    server.run(400, prune=False)
    expected = Catalog(parse(store.names(PACKS))).summary()
    with monkeypatch.context() as patch:
        names = store.names
        patch.setattr(store, "names", lambda x="": pytest.fail(x) if x == PACKS else names(x))
        assert index.pack_summary(store) == expected
        assert restored(Archive(store)) == server.data
    (name,) = store.names(index.INDEX)
    store.objects[name] = b"corrupt"
    assert restored(Archive(store), START + 5) == server.truth[START + 5]
    store.delete(name)
    assert restored(Archive(store), START + 5) == server.truth[START + 5]
    server.compactor.run()
    assert count(store, index.INDEX) == 1


@pytest.mark.parametrize("is_new", [False, True])
def test_a_pack_that_a_listing_lacks_stays_restorable(store, tmp_path, monkeypatch, is_new):
    server, names = Server(store, tmp_path, retention=4000), store.names
    server.run(150, snapshot_every=9999, prune=False)
    listed = sorted(names(PACKS))[0 if is_new else 1 :]
    with monkeypatch.context() as patch:
        patch.setattr(store, "names", lambda x="": iter(listed) if x == PACKS else names(x))
        server.compactor.run()
    assert not count(store, "stream-")
    assert restored(Archive(store)) == server.data


def test_verification_notices_an_index_that_hides_the_last_pack(store, tmp_path):
    server = Server(store, tmp_path, retention=4000)
    server.run(150, snapshot_every=9999, prune=False)
    server.compactor.run()
    assert _problems(Archive(store, use_index=False)) == []
    for name in index.write(store, tmp_path, removed=[max(store.names(PACKS))]):
        store.delete(name)
    assert restored(Archive(store)) != server.data
    (problem,) = _problems(Archive(store, use_index=False))
    assert "index-* omits" in problem
    for name in list(store.names(index.INDEX)):
        store.delete(name)
    assert _problems(Archive(store, use_index=False)) == []


def test_a_restore_survives_the_compaction_of_what_it_has_listed(store, tmp_path):
    server = Server(store, tmp_path, retention=4000)
    server.run(150, snapshot_every=9999, prune=False)
    archives, second = [Archive(store) for _ in range(2)], server.second
    server.run(1100, snapshot_every=9999, prune=False)
    assert not {one.name for one in archives[0].segments} & store.objects.keys()
    assert restored(archives[0]) == server.truth[second]
    assert restored(archives[1], START + 30) == server.truth[START + 30]


def test_a_store_that_refuses_deletion_gets_no_more_copies(store, tmp_path, monkeypatch):
    server = Server(store, tmp_path)
    server.run(40, prune=False)

    def refuse(name):
        raise StoreError("Access Denied")

    monkeypatch.setattr(store, "delete", refuse)
    for _ in range(5):
        with pytest.raises(StoreError):
            server.compactor.run()
    assert (count(store, PACKS), count(store, index.INDEX)) == (1, 1)
    assert_restores(store, server, server.truth)


def test_a_refused_expiry_downloads_a_snapshot_once_unless_it_changes(store, tmp_path, monkeypatch):
    server, verdicts = Server(store, tmp_path), {}
    server.run(200, prune=False)

    def refuse(name):
        raise StoreError("Access Denied")

    def attempt():
        prune(store, server.now, server.retention_seconds, tmp_path, verdicts)

    with monkeypatch.context() as patch:
        read, downloads = store.read, []
        patch.setattr(store, "delete", refuse)
        patch.setattr(store, "read", lambda name: downloads.append(name) or read(name))
        for _ in range(5):
            with pytest.raises(StoreError):
                attempt()
    snapshots = [name for name in downloads if name.startswith("snapshot-")]
    assert len(snapshots) == len(set(snapshots))
    offsets = {one.name: one.offset for one in parse(snapshots)}
    replacement = min(offsets, key=offsets.get)
    store.objects[replacement] = b"corrupt"
    attempt()
    assert min(one.offset for one in parse(store.names("snapshot-"))) < offsets[replacement]
    assert restored(Archive(store)) == server.data


def test_compaction_goes_around_a_corrupt_segment(store, tmp_path):
    server = Server(store, tmp_path)
    server.run(50, snapshot_every=20, prune=False)
    store.objects[name := sorted(store.names("stream-"))[3]] = b"corrupt"
    for _ in range(2):
        server.compactor.run()
    assert list(store.names("stream-")) == [name]
    assert restored(Archive(store)) == server.data
    with pytest.raises(ArchiveError, match=f"{name} is corrupt"):
        restored(Archive(store), START + 10)


@pytest.mark.parametrize("seed", range(scaled(6, 200)))
def test_two_followers_compact_at_once_and_crash_at_any_request(store, tmp_path, monkeypatch, seed):
    """A backup stays restorable while two processes compact it at once, even if they crash."""
    rng = random.Random(seed)
    monkeypatch.setattr(compaction, "in_parallel", map)
    monkeypatch.setattr(compaction, "PACK_BYTES_MAX", rng.choice([200, 5000]))
    server = Server(store, tmp_path)
    server.compact_if_due = lambda: None

    # Wraps the object store. Before any request, the process may crash, the other process may run a
    # whole compaction, or the test may restore the backup.
    class Interrupted:
        def __init__(self, depth):
            self.depth = depth

        def __getattr__(self, name):
            if rng.random() < 0.01:
                raise StoreError("crashed")
            if not self.depth and rng.random() < 0.05:
                compact(1)
            if rng.random() < 0.1:
                assert_restores(store, server, [rng.choice(list(server.truth))])
            return getattr(store, name)

    def compact(depth):
        try:
            Compactor(Interrupted(depth), tmp_path, 40).run()
        except StoreError as error:
            assert str(error) == "crashed"  # noqa: PT017

    for _ in range(8):
        server.run(rng.randrange(2, 30), prune=False)
        compact(0)
    assert_restores(store, server, server.truth)


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("prefix", ["snapshot-", PACKS, "stream-"])
def test_the_audit_finds_the_last_state_that_can_be_restored(store, tmp_path, prefix, is_deleted):
    audited = AuditedStore(store)
    server = Server(audited, tmp_path)
    server.run(130, snapshot_every=9999, prune=False)

    def audit():
        entries = audited.usable(audited.listing(), A)
        return last_restorable(Catalog(entries), entries, A)

    reads = store.requests["get"]
    assert audit() == server.now
    assert store.requests["get"] == reads
    name = sorted(store.names(prefix))[prefix != "snapshot-"]
    store.delete(name) if is_deleted else store.objects.update({name: b"corrupt"})
    if prefix == "snapshot-":
        assert audit() is None
    else:
        assert audit().offset == next(parse([name])).start


@pytest.mark.parametrize("has_expired", [True, False])
def test_a_reader_tells_expiry_from_loss(store, tmp_path, has_expired):
    server = Server(store, tmp_path)
    server.run(20)
    archive = Archive(store)
    if has_expired:
        server.run(300)
    else:
        store.objects.clear()
    mark, message = archive.latest, "has expired" if has_expired else "no such object"
    with pytest.raises(ArchiveError, match=message):
        list(archive.stream(archive.base_of(mark), mark))
    with pytest.raises(ArchiveError, match=message):
        rebuild(archive, mark, tmp_path / "base", tmp_path / "incr", before_flush=False)


@pytest.mark.parametrize("is_packed", [False, True])
@pytest.mark.parametrize("event", ["step", "restart", "failover", "lossy failover"])
def test_a_time_that_occurred_twice_restores_its_first_state(store, tmp_path, event, is_packed):
    old = Server(store, tmp_path)
    old.run(10)
    old.second += 1  # a late sample leaves one second without a mark
    old.truth[old.second] = old.data
    old.run(10)
    data = {"restart": b"", "lossy failover": old.truth[START + 15]}.get(event, old.data)
    if "failover" in event:
        store.objects[Branch(len(data), B, A).name] = b""
    new = Server(store, tmp_path, A if event == "step" else B, START + 5, data)
    new.run(20)
    if is_packed:
        new.compactor.run()
    assert_restores(store, old, old.truth)
    assert_restores(store, new, range(old.second + 1, new.second + 1))
    assert [len(Archive(store).marks_at(START + one)) for one in (3, 8, 11, 23)] == [1, 2, 2, 1]


def test_loading_a_time_that_occurred_twice_warns(store, tmp_path, capsys):
    for replid, seconds in (A, 2), (B, 4):
        server = Recorder(store, tmp_path, Mark(START * 1000, replid, 0))
        server.snapshot()
        for _ in range(seconds):
            server.tick()
    for second in 2, 3:
        (directory := tmp_path / str(second)).mkdir()
        Dataset(Archive(store), directory, START + second, before_flush=False)
        assert ("more than once" in capsys.readouterr().err) == (second == 2)


@pytest.mark.parametrize("has_branch", [False, True])
def test_retention_makes_room_for_a_new_history(store, tmp_path, has_branch):
    old = Server(store, tmp_path)
    old.run(400, prune=False)
    new = Server(store, tmp_path, B, old.second, old.truth[START + 130] if has_branch else b"")
    if has_branch:
        store.objects[Branch(len(new.data), B, A).name] = b""
        new.snapshot = lambda data: None
    new.prune()
    assert Archive(store).periods()[0].first > START + 100
    new.run(10)
    assert_restores(store, old, range(old.second - 100, old.second + 1))
    assert_restores(store, new, new.truth)


@pytest.fixture
def destination(store, tmp_path):
    store.objects["group-0"] = b"main"
    with closing(UploadQueue(tmp_path, "memory", 1 << 20)) as spool:
        yield Destination(store, spool, 100, Event())


def refuse_puts(store, is_refused):
    put = store.put

    def put_unless_refused(name, file):
        if is_refused(name):
            raise StoreError("quota exceeded")
        return put(name, file)

    store.put = put_unless_refused


def test_retention_frees_a_store_that_refuses_even_empty_objects(store, tmp_path, destination):
    server = Server(store, tmp_path)
    server.run(400, prune=False)
    quota = len(store.objects)
    refuse_puts(store, lambda _: len(store.objects) >= quota)
    destination.audited_until = float("inf")
    destination.maintain(server.now)
    assert len(store.objects) < quota
    assert list(store.names("retention-")) == ["retention-1-100"]
    assert_restores(store, server, range(server.second - 100, server.second + 1))


def test_uploads_have_resumed_only_once_both_queues_move(store, destination, caplog):
    caplog.set_level("INFO", "shardctl.backup")
    spool, refused = destination.spool, {Branch(0, B, A).name}
    destination.check_store()
    refuse_puts(store, refused.__contains__)
    spool.write_record(Branch(0, B, A))
    destination.commit(spool.stage(snapshot_stem(B, 0, 0), [b""]))
    with pytest.raises(StoreError):
        destination.upload(spool.stream)
    destination.upload(spool.snapshots)
    assert "resumed" not in caplog.text
    refused.clear()
    destination.upload(spool.stream)
    assert "resumed" in caplog.text
