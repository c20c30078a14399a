"""Keeps the dashboard's static files in memory, so that an upgrade on disk cannot change them."""

from __future__ import annotations

import mimetypes
from pathlib import Path
from typing import Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from dashboard.check_page import check_page

FOLDER: Final = Path(__file__).parent / "static"
FILES: Final = {
    str(path.relative_to(FOLDER)): path.read_bytes() for path in FOLDER.rglob("*") if path.is_file()
} | {"checks.html": check_page()}


def asset(name: str) -> Response:
    if name not in FILES:
        raise HTTPException(404)
    return Response(FILES[name], media_type=mimetypes.guess_type(name)[0])


async def serve_asset(request: Request) -> Response:
    return asset(request.path_params["name"])
