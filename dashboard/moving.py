"""Slots that change their shard: what moves, and what `shardctl rebalance` would move.

The plan is shardctl's own. Its functions wait for each answer, so they run in a thread, and ask
through the visitor's connection.
"""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Any, Final, cast

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dashboard.requests import body_of
from dashboard.visitors import Visitor

if TYPE_CHECKING:
    from shardctl.common.client import Client

MEASURES: Final = ("keys", "slots", "memory", "operations")


class Line:
    """A visitor's connection as shardctl's functions take it, from another thread."""

    def __init__(self, visitor: Visitor) -> None:
        self._visitor = visitor
        self._loop = asyncio.get_running_loop()

    def call(self, *words: str) -> Any:
        """The reply to one command. Raises Refusal, OSError."""
        asked = self._visitor.call(*words)
        reply = asyncio.run_coroutine_threadsafe(asked, self._loop).result()
        return reply.decode("utf-8", "replace") if isinstance(reply, bytes) else reply


async def moves(request: Request, visitor: Visitor) -> Response:
    """The moves since the server's start, the newest first."""
    return JSONResponse(json.loads(await visitor.call("SHARDIS", "MOVES"))[::-1])


async def plan(request: Request, visitor: Visitor) -> Response:
    """What would give each shard its share."""
    by = request.query_params.get("by", "keys")
    if by not in MEASURES:
        raise HTTPException(400, f"'by' must be one of {', '.join(MEASURES)}.")
    return JSONResponse(await asyncio.to_thread(_planned, cast("Client", Line(visitor)), by))


def _planned(client: Client, by: str) -> dict[str, Any]:
    from shardctl.sharding.rebalance import named, take_plan  # with all of click

    found = take_plan(client, by)
    return {
        "moves": [
            {"slots": named(slots), "count": len(slots), "from": source, "to": to}
            for slots, source, to in found.moves
        ],
        "before": found.before,
        "after": found.after if found.moves else found.before,
        "skew": round(found.skew(found.before), 2),
    }


async def move(request: Request, visitor: Visitor) -> Response:
    """Begin to move slots: those of a plan, or others."""
    wanted = (await body_of(request)).get("moves")
    if not isinstance(wanted, list) or not all(isinstance(one, dict) for one in wanted):
        raise HTTPException(400, "Expected a list of moves.")
    numbers = [
        await visitor.call("SHARDIS", "MOVE", str(one.get("to")), str(one.get("slots")))
        for one in wanted
    ]
    return JSONResponse({"ids": numbers})


async def stay(request: Request, visitor: Visitor) -> Response:
    """Leave what has not moved where it is."""
    number = (await body_of(request)).get("id")
    if not await visitor.call("SHARDIS", "CANCEL-MOVE", str(number)):
        raise HTTPException(404, "This move has already finished.")
    return JSONResponse({})
