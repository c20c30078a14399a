"""Tests whether a restarted server in a Sentinel group trusts its stored replication position."""

import asyncio
import errno
from types import SimpleNamespace

import pytest

from persistence.files import durable
from persistence.files.layout import MEMBER_FILE
from replication.election.ballot import NONE
from router.control.group.membership.position import Position, Record
from router.control.group.membership.tracker import Tracker

STORED = Position(7, 100, 100, "old")


async def opened(directory, group="main", sentinels="a:1 b:1"):
    """Return an opened `Tracker`, which stores a server's replication position in `directory`.

    `group` and `sentinels` are the fake server's sentinel-group and sentinel-addresses settings.
    The server has loaded a snapshot whose replication position is the constant `STORED`.
    """
    config = {"sentinel-group": group, "sentinel-addresses": sentinels, "dir": str(directory)}
    config |= {"appenddirname": "aof", "appendfilename": "a.aof", "sentinel-servers": "a:2 b:2"}
    replication = SimpleNamespace(damaged="", loaded_at=STORED)
    rewriter = SimpleNamespace(is_on=False, place=SimpleNamespace(path=directory, is_loaded=False))
    tracker = Tracker(config, replication, rewriter, None, lambda: None)
    await tracker.open()
    return tracker


@pytest.fixture
def directory(tmp_path):
    record = Record("member", {"old": 7}, monitors=("main at a:1", "main at b:1"))
    (tmp_path / MEMBER_FILE).write_text(record.encode())
    return tmp_path


@pytest.mark.parametrize(
    ("group", "sentinels", "position"),
    [
        ("main", "a:1 b:1", STORED),
        ("main", "c:1 B:1", STORED),
        ("main", "c:1 d:1", None),
        ("staging", "a:1 b:1", None),
    ],
)
def test_a_volume_from_another_group_has_no_position(directory, group, sentinels, position):
    for _ in range(2):  # the first start rewrites the file
        assert asyncio.run(opened(directory, group, sentinels)).position == position


def test_the_position_survives_a_move_of_all_sentinels(directory):
    asyncio.run(opened(directory))
    assert asyncio.run(opened(directory, sentinels="c:1 d:1")).position == STORED


@pytest.mark.parametrize(("replid", "position"), [("old", STORED), ("new", None)])
def test_a_full_disk_leaves_no_position_of_an_earlier_history(
    directory, monkeypatch, replid, position
):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    async def scenario():
        tracker = await opened(directory)
        later = Position(8, 200, 200, replid)
        record = tracker._record.with_epoch(replid, 8)
        with monkeypatch.context() as patch:
            patch.setattr(durable, "replace_file", fail)
            await tracker._store(record, later, {})
            assert tracker.position == (await opened(directory)).position == position
        await tracker._store(record, later, {})
        assert tracker.position == later
        assert Record.decode((directory / MEMBER_FILE).read_bytes()).id == "member"

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("boot", "appendfsync", "expected"),
    [("this", "everysec", True), ("earlier", "everysec", False), ("earlier", "always", True)],
)
def test_a_reboot_can_cost_a_primary_answered_writes(directory, boot, appendfsync, expected):
    tracker = asyncio.run(opened(directory))
    tracker._config |= {"appendonly": True, "no-appendfsync-on-rewrite": False}
    tracker._config["appendfsync"] = appendfsync
    tracker._boot = boot
    tracker._record = Record.decode(tracker._record_with(STORED, has_led=True).encode().encode())
    tracker._boot = "this"
    tracker._record = tracker._record_with(STORED, has_led=False)
    assert (tracker.led, tracker.has_all_acknowledged_writes) == (STORED.epoch, expected)


@pytest.mark.parametrize(
    ("before", "boot"), [({"appendfsync": "everysec"}, "later"), ({"appendonly": False}, "this")]
)
def test_settings_from_after_a_crash_do_not_vouch_for_earlier_writes(directory, before, boot):
    tracker = asyncio.run(opened(directory))
    now = {"appendonly": True, "no-appendfsync-on-rewrite": False, "appendfsync": "always"}
    tracker._config |= now | before
    tracker._boot = "this"
    tracker._record = Record.decode(tracker._record_with(STORED, has_led=True).encode().encode())
    tracker._config |= now
    tracker._boot = boot
    assert not tracker.has_all_acknowledged_writes


def test_the_group_id_and_the_promise_are_stored_or_else_forgotten(directory, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    async def scenario():
        tracker = await opened(directory)
        assert (tracker.group, tracker.promised) == ("", NONE)
        tracker.group, tracker.promised = "ours", 8
        assert await tracker.save()
        tracker = await opened(directory)
        assert (tracker.group, tracker.promised, tracker.position) == ("ours", 8, STORED)
        tracker.promised = 9
        with monkeypatch.context() as patch:
            patch.setattr(durable, "replace_file", fail)
            assert await tracker.save()
        assert (await opened(directory)).promised == NONE

    asyncio.run(scenario())


def test_a_replica_with_its_primarys_id_forgets_that_it_has_led(directory):
    async def scenario():
        tracker = await opened(directory)
        tracker._config["appendonly"] = False
        await tracker._store(copied := tracker._record_with(STORED, has_led=True), STORED, {})
        await tracker.disown("another")
        assert (tracker.led, dict(tracker.fields)["member_id"]) == (7, "member")
        await tracker.disown("member")
        assert (await opened(directory)).led == 0
        await tracker._store(copied, STORED, {})  # a checkpoint that was already in flight
        tracker = await opened(directory)
        assert (tracker.led, tracker.position) == (0, STORED)
        assert dict(tracker.fields)["member_id"] != "member"

    asyncio.run(scenario())
