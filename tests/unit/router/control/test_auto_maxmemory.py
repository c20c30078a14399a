"""`maxmemory-auto` with a simulated cgroup."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

import pytest

from actors.system.container import reserve_of
from actors.system.footprint import (
    BASE_BYTES,
    advised_for,
    advised_maxmemory,
    upgrade_bytes,
)
from router.command_line import read_command_line
from router.config import auto_memory, sizing
from router.control import auto_maxmemory
from router.control.auto_maxmemory import AutoMaxmemory
from router.control.maintenance.scheduler import Scheduler

GB, MACHINE = 1 << 30, 64


def follow(monkeypatch, readings, *, may_split=False, file=None):
    """Return the configuration and each new maxmemory, for one reading of the limit per check."""
    options = "--maxmemory-auto", "yes", "--io-workers", "1", "--shards", "1"
    config, pending = read_command_line([*filter(None, [file]), *options]), list(readings)
    monkeypatch.setattr(auto_maxmemory, "memory_bytes", lambda: int(pending[0] * GB))
    monkeypatch.setattr(auto_maxmemory, "has_memory_limit", lambda: pending[0] < MACHINE)
    monkeypatch.setattr(sizing, "processors", lambda: 12)
    fanout = MagicMock(broadcast=AsyncMock())

    async def advance(_):
        del pending[0]
        if not pending:
            raise TimeoutError

    monkeypatch.setattr(auto_maxmemory, "asyncio", MagicMock(sleep=advance))
    with pytest.raises(TimeoutError):
        asyncio.run(AutoMaxmemory(config, Scheduler(), fanout, lambda: may_split).run())
    return config, [call.args[0]["changes"]["maxmemory"] for call in fanout.broadcast.mock_calls]


@pytest.mark.parametrize(
    ("readings", "limits"),
    [
        ([2, 2, 1], [2, 1]),
        ([2, 2, 4, 4], [2, 4]),
        ([2, 2, 8, 2], [2]),  # one unreadable file has uncovered an ancestor's limit
        ([2, 2, MACHINE, MACHINE, MACHINE], [2]),
        ([MACHINE, MACHINE, 2], [MACHINE, 2]),
        ([2, 2, 0.09, 0.09, 1, 1], [2, 1]),  # the advice for 0.09 would be 0, which means no limit
    ],
)
def test_it_follows_only_a_limit_that_it_can_trust(monkeypatch, readings, limits):
    _, found = follow(monkeypatch, readings)
    assert found == [advised_maxmemory(limit * GB, 1, 1) for limit in limits]


def test_it_leaves_room_for_the_most_shards_that_the_server_may_choose(monkeypatch):
    assert follow(monkeypatch, [2, 2], may_split=True)[1] == [advised_maxmemory(2 * GB, 1, 4)]


@pytest.mark.parametrize("cpus", [1, 2, 12, 64])
def test_a_higher_limit_never_gives_less(monkeypatch, cpus):
    monkeypatch.setattr(sizing, "processors", lambda: cpus)
    values = {"shards": 1, "io-workers": 1}
    advice = {
        mb: auto_memory.automatic_maxmemory(values, mb << 20, may_split=True) >> 20
        for mb in (*range(128, 1100), *range(1100, 5000, 13))
    }
    assert list(advice.values()) == sorted(advice.values())
    assert (advice[256], advice[512]) == (128, 304 if cpus == 1 else 262)


@pytest.mark.parametrize(
    ("setting", "advice"),
    [
        ({}, (153, 329, 1558)),
        ({"dashboard-port": 8080}, (133, 309, 1538)),
        ({"appendonly": True}, (128, 304, 1532)),
        ({"appendonly": False}, (153, 329, 1558)),
        ({"sentinel-group": "main"}, (112, 246, 1475)),
        ({"maxmemory-policy": "volatile-lru"}, (128, 262, 1491)),
    ],
)
def test_only_a_plain_cache_needs_no_reserves(monkeypatch, setting, advice):
    monkeypatch.setattr(sizing, "processors", lambda: 2)
    values = {"shards": 1, "io-workers": 1, "maxmemory-policy": "allkeys-lru", **setting}
    found = {
        mb: auto_memory.automatic_maxmemory(values, mb << 20, may_split=True) >> 20
        for mb in range(200, 2049)
    }
    assert list(found.values()) == sorted(found.values())
    assert (found[256], found[512], found[2048]) == advice


@pytest.mark.parametrize(
    ("limit", "advice"), [(96, 0), (128, 31), (192, 95), (320, 197), (490, 314)]
)
def test_a_small_plain_cache_leaves_room_for_its_clients(limit, advice):
    values = {"shards": 1, "io-workers": 1, "maxmemory-policy": "allkeys-lru"}
    assert advised_for(limit << 20, values) == advice << 20


@pytest.mark.parametrize(
    ("options", "used_mb", "lent_mb"),
    [
        ("--maxmemory 329mb", 329, 105),
        ("--maxmemory 329mb", 10, 10),
        ("--maxmemory 330mb", 329, 0),
        ("--maxmemory 200mb", 200, 0),
        ("--maxmemory 329mb --replicaof primary 6379", 329, 0),
        ("--maxmemory 329mb --maxmemory-policy volatile-lru", 329, 0),
    ],
)
def test_a_plain_cache_gives_back_only_a_part(monkeypatch, options, used_mb, lent_mb):
    monkeypatch.setattr(auto_memory, "memory_bytes", lambda: 512 << 20)
    monkeypatch.setattr(auto_memory, "default_shards", lambda: 2)
    line = f"--io-workers 1 --shards 1 --maxmemory-policy allkeys-lru {options}"
    assert auto_memory.lent_bytes(read_command_line(line.split()), used_mb << 20) == lent_mb << 20


@pytest.mark.parametrize("limit_mb", [192, 256, 290, 384, 512])
def test_a_full_plain_cache_can_make_room_for_a_live_upgrade(monkeypatch, limit_mb):
    monkeypatch.setattr(auto_memory, "memory_bytes", lambda: limit_mb << 20)
    monkeypatch.setattr(auto_memory, "default_shards", lambda: 1)
    line = "--io-workers 1 --shards 1 --maxmemory-policy allkeys-lru"
    config = read_command_line(line.split())
    used = config.values["maxmemory"] = advised_for(limit_mb << 20, config.values)
    spare = (limit_mb << 20) - BASE_BYTES - used - reserve_of(limit_mb << 20)
    assert spare + auto_memory.lent_bytes(config, used) >= upgrade_bytes(used, 1)


def test_the_shards_of_a_higher_limit_count_only_once_that_is_confirmed(monkeypatch):
    _, found = follow(monkeypatch, [0.25, 0.25, 1, 1], may_split=True)
    assert found == [128 << 20, advised_maxmemory(GB, 1, 4)]


@pytest.mark.parametrize("limit", [2, MACHINE])
def test_it_warns_when_it_takes_the_whole_machine(monkeypatch, caplog, limit):
    follow(monkeypatch, [limit] * 4)
    assert caplog.text.count("takes the whole machine") == (limit == MACHINE)


def test_a_rewrite_stores_the_request_and_not_the_number(monkeypatch, tmp_path):
    (file := tmp_path / "shardis.conf").write_text("maxmemory 0\n")
    config, (maxmemory,) = follow(monkeypatch, [2, 2], file=str(file))
    assert config.show("maxmemory") == str(maxmemory)
    config.rewrite(False, [], lambda *_: None)
    assert {"maxmemory 0", "maxmemory-auto yes"} <= set(file.read_text().splitlines())
