"""Builds the data for the dashboard's Cross-shard tab: stats of commands that span shards."""

from __future__ import annotations

from dataclasses import asdict

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dashboard.sessions import Session
from shardctl.diagnosis.cross_shard import SECTIONS, CrossShard


async def summary(request: Request, session: Session) -> Response:
    """Return the share of cross-shard commands, their batching stats and their most frequent keys.

    The keys are limited to those that the session's user may see.
    """
    info = await session.call("INFO", *SECTIONS)
    return JSONResponse(asdict(CrossShard.from_info(info.decode())))
