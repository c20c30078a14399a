"""Builds the data for the dashboard's Cross-shard tab, about commands that use several shards."""

from __future__ import annotations

from dataclasses import asdict

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dashboard.sessions import Session
from shardctl.diagnosis.cross_shard import SECTIONS, CrossShard


async def summary(request: Request, session: Session) -> Response:
    """Return the share of cross-shard commands, batching stats, and the keys the user may see."""
    info = await session.call("INFO", *SECTIONS)
    return JSONResponse(asdict(CrossShard.from_info(info.decode())))
