"""Tests whether a server may shut down or upgrade when its AOF cannot be written or fsynced."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable
from typing import Any
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from actors.ipc.control import ControlFailure
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.errors import ShardDown
from router.control.lifecycle.shutdown import Shutdown, ShutdownRefused
from router.control.lifecycle.upgrade_new import UpgradeError
from router.control.lifecycle.upgrade_old import Upgrade
from router.control.maintenance.scheduler import Scheduler
from router.control.supervisor.child import Child, Role

CONFIG: Any = {"appendonly": True, "save": "", "shutdown-timeout": 10}


def server(settle: Callable[[Rewriter], None]) -> tuple[Rewriter, Mock]:
    """Return a real Rewriter (the AOF rewrite coordinator) and a mock server with one shard.

    When that shard is asked to flush its AOF ("settle-log"), it calls `settle(rewriter)`.
    """

    async def ask(message: dict[str, Any]) -> None:
        if message["op"] == "settle-log":
            settle(rewriter)

    def start_request(message: dict[str, Any]) -> asyncio.Future[None]:
        return asyncio.ensure_future(ask(message))

    saver = Mock(barrier=Mock(ask_all=ask))
    supervisor = Mock(shards=[Mock(link=Mock(start_request=start_request))])
    supervisor.hand_listeners = AsyncMock()
    rewriter = Rewriter(CONFIG, supervisor, Scheduler(), saver, Mock(), Mock())
    return rewriter, Mock(config=CONFIG, supervisor=supervisor, saver=saver, rewriter=rewriter)


def no_replicas() -> Any:
    return Mock(wait_for_replicas=AsyncMock(), is_damaged=False)


def can_write(rewriter: Rewriter) -> None:
    """Simulate a successful AOF flush at shutdown, by doing nothing.

    A flush can succeed even on a nearly full disk, if it writes only the DELs of expired keys.
    """


def cannot_write(rewriter: Rewriter) -> None:
    raise ControlFailure("No space left on device")


def cannot_sync(rewriter: Rewriter) -> None:
    """Simulate a shard whose fsync fails when it is asked to flush its AOF.

    The shard reports the failure separately, and answers the request itself without an error.
    """
    rewriter.fsync_failed()


# Each case has the outcome of the last AOF flush, SHUTDOWN's options, and whether the server exits.
@pytest.mark.parametrize(
    ("settle", "flags", "ends"),
    [
        (can_write, [], True),
        (cannot_write, [], False),
        (cannot_sync, [], False),
        (cannot_sync, ["nosave"], True),
        (cannot_sync, ["force"], True),
    ],
)
def test_a_server_ends_when_its_log_has_all(
    settle: Callable[[Rewriter], None], flags: list[str], ends: bool
) -> None:
    """SHUTDOWN without NOSAVE or FORCE is refused if the AOF cannot be written or fsynced."""

    async def end() -> bool:
        rewriter, admin = server(settle)
        shutdown = Shutdown(CONFIG, admin.saver, rewriter, no_replicas(), Mock(), Mock(), None)
        try:
            await shutdown.begin(flags)
        except ShutdownRefused:
            assert not shutdown.begun.is_set()
            return False
        return shutdown.begun.is_set()

    assert asyncio.run(end()) == ends


def test_no_other_server_takes_over_a_log_whose_sync_has_failed() -> None:
    async def save() -> None:
        _, admin = server(cannot_sync)
        upgrade = Upgrade(
            admin.config, admin.supervisor, Scheduler(), admin.saver, admin.rewriter, *[Mock()] * 9
        )
        await upgrade._save()

    with pytest.raises(UpgradeError, match="AOF fsync failed"):
        asyncio.run(save())


@pytest.mark.parametrize("crashes", [True, False], ids=["crash loop", "endless load"])
def test_a_shard_that_never_returns_does_not_block_nosave(crashes: bool) -> None:
    shard = Child(Role.SHARD, 0, loading=True)

    async def save(stop_others: object) -> None:
        down = ShardDown(shard, shard.epoch, was_ready=False)
        shard.epoch += crashes
        raise down

    async def scenario() -> None:
        config = {**CONFIG, "appendonly": False}
        shutdown = Shutdown(
            config,
            Mock(save_final=save),
            Mock(is_starting=False),
            no_replicas(),
            Mock(),
            Mock(),
            None,
        )  # type: ignore[arg-type]
        first, second = await asyncio.gather(
            shutdown.begin(["save"]), shutdown.begin(["nosave"]), return_exceptions=True
        )
        assert isinstance(first, ShutdownRefused) is crashes
        assert second is None
        assert shutdown.begun.is_set()

    asyncio.run(scenario())


@pytest.mark.parametrize(("timeout", "exits"), [(60, True), (0, False)])
def test_sigterm_outlasts_the_full_sync_that_its_handover_causes(timeout, exits):
    config = MagicMock(show=lambda name: "default")
    config.__getitem__.side_effect = {**CONFIG, "handover-timeout": timeout}.get
    rewriter = Mock(has_base=True, is_starting=False, is_complete=AsyncMock(return_value=True))

    async def hand_over():
        rewriter.has_base = False
        if exits:
            asyncio.get_running_loop().call_later(0.05, setattr, rewriter, "has_base", True)

    async def scenario():
        shutdown = Shutdown(config, Mock(), rewriter, no_replicas(), Mock(), Mock(), hand_over)
        shutdown.signalled(signal.SIGTERM)
        await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()})
        assert shutdown.begun.is_set() == exits

    asyncio.run(scenario())
