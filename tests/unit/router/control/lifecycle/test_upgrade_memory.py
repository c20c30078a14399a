"""A live upgrade starts only if the new router and a save fit in the free memory."""

import asyncio
from contextlib import nullcontext
from dataclasses import fields
from unittest.mock import AsyncMock, MagicMock

import pytest

from router.control.lifecycle import upgrade_old
from router.control.lifecycle.upgrade_new import UpgradeError


@pytest.mark.parametrize(("used_mb", "needed_mb"), [(1, 49), (1000, 112)])
@pytest.mark.parametrize("missing", [0, 1])
def test_an_upgrade_needs_free_memory(monkeypatch, used_mb, needed_mb, missing):
    monkeypatch.setattr(upgrade_old, "spare_memory", lambda: (needed_mb << 20) - missing)
    upgrade = upgrade_old.Upgrade(*(MagicMock() for _ in fields(upgrade_old.Upgrade)))
    upgrade._supervisor = MagicMock(is_loading=False, shards=[0, 1])
    upgrade._supervisor.plan.page.total.return_value = used_mb << 20
    upgrade._run = AsyncMock()

    async def begin():
        upgrade.begin(0)

    with pytest.raises(UpgradeError, match=f"{needed_mb} MB") if missing else nullcontext():
        asyncio.run(begin())
    assert upgrade.state == ("none" if missing else "preparing")
