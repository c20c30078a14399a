from typing import final

from actors.ipc.live_counts import LiveCounts
from shards.execution.batch.executor import Executor
from shards.keyspace.census import Census

@final
class OrderedCensus(Census):
    def __init__(self, executor: Executor, counts: LiveCounts, shard: int) -> None: ...
