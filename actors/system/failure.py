"""The loop of a worker or shard process. When a callback fails, the process ends.

Such an exception is a mistake of ours, after which the process's state can't be trusted: a batch
may be half executed, and clients would wait for ever. The supervisor starts a new process.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
from collections.abc import Coroutine
from typing import Any

from actors.system.redaction import redacted

EXIT_CODE = 70  # EX_SOFTWARE

logger = logging.getLogger("shardis")


def run_process(loop: asyncio.AbstractEventLoop, start: Coroutine[Any, Any, None]) -> None:
    """Start, and run until the process ends.

    An exception in a callback ends it; one in a task is only logged. From then on garbage is only
    collected when the process says so.
    """
    asyncio.set_event_loop(loop)
    loop.set_exception_handler(_on_exception)
    loop.run_until_complete(start)
    gc.collect()
    gc.freeze()
    gc.disable()
    loop.run_forever()


def _on_exception(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    logger.critical(
        "%s", redacted(context.get("message", "Uncaught error")), exc_info=context.get("exception")
    )
    if "handle" in context:
        for handler in logger.handlers:
            handler.flush()
        os._exit(EXIT_CODE)
