from collections.abc import Callable
from typing import Any, final

from shards.execution.call.serving import Answerer

@final
class Answers(Answerer):
    on_told: Callable[[bytes], Any] | None  # gets the port's invalidation entries
    out_bytes_max: int  # a reply message is sent at this size at the latest
    inline_bytes_max: int  # a larger reply takes the bulk link
    part_bytes_max: int  # the replies of an atomic run are split at this size
    unread_bytes_max: int  # sent to a worker and not read: with more, its commands wait
    durable: int  # how far the log is on disk; 0: there is none
