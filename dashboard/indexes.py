"""Builds the data for the dashboard's Indexes tab: each search index's size and build progress."""

from __future__ import annotations

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dashboard.sessions import Session
from shardctl.common.status import parse_indexes, parse_info


async def summary(request: Request, session: Session) -> Response:
    """Return the size and build progress of each search index."""
    info = parse_info((await session.call("INFO", "search")).decode())
    return JSONResponse({"indexes": parse_indexes(info)})
