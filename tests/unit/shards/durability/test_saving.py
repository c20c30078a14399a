"""How a shard handles the router's save messages. The file contents are tested elsewhere."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import pytest

from actors.ipc.control import ControlFailure, ControlLink
from shards.durability.saving import Saving
from tests.support.shard import Shard

SETTINGS = {
    "rdbchecksum": True,
    "rdbcompression": True,
    "rdb-save-incremental-fsync": True,
    "rdb-key-save-delay": 0,
    "maxmemory-policy": "noeviction",
}


class Links:
    """A shard and the router's end of its control link."""

    def __init__(self) -> None:
        self.shard = Shard()
        self.saving = Saving(
            self.shard.keyspace,
            self.shard.executor,
            dict(SETTINGS),
            own_slots=lambda: None,
            kept_slots=lambda: None,
            on_released=lambda: None,
        )

    async def __aenter__(self) -> ControlLink:
        near, far = socket.socketpair()
        self.ends = [
            await ControlLink.connect(far, self.saving.answer),
            await ControlLink.connect(near),
        ]
        return self.ends[1]

    async def __aexit__(self, *_: object) -> None:
        for end in self.ends:
            end.close()
        for end in self.ends:
            await end.wait_closed()


def test_a_release_is_for_the_hold_before_it() -> None:
    """A shard handles "hold" (pause) and "release" messages in order, even if they arrive at once.

    Regression: it handled the release first, and then stayed paused.
    """

    async def scenario() -> None:
        links = Links()
        async with links as router:
            late = router.start_request({"op": "hold", "alone": False})
            router.notify({"op": "release", "abandon": False})
            await router.request({"op": "hold", "alone": True}, 10)
            assert late.done(), "it has an answer"
            assert links.shard.executor.locks.has_whole
            links.saving.release()
        assert not links.shard.executor.locks.has_whole, "nothing else is held"

    asyncio.run(scenario())


def test_who_waits_for_a_hold_that_is_let_go_hears_of_it() -> None:
    async def scenario() -> None:
        links = Links()
        ticket = links.shard.executor.lock_alone(lambda _: None)  # a transaction is running
        async with links as router:
            late = router.start_request({"op": "hold", "alone": False})
            router.notify({"op": "release", "abandon": False})
            with pytest.raises(ControlFailure, match="cancelled"):
                await asyncio.wait_for(late, 10)
        links.shard.executor.unlock(ticket)
        assert not links.shard.executor.locks.has_whole

    asyncio.run(scenario())


def test_a_save_that_is_given_up_at_once_has_an_outcome(tmp_path: Path) -> None:
    """A save that is aborted right after it starts still reports a result.

    Regression: such a save never finished, so toggling appendonly quickly blocked all later saves.
    """

    async def scenario() -> None:
        links = Links()
        path = tmp_path / "temp-1.rdb"
        async with links as router:
            cut = router.start_request({"op": "save", "path": str(path), "keep": False})
            for _ in range(2):
                router.notify({"op": "release", "abandon": True})
            await cut
            assert (await router.request({"op": "saved"}, 10))["error"] == "aborted"
        assert links.saving.snapshot is None
        assert not path.exists()

    asyncio.run(scenario())


def test_the_save_delay_covers_every_key(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`rdb-key-save-delay` applies once for each key in the snapshot.

    Regression: it skipped the last batch of keys, and keys that were saved early because a write
    was about to change them.
    """
    links, sleep, delays = Links(), asyncio.sleep, []

    async def record(seconds: float) -> None:
        delays.append(int(seconds))
        await sleep(0)

    async def scenario() -> None:
        links.shard.call("MSET", *range(20))
        links.saving.save(tmp_path / "dump.rdb", keep=False)
        links.shard.call("DEL", 0, 2)
        assert not (await links.saving.saved())["error"]

    links.saving.values["rdb-key-save-delay"] = 1_000_000
    monkeypatch.setattr(asyncio, "sleep", record)
    asyncio.run(scenario())
    assert sum(delays) == 10
