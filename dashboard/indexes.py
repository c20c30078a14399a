"""The Indexes tab."""

from __future__ import annotations

from urllib.parse import unquote

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dashboard.visitors import Visitor
from shardctl.escaping import printable
from shardctl.figures import parse_fields, parse_info


async def summary(request: Request, visitor: Visitor) -> Response:
    """The size and build progress of each search index."""
    info = parse_info((await visitor.call("INFO", "search")).decode())
    rows = []
    for field, line in info.items():
        if field.startswith("search_index_"):
            name, _, figures = line.removeprefix("name=").partition(",")
            rows.append({"name": printable(unquote(name)), **parse_fields(figures)})
    return JSONResponse({"indexes": rows})
