"""Runs the event loop of a worker or shard, and exits the process if a callback raises.

Such an exception is a bug. It may leave requests half executed, and their clients would then wait
forever. It is safer to exit, and let the router start a new process.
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
    """Run the coroutine `start`, and then run `loop` until the process exits.

    An uncaught exception in a loop callback exits the process. One in a task is only logged.
    Automatic garbage collection is off after `start`, so the caller must schedule its own.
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
