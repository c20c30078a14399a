"""Tests which Sentinel groups may continue an existing backup."""

import contextlib
import threading
from types import SimpleNamespace

import pytest

from shardctl.backup.archive import admission, source
from shardctl.backup.archive.destination import Destination
from shardctl.backup.archive.stores import ArchiveError, open_store
from shardctl.backup.archive.upload_queue import UploadQueue


@pytest.fixture
def follow(tmp_path, monkeypatch):
    """Return a function that starts a follower on a group whose history the backup lacks."""
    (tmp_path / "store").mkdir()

    def start(name, group_id, option=""):
        info = {"role": "master", "master_replid": "new", "master_replid2": "0"}
        info |= {"group_id": group_id} if group_id else {}
        client = SimpleNamespace(target=None)
        monkeypatch.setattr(source, "Client", lambda _: contextlib.nullcontext(client))
        monkeypatch.setattr(source, "read_position", lambda _: (None, info))
        monkeypatch.setattr(admission, "default_group", lambda *_: name)
        monkeypatch.setattr(admission, "_has_replicated", lambda _: False)
        stopping = threading.Event()
        with contextlib.closing(UploadQueue(tmp_path, "store", 1 << 20)) as spool:
            destination = Destination(open_store(tmp_path / "store"), spool, None, stopping)
            destination.check_store()
            source.Source(None, option, destination, stopping).find()
            destination.claim()

    return start


def test_a_backup_outlasts_the_replacement_of_all_members_and_then_a_restore(follow):
    follow("main at a:1 b:1 c:1", "ours")
    follow("main at d:1 e:1 f:1", "ours")
    follow("main at d:1 e:1 f:1", "restored")
    follow("main at g:1 h:1 i:1", "restored")


@pytest.mark.parametrize("sentinels", ["a:1 b:1 c:1", "c:1 B:1 a:1", "a:1 b:1 d:1"])
def test_a_backup_without_a_group_id_continues_and_gains_one(follow, sentinels):
    follow("main at a:1 b:1 c:1", "")
    follow(f"main at {sentinels}", "ours")
    follow("main at x:1 y:1 z:1", "ours")


@pytest.mark.parametrize(
    ("name", "group_id", "option"),
    [
        ("main at a:1 d:1 e:1", "theirs", ""),
        ("main at d:1 e:1 f:1", "none", ""),
        ("staging at a:1 b:1 c:1", "theirs", ""),
        ("host:6379", "", ""),
        ("main at a:1 b:1 c:1", "ours", "another"),
    ],
)
def test_another_group_is_refused(follow, name, group_id, option):
    follow("main at a:1 b:1 c:1", "none")
    follow("main at a:1 b:1 c:1", "ours")
    with pytest.raises(ArchiveError, match="another group"):
        follow(name, group_id, option)
