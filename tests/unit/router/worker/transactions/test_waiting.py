"""A client that waits for keys of several shards, while one of its slots is about to move."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from protocol.slots import key_slot, mask_of
from router.worker.transactions.waiting import BlockedClients, Wait

COMMAND = [b"BLMOVE", b"source", b"target", b"LEFT", b"LEFT", b"0"]


async def nothing(*_: object) -> None:
    pass


@pytest.mark.parametrize(("held", "declines"), [(b"source", 1), (b"target", 1), (b"other", 0)])
def test_it_has_no_turn_while_any_of_its_keys_moves(held: bytes, declines: int) -> None:
    """With a turn it would have asked the shard of the target, which refuses the slot by then."""
    turns: list[tuple[int, int, bool]] = []
    context: Any = SimpleNamespace(
        coordinator=SimpleNamespace(next_id=lambda: 7, holders=0),
        dispatcher=SimpleNamespace(send_turn=lambda *turn: turns.append(turn), open_slots=None),
        shard_client=SimpleNamespace(shard_of=lambda key: 3),
    )
    transaction: Any = SimpleNamespace(run=nothing)
    session: Any = Mock(resp=2, slot=0)

    async def wait_for_it() -> None:
        host = Mock(loop=asyncio.get_running_loop(), blocked_ns={})
        blocked = BlockedClients(host, context, set())
        wait = Wait(blocked, session, COMMAND, COMMAND[1:3], moves=False, reads=False)
        await wait.register(transaction, [b"list"], [b"source"], 0)
        waiting = asyncio.create_task(wait.turn())
        await asyncio.sleep(0)
        blocked.hold(mask_of([key_slot(held)]))
        wait.claimed()
        await asyncio.sleep(0)
        assert waiting.done() == (not declines)
        assert turns == [(3, 7, False)] * declines  # it releases the turn, and keeps its place
        assert wait.shards == [3]
        wait.stop(b"")
        await waiting
        wait.end()

    asyncio.run(wait_for_it())
