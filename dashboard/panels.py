"""Fetches the data and runs the actions of the dashboard's panels, as the signed-in user."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dashboard.connection import Refusal, Word
from dashboard.requests import body_of, is_local
from dashboard.sessions import Session
from protocol.settings.key_groups import KeyGroups
from protocol.settings.words import bytes_of
from router.config import BY_NAME, NOT_ACTED_ON, Mark
from router.config.directives import OWN_SECRETS
from shardctl.common.client import ServerError
from shardctl.common.escaping import printable
from shardctl.common.key_slots import SLOTS, groups_in, key_slot
from shardctl.common.status import parse_clients, parse_fields, parse_info

SLOW_SHOWN: Final = 100
CLIENTS_SHOWN: Final = 500
KEYS_SHOWN: Final = 100
SCAN_STEPS_MAX: Final = 20
TEXT_CHARACTERS_MAX: Final = 400
HIDDEN: Final = "\N{BULLET}" * 8
"""Shown in place of a password."""
ESCAPED: Final = re.compile(rb"\\x([0-9a-f]{2})")
DATABASE_LINE: Final = re.compile(r"db(\d+):")
LOCAL_ONLY: Final = "enable-protected-configs"
NUMBERS: Final = ("id", "age", "idle", "db", "sub", "psub", "multi", "tot-mem")
"""The numeric fields of CLIENT LIST, which the page sorts as numbers."""
WORDS: Final = ("addr", "name", "flags", "cmd", "user", "lib-name")


def readable(data: bytes | None) -> str:
    """Escape and truncate untrusted bytes for display."""
    text = (data or b"").decode("utf-8", "surrogateescape")
    shown, rest = printable(text[:TEXT_CHARACTERS_MAX]), len(text) - TEXT_CHARACTERS_MAX
    return f"{shown}... ({rest} more)" if rest > 0 else shown


def unescaped(text: str) -> bytes:
    """Decode a key from INFO topkeys, which escapes some bytes as \\xHH."""
    return ESCAPED.sub(lambda found: bytes.fromhex(found[1].decode()), text.encode())


# Slots and keys


async def slot_of(request: Request, session: Session) -> Response:
    """Return the hash slot of the key given as ?key=."""
    key = bytes_of(request.query_params.get("key", ""))
    return JSONResponse({"slot": key_slot(key, await _key_groups(session))})


async def _key_groups(session: Session) -> KeyGroups:
    info = parse_info((await session.call("INFO", "server")).decode(errors="replace"))
    try:
        return groups_in(info)
    except ServerError as error:
        raise HTTPException(403, str(error)) from None


async def keys_of_slot(request: Request, session: Session) -> Response:
    """List up to KEYS_SHOWN keys of a slot across all databases, with their type, TTL and size."""
    slot = request.path_params["slot"]
    if slot >= SLOTS:
        raise HTTPException(404, f"Slot must be between 0 and {SLOTS - 1}.")
    databases = DATABASE_LINE.findall((await session.call("INFO", "keyspace")).decode())
    groups = await _key_groups(session)
    keys: list[tuple[int, bytes]] = []
    answers: list[Any] = []
    for database in map(int, databases or ("0",)):  # scan even if empty, so that ACLs apply
        names = (await _scan(session, database, slot, groups))[: KEYS_SHOWN - len(keys)]
        questions = [
            question
            for key in names
            for question in (("TYPE", key), ("PTTL", key), ("MEMORY", "USAGE", key))
        ]
        keys += [(database, key) for key in names]
        answers += await _in_database(session, database, *questions) if names else []
    found = []
    for at, (database, key) in enumerate(keys):
        kind, ttl, size = (
            None if isinstance(answer, Refusal) else answer
            for answer in answers[3 * at : 3 * at + 3]
        )
        found.append(
            {
                "key": readable(key),
                "database": database,
                "type": kind.decode() if kind else None,
                "ttl": ttl / 1000 if ttl is not None and ttl >= 0 else None,
                "memory": size,
            }
        )
    return JSONResponse({"keys": found, "complete": len(found) < KEYS_SHOWN})


async def _in_database(session: Session, database: int, *commands: Sequence[Word]) -> Sequence[Any]:
    """Run commands in a database and return their replies, including errors.

    Raises Refusal if SELECT fails, because the pipelined commands have then run in database 0.
    """
    if database == 0:
        return await session.run(*commands)
    selected, *replies, _ = await session.run(("SELECT", database), *commands, ("SELECT", 0))
    if isinstance(selected, Refusal):
        raise selected
    return replies


async def _scan(session: Session, database: int, slot: int, groups: KeyGroups) -> list[bytes]:
    """Return keys from one slot of a database, using SCAN. Raises Refusal.

    The scan stops once it has KEYS_SHOWN keys, or after SCAN_STEPS_MAX calls. `groups` has the
    server's hashing rules, which are needed to compute a key's slot.
    """
    found: list[bytes] = []
    cursor = slot  # the server's SCAN visits the slots in order, and cursor N starts at slot N
    for _ in range(SCAN_STEPS_MAX):
        (reply,) = await _in_database(session, database, ("SCAN", cursor, "COUNT", KEYS_SHOWN))
        if isinstance(reply, Refusal):
            raise reply
        cursor = int(reply[0])
        found += [key for key in reply[1] if key_slot(key, groups) == slot]
        if cursor == 0 or cursor % SLOTS != slot or len(found) >= KEYS_SHOWN:
            break
    return found


async def top_keys(request: Request, session: Session) -> Response:
    """Return the largest keys, and the keys with the most operations."""
    found: dict[str, list[dict[str, Any]]] = {"largest": [], "busiest": []}
    info = parse_info((await session.call("INFO", "topkeys")).decode())
    groups = await _key_groups(session)
    for name, value in info.items():
        kind, _, _ = name.partition("_")
        fields, _, escaped = value.partition(",key=")
        key = unescaped(escaped)
        slot = key_slot(key, groups)
        found[kind].append({**parse_fields(fields), "key": readable(key), "slot": slot})
    return JSONResponse(found)


# Slow log, clients, configuration


async def slow_log(request: Request, session: Session) -> Response:
    """Return the newest slow log entries."""
    entries = await session.call("SLOWLOG", "GET", SLOW_SHOWN)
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
    text = (await session.call("CLIENT", "LIST")).decode("utf-8", "surrogateescape")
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
    words = await session.call("CONFIG", "GET", "*", *OWN_SECRETS)
    found = []
    for name, value in zip(words[::2], words[1::2], strict=True):
        directive = BY_NAME.get(name.decode())
        if directive is None:
            continue
        secret = Mark.SENSITIVE in directive.marks
        default = directive.kind.show(directive.default_value())
        found.append(
            {
                "name": name.decode(),
                "value": HIDDEN if secret and value else readable(value),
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
