"""Lists, plans, starts and cancels slot migrations between shards for the dashboard.

Planning reuses the code of `shardctl rebalance`. That code blocks, so it runs in a thread and
sends its commands through the dashboard session's connection.
"""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Any, Final, cast

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dashboard.connection import Refusal
from dashboard.requests import body_of
from dashboard.sessions import Session

if TYPE_CHECKING:
    from shardctl.common.client import Client

MEASURES: Final = ("keys", "slots", "memory", "operations")


class Line:
    """A synchronous wrapper around a signed-in user's asyncio connection to the server.

    It lets shardctl's synchronous code use that connection from another thread.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._loop = asyncio.get_running_loop()

    def call(self, *words: str) -> Any:
        """Run one command and return its reply. Raises Refusal, OSError."""
        asked = self._session.call(*words)
        reply = asyncio.run_coroutine_threadsafe(asked, self._loop).result()
        return reply.decode("utf-8", "replace") if isinstance(reply, bytes) else reply

    def call_patiently(self, *words: str) -> Any:
        try:
            return self.call(*words)
        except Refusal as refusal:
            if words[-1] == "DRYRUN" and str(refusal).startswith("NOPERM"):
                return "{}"  # a user who may not move slots can still see the plan
            raise


async def moves(request: Request, session: Session) -> Response:
    """List the slot migrations since the server started, newest first."""
    return JSONResponse(json.loads(await session.read("SHARDIS", "MOVES"))[::-1])


async def plan(request: Request, session: Session) -> Response:
    """Return the slot migrations that would balance the shards, without starting them.

    ?by= selects what to balance: keys (the default), slots, memory or operations.
    """
    by = request.query_params.get("by", "keys")
    if by not in MEASURES:
        raise HTTPException(400, f"'by' must be one of {', '.join(MEASURES)}.")
    return JSONResponse(await asyncio.to_thread(_planned, cast("Client", Line(session)), by))


def _planned(client: Client, by: str) -> dict[str, Any]:
    from shardctl.sharding.move import UNFINISHED, jobs  # deferred: these import click
    from shardctl.sharding.rebalance import named, summary, take_plan

    if any(job["state"] in UNFINISHED for job in jobs(client)):
        raise HTTPException(409, "Slots are still moving. Wait for those moves, or cancel them.")
    found, verdict = take_plan(client, by)
    return {
        "moves": [
            {"slots": named(slots), "count": len(slots), "from": source, "to": to}
            for slots, source, to in found.moves
        ],
        "before": found.before,
        "after": found.after if found.moves else found.before,
        "skew": round(found.skew(found.before), 2),
        "summary": summary(found, verdict, by),
        **verdict,
    }


async def move(request: Request, session: Session) -> Response:
    """Start the slot migrations listed in the request body, and return their IDs."""
    from shardctl.sharding.move import plan_words  # deferred: these import click
    from shardctl.sharding.rebalance import as_range

    wanted = (await body_of(request)).get("moves")
    if not isinstance(wanted, list) or not all(isinstance(one, dict) for one in wanted):
        raise HTTPException(400, "Expected a list of moves.")
    words = plan_words([(as_range(str(one.get("slots"))), one.get("to")) for one in wanted])
    ids = await session.call("SHARDIS", "MOVE", *words) if words else []
    return JSONResponse({"ids": ids if isinstance(ids, list) else [ids]})


async def cancel(request: Request, session: Session) -> Response:
    """Cancel the slot migration whose ID is in the request body.

    Slots that have not moved yet stay on their shard.
    """
    number = (await body_of(request)).get("id")
    if not await session.call("SHARDIS", "CANCEL-MOVE", str(number)):
        raise HTTPException(404, "This move has already finished.")
    return JSONResponse({})
