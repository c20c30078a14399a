"""Sends a request to several processes, without waiting for the ones that cannot answer."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

from actors.ipc.control import ControlClosed, ControlFailure
from actors.ipc.messages import ToChild
from router.common.log import logger
from router.control.supervisor.child import Child

PROMPT_SECONDS = 0.02


async def ask(
    children: Sequence[Child],
    message: ToChild,
    timeout_seconds: float | None,
    is_awaited: Callable[[Child], bool],
    health_changed: asyncio.Event,
    late: Callable[[Child, Any], None] | None,
) -> list[Any]:
    """Send `message` to `children`, and return their replies in order, with None for a missing one.

    A child is waited for only while `is_awaited(child)` is true. Set `health_changed` whenever that
    may have changed. A reply that arrives after this returns goes to `late(child, reply)`, if
    given.
    """
    asked = [(one, one.link.start_request(message) if one.link else None) for one in children]
    await answered(asked, timeout_seconds, is_awaited, health_changed)

    def reply_of(child: Child, answer: asyncio.Future[Any]) -> Any:
        if not answer.done():
            if late is None:
                answer.cancel()
            else:
                answer.add_done_callback(partial(_pass_on, child, late))
            if is_awaited(child):  # otherwise it is already known to be unresponsive
                logger.warning("%s did not reply to %r", child.name, message["op"])
            return None
        try:
            return answer.result()
        except ControlFailure as error:
            logger.warning("%s failed to handle %r: %s", child.name, message["op"], error)
        except ControlClosed:
            return None

    return [None if answer is None else reply_of(child, answer) for child, answer in asked]


async def answered(
    asked: Collection[tuple[Child, asyncio.Future[Any] | None]],
    timeout_seconds: float | None,
    is_awaited: Callable[[Child], bool],
    health_changed: asyncio.Event,
) -> None:
    """Wait for the replies in `asked`, a collection of (child, future reply), or for the timeout.

    A child is waited for only while `is_awaited(child)` is true. Set `health_changed` whenever that
    may have changed. A future of None is skipped.
    """
    deadline = None if timeout_seconds is None else time.monotonic() + timeout_seconds
    is_prompt = True
    while True:
        waiting = {one for child, one in asked if one and not one.done() and is_awaited(child)}
        left = None if deadline is None else deadline - time.monotonic()
        if not waiting or (left is not None and left <= 0):
            return
        if is_prompt:  # most replies come quickly, so first wait without creating a task
            is_prompt = False
            await asyncio.wait(waiting, timeout=min(left or PROMPT_SECONDS, PROMPT_SECONDS))
            continue
        health_changed.clear()
        changed = asyncio.ensure_future(health_changed.wait())
        await asyncio.wait({*waiting, changed}, timeout=left, return_when=asyncio.FIRST_COMPLETED)
        changed.cancel()


def _pass_on(child: Child, late: Callable[[Child, Any], None], answer: asyncio.Future[Any]) -> None:
    if not answer.cancelled() and answer.exception() is None:
        late(child, answer.result())
