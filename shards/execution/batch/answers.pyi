from collections.abc import Callable
from typing import Any, final

from shards.execution.call.serving import Answerer

@final
class Answers(Answerer):
    on_told: Callable[[bytes], Any] | None  # receives invalidations for the shard's own port
    out_bytes_max: int  # a reply message is flushed at this size
    inline_bytes_max: int  # a larger reply is sent over the connection for bulk data
    part_bytes_max: int  # even the replies of atomically run commands are split at this size
    unread_bytes_max: int  # a worker's commands pause above this many unread reply bytes
    durable: int  # the fsynced AOF position; 0 without an AOF
