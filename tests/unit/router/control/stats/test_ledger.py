"""Tests that cumulative stats survive process restarts.

The processes are fakes. Each has only an index and an epoch, which changes on restart.
"""

from __future__ import annotations

import asyncio
import os
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock

from router.config import Config
from router.control.stats.ledger import Ledgers, processor_time
from router.control.stats.server_stats import ServerStats
from tests.support.shard import TABLE


def child(index: int, epoch: int = 1) -> Any:
    return SimpleNamespace(index=index, epoch=epoch, pid=os.getpid())


def told(ledger: Any, group: list[Any], *answers: Any) -> list[Any]:
    async def asked() -> list[Any]:
        return list(answers)

    found: list[Any] = asyncio.run(ledger.complete(group, asked()))
    return found


def test_a_successor_goes_on_with_the_counters_but_not_with_the_levels() -> None:
    ledger, shard = Ledgers().stats, child(0)
    told(ledger, [shard], {"hits": 5, "used_memory": 900, "commands": {"get": [5, 7, 0, 0]}})
    shard.epoch = 2
    (down,) = told(ledger, [shard], None)
    assert (down["hits"], down.get("used_memory")) == (5, None)
    (again,) = told(
        ledger, [shard], {"hits": 1, "used_memory": 9, "commands": {"get": [1, 1, 0, 0]}}
    )
    assert (again["hits"], again["used_memory"], again["commands"]["get"]) == (6, 9, [6, 8, 0, 0])
    shard.epoch = 3
    (third,) = told(ledger, [shard], {"hits": 2, "clients": {"input_bytes": 3}})
    assert (third["hits"], third["clients"]["input_bytes"]) == (8, 3)


def test_disconnections_at_buffer_limits_survive_a_restart() -> None:
    ledger, worker = Ledgers().stats, child(0)
    counts = {"query_limit_disconnections": 2, "output_limit_disconnections": 3}
    told(ledger, [worker], counts)
    worker.epoch = 2
    (restarted,) = told(ledger, [worker], {})
    assert counts.items() <= restarted.items()


def test_who_is_too_busy_to_answer_is_taken_at_the_last_word() -> None:
    ledger, shards = Ledgers().stats, [child(0), child(1)]
    told(ledger, shards, {"hits": 5, "used_memory": 900}, None)
    busy, unheard = told(ledger, shards, None, None)
    assert (busy["hits"], busy["used_memory"], unheard) == (5, 900, None)
    assert busy["cpu_user"] > 0, "the system knows better"


def test_a_process_that_dies_while_it_is_asked_counts_once() -> None:
    ledger, worker = Ledgers().stats, child(0)

    async def asked() -> list[Any]:
        worker.epoch = 2
        return [{"processed": 5}]

    asyncio.run(ledger.complete([worker], asked()))
    assert [one["processed"] for one in told(ledger, [worker], None)] == [5]
    assert [one["processed"] for one in told(ledger, [worker], {"processed": 1})] == [6]


def test_processes_that_are_fewer_leave_what_they_had_counted() -> None:
    ledger = Ledgers().stats
    told(ledger, [child(0), child(1), child(2)], *({"processed": 5, "connections": 1},) * 3)
    one, gone = told(ledger, [child(0)], {"processed": 6, "connections": 1})
    assert (one["processed"], gone["processed"], gone.get("connections")) == (6, 10, None)
    _, new, gone = told(ledger, [child(0), child(1, 2)], {"processed": 6}, {"processed": 1})
    assert (new["processed"], gone["processed"]) == (6, 5)


def test_latencies_are_those_of_the_shards_that_are_there() -> None:
    """Regression: INFO kept showing a removed shard after the shard count was reduced."""
    fanout = MagicMock(ask_shards=AsyncMock(return_value=[[(511, 1)], [(1023, 2)]]))
    fanout.supervisor.shards = [child(0), child(1)]
    stats = ServerStats(Config(), TABLE.table, fanout)
    assert asyncio.run(stats.shard_times()) == [[(511, 1)], [(1023, 2)]]
    del fanout.supervisor.shards[1]
    fanout.ask_shards.return_value = [[(511, 3)]]
    assert asyncio.run(stats.shard_times()) == [[(511, 3)]]


def test_resetstat_leaves_only_processor_time() -> None:
    ledgers, worker = Ledgers(), child(0)
    told(ledgers.stats, [worker], {"processed": 5, "cpu_user": 9.0})
    worker.epoch = 2
    told(ledgers.stats, [worker], {"processed": 5, "cpu_user": 1.0})
    ledgers.reset()
    (now,) = told(ledgers.stats, [worker], {"processed": 1, "cpu_user": 1.5})
    assert (now["processed"], now["cpu_user"]) == (1, 10.5)
    assert processor_time({"cpu_user": 1.0, "hits": 2}) == {"cpu_user": 1.0}


def test_histograms_are_added_step_by_step() -> None:
    ledgers, shard = Ledgers(), child(0)
    told(ledgers.histograms, [shard], {"get": [(1023, 5)]})
    told(ledgers.times, [shard], [(1023, 5)])
    shard.epoch = 2
    assert told(ledgers.histograms, [shard], {"get": [(511, 1), (1023, 1)]}) == [
        {"get": [(511, 1), (1023, 6)]}
    ]
    assert told(ledgers.times, [shard], [(2047, 1)]) == [[(1023, 5), (2047, 1)]]
