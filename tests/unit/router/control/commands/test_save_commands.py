"""BGSAVE's replies while another operation is running. The messages match redis-server's."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from protocol.errors import CommandError
from protocol.reply import Reply
from router.control.admin import Call
from router.control.commands import persistence
from router.control.maintenance.scheduler import Operation, Scheduler

SCHEDULED = b"+Background saving scheduled\r\n"
STARTED = b"+Background saving started\r\n"
ERROR = b"ERR Another child process is active (AOF?)"


def bgsave(*words: bytes, busy: bool, rewrites: bool, in_exec: bool = False) -> bytes:
    saver = Mock(in_background=False, save_in_background=AsyncMock())
    rewriter = Mock(in_background=rewrites)
    scheduler, reply = Scheduler(), Reply(2)
    if busy or rewrites:
        asyncio.run(scheduler.begin(Operation.REWRITE if rewrites else Operation.MOVE_SLOTS))
    call = persistence.save_in_background(
        Call({"exec": in_exec}, [b"BGSAVE", *words], reply), scheduler, saver, rewriter
    )
    try:
        asyncio.run(call)  # type: ignore[arg-type]
    except CommandError as error:
        return error.message
    return reply.take()


@pytest.mark.parametrize(
    ("words", "in_exec", "answer"),
    [((), False, ERROR), ((b"schedule",), False, SCHEDULED), ((), True, SCHEDULED)],
)
def test_during_a_rewrite_a_save_is_scheduled_only_if_that_is_asked_for(
    words: tuple[bytes, ...], in_exec: bool, answer: bytes
) -> None:
    assert bgsave(*words, busy=False, rewrites=True, in_exec=in_exec).startswith(answer)


def test_a_save_waits_for_slots_that_move() -> None:
    assert bgsave(busy=True, rewrites=False) == SCHEDULED
    assert bgsave(busy=False, rewrites=False) == STARTED
    assert bgsave(b"SCHEDULE", busy=False, rewrites=False) == STARTED
