"""Serves the dashboard's slow log, clients and configuration, as the signed-in user."""

from __future__ import annotations

from typing import Any, Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dashboard.requests import body_of, is_local
from dashboard.sessions import Session
from router.config import BY_NAME, NOT_ACTED_ON, Mark
from router.config.directives import OWN_SECRETS
from shardctl.common.escaping import printable
from shardctl.common.status import parse_clients

SLOW_SHOWN: Final = 100
CLIENTS_SHOWN: Final = 500
TEXT_CHARACTERS_MAX: Final = 400
HIDDEN: Final = "\N{BULLET}" * 8
"""Shown in place of a password."""
LOCAL_ONLY: Final = "enable-protected-configs"
NUMBERS: Final = ("id", "age", "idle", "db", "sub", "psub", "multi", "tot-mem")
"""The numeric fields of CLIENT LIST, which the page sorts as numbers."""
WORDS: Final = ("addr", "name", "flags", "cmd", "user", "lib-name")


def readable(data: bytes | None) -> str:
    """Escape and truncate untrusted bytes for display."""
    text = (data or b"").decode("utf-8", "surrogateescape")
    shown, rest = printable(text[:TEXT_CHARACTERS_MAX]), len(text) - TEXT_CHARACTERS_MAX
    return f"{shown}... ({rest} more)" if rest > 0 else shown


# Slow log, clients, configuration


async def slow_log(request: Request, session: Session) -> Response:
    """Return the newest slow log entries."""
    entries = await session.read("SLOWLOG", "GET", SLOW_SHOWN)
    return JSONResponse(
        [
            {
                "id": number,
                "time": at,
                "microseconds": microseconds,
                "command": readable(b" ".join(arguments)),
                "address": readable(address),
                "name": readable(name),
            }
            for number, at, microseconds, arguments, address, name in entries
        ]
    )


async def clients(request: Request, session: Session) -> Response:
    """List the connections that use the most memory."""
    text = (await session.read("CLIENT", "LIST")).decode("utf-8", "surrogateescape")
    found: list[dict[str, Any]] = []
    for fields in parse_clients(text):
        found.append(
            {
                **{name: int(fields.get(name) or 0) for name in NUMBERS},
                **{name: printable(fields.get(name, "")) for name in WORDS},
            }
        )
    found.sort(key=lambda client: -client["tot-mem"])
    return JSONResponse({"total": len(found), "clients": found[:CLIENTS_SHOWN]})


async def configuration(request: Request, session: Session) -> Response:
    """List the directives from CONFIG GET with their values and defaults, masking passwords."""
    words = await session.read("CONFIG", "GET", "*", *OWN_SECRETS)
    found = []
    for name, value in zip(words[::2], words[1::2], strict=True):
        directive = BY_NAME.get(name.decode())
        if directive is None:
            continue
        secret = Mark.SENSITIVE in directive.marks
        default = directive.kind.show(directive.default_value())
        text = value.decode("utf-8", "surrogateescape")
        found.append(
            {
                "name": name.decode(),
                "value": HIDDEN if secret and value else readable(value),
                # The whole value, unless a text field cannot hold it or must not show it.
                "editable": text if text.isprintable() and not (secret and value) else None,
                "default": default,
                "fixed": Mark.IMMUTABLE in directive.marks,  # a change needs a restart
                "secret": secret,
                "idle": directive.name in NOT_ACTED_ON,  # it has no effect in shardis
            }
        )
    return JSONResponse(sorted(found, key=lambda one: str(one["name"])))


# Actions


async def save(request: Request, session: Session) -> Response:
    """Start a background save with BGSAVE."""
    return JSONResponse({"reply": readable(await session.call("BGSAVE"))})


async def kill_client(request: Request, session: Session) -> Response:
    """Close the client connection whose ID is in the request body."""
    number = (await body_of(request)).get("id")
    if not isinstance(number, int):
        raise HTTPException(400, "Missing client ID.")
    if not await session.call("CLIENT", "KILL", "ID", number):
        raise HTTPException(404, "This client has already disconnected.")
    return JSONResponse({})


async def configure(request: Request, session: Session) -> Response:
    """Change one directive with CONFIG SET."""
    given = await body_of(request)
    name, value = given.get("name"), given.get("value")
    if not isinstance(name, str) or not isinstance(value, str):
        raise HTTPException(400, "Expected a name and a value.")
    directive = BY_NAME.get(name.lower())
    # The server sees every dashboard request as local, so the dashboard itself must enforce
    # `enable-protected-configs local`.
    if (
        directive is not None
        and Mark.PROTECTED in directive.marks
        and not is_local(request)
        and (await session.call("CONFIG", "GET", LOCAL_ONLY))[1:] == [b"local"]
    ):
        raise HTTPException(403, f"{LOCAL_ONLY} allows this change only from localhost.")
    await session.call("CONFIG", "SET", name, value)
    return JSONResponse({})
