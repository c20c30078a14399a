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


@pytest.mark.parametrize("ends", [True, False])
def test_a_save_during_a_slot_move_starts_or_shows_as_running(monkeypatch, ends: bool) -> None:
    monkeypatch.setattr(persistence, "BGSAVE_WAIT_SECONDS_MAX", 60 if ends else 0)
    saver = Mock(in_background=False, is_promised=False, save_in_background=AsyncMock())
    scheduler, reply = Scheduler(), Reply(2)

    async def scenario() -> None:
        await scheduler.begin(Operation.MOVE_SLOTS)
        if ends:
            asyncio.get_running_loop().call_soon(scheduler.end, Operation.MOVE_SLOTS)
        call = Call({"exec": False}, [b"BGSAVE"], reply)
        await persistence.save_in_background(call, scheduler, saver, Mock(in_background=False))

    asyncio.run(scenario())
    assert reply.take() == (STARTED if ends else SCHEDULED)
    assert (saver.save_in_background.called, saver.is_promised) == (ends, not ends)


def test_a_save_waits_for_slots_that_move(monkeypatch) -> None:
    monkeypatch.setattr(persistence, "BGSAVE_WAIT_SECONDS_MAX", 0)
    assert bgsave(busy=True, rewrites=False) == SCHEDULED
    assert bgsave(busy=False, rewrites=False) == STARTED
    assert bgsave(b"SCHEDULE", busy=False, rewrites=False) == STARTED
