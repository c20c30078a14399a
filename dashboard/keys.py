"""Lists the keys of a slot, and the big and hot keys, as the signed-in user."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dashboard.connection import Refusal, Word
from dashboard.panels import readable
from dashboard.sessions import Session
from protocol.introspection.key_names import NAME_BYTES_MAX, listed_slot
from protocol.settings.key_groups import KeyGroups
from protocol.settings.words import bytes_of
from shardctl.common.client import ServerError
from shardctl.common.escaping import printable
from shardctl.common.key_slots import SLOTS, groups_in, key_slot
from shardctl.common.status import parse_fields, parse_info

KEYS_SHOWN: Final = 100
SCAN_STEPS_MAX: Final = 20
SEARCH_COUNT: Final = 5000
"""The keys that one SCAN visits in search of a name of which only the start is known."""
ESCAPED: Final = re.compile(rb"\\x([0-9a-f]{2})")
GLOB_SPECIAL: Final = re.compile(rb"[][*?\\]")
DATABASE_LINE: Final = re.compile(r"db(\d+):")
MISSING: Final = -2  # PTTL's reply


def unescaped(text: str) -> bytes:
    """Decode a key from INFO topkeys, which escapes some bytes as \\xHH."""
    return ESCAPED.sub(lambda found: bytes.fromhex(found[1].decode()), text.encode())


async def slot_of(request: Request, session: Session) -> Response:
    """Return the hash slot of the key given as ?key=, and the `id` that `keys_of_slot` takes."""
    key = bytes_of(request.query_params.get("key", ""))
    return JSONResponse({"slot": key_slot(key, await _key_groups(session)), "id": key.hex()})


async def _key_groups(session: Session) -> KeyGroups:
    info = parse_info((await session.call("INFO", "server")).decode(errors="replace"))
    try:
        return groups_in(info)
    except ServerError as error:
        raise HTTPException(403, str(error)) from None


async def keys_of_slot(request: Request, session: Session) -> Response:
    """List up to KEYS_SHOWN keys of a slot across all databases, with their type, TTL and size.

    The key whose name is ?first=, in hexadecimal, comes first if it exists.
    """
    slot = request.path_params["slot"]
    if slot >= SLOTS:
        raise HTTPException(404, f"Slot must be between 0 and {SLOTS - 1}.")
    try:
        first = request.query_params.get("first")
        wanted = None if first is None else bytes.fromhex(first)
    except ValueError:
        raise HTTPException(400, "'first' must be a key in hexadecimal.") from None
    databases = DATABASE_LINE.findall((await session.call("INFO", "keyspace")).decode())
    groups = await _key_groups(session)
    leading: list[dict[str, Any]] = []
    others: list[dict[str, Any]] = []
    is_complete = True
    for database in map(int, databases or ("0",)):  # scan even if empty, so that ACLs apply
        names, is_finished = await _scan(session, database, slot, groups, "COUNT", KEYS_SHOWN)
        found = [] if wanted is None else await _find(session, database, slot, groups, wanted)
        rest = [key for key in names if key not in found]
        room = KEYS_SHOWN - len(others)
        is_complete &= is_finished and len(rest) <= room
        leading += await _described(session, database, found)
        others += await _described(session, database, rest[:room])
    keys = leading + others
    is_complete &= len(keys) <= KEYS_SHOWN
    return JSONResponse({"keys": keys[:KEYS_SHOWN], "complete": is_complete})


async def _find(
    session: Session, database: int, slot: int, groups: KeyGroups, name: bytes
) -> list[bytes]:
    """Return the slot's keys that have this name, or of which it may be the abbreviation."""
    pattern = GLOB_SPECIAL.sub(rb"\\\g<0>", name[:NAME_BYTES_MAX])
    if len(name) > NAME_BYTES_MAX:
        pattern += b"*"
    else:
        (kind,) = await _in_database(session, database, ("TYPE", name))
        if not isinstance(kind, Refusal):
            return [name] if kind != b"none" and key_slot(name, groups) == slot else []
    found, _ = await _scan(session, database, slot, groups, "MATCH", pattern, "COUNT", SEARCH_COUNT)
    return found[:KEYS_SHOWN]


async def _described(session: Session, database: int, names: list[bytes]) -> list[dict[str, Any]]:
    """Return a row for each key that still exists. What the user may not read is None."""
    if not names:
        return []
    questions = ("TYPE",), ("PTTL",), ("MEMORY", "USAGE")
    commands = [(*words, key) for key in names for words in questions]
    replies = await _in_database(session, database, *commands)
    answers = (None if isinstance(reply, Refusal) else reply for reply in replies)
    return [
        {
            "key": readable(key),
            "database": database,
            "type": kind.decode() if kind else None,
            "expires": None if ttl is None else ttl >= 0,
            "ttl": ttl / 1000 if ttl is not None and ttl >= 0 else None,
            "memory": size,
        }
        for key, kind, ttl, size in zip(names, answers, answers, answers, strict=True)
        if ttl != MISSING
    ]


async def _in_database(session: Session, database: int, *commands: Sequence[Word]) -> Sequence[Any]:
    """Run commands in a database and return their replies, including errors.

    Raises Refusal if SELECT fails, because the pipelined commands have then run in database 0.
    """
    if database == 0:
        return await session.read_all(*commands)
    selected, *replies, _ = await session.read_all(("SELECT", database), *commands, ("SELECT", 0))
    if isinstance(selected, Refusal):
        raise selected
    return replies


async def _scan(
    session: Session, database: int, slot: int, groups: KeyGroups, *options: Word
) -> tuple[list[bytes], bool]:
    """SCAN one slot with `options`. Return its keys, and whether that is all. Raises Refusal.

    The scan stops once it has KEYS_SHOWN keys, or after SCAN_STEPS_MAX calls. `groups` has the
    server's hashing rules, which are needed to compute a key's slot.
    """
    found: list[bytes] = []
    cursor = slot  # the server's SCAN visits the slots in order, and cursor N starts at slot N
    for _ in range(SCAN_STEPS_MAX):
        (reply,) = await _in_database(session, database, ("SCAN", cursor, *options))
        if isinstance(reply, Refusal):
            raise reply
        cursor = int(reply[0])
        found += [key for key in reply[1] if key_slot(key, groups) == slot]
        if cursor == 0 or cursor % SLOTS != slot:
            return found, True
        if len(found) >= KEYS_SHOWN:
            break
    return found, False


async def top_keys(request: Request, session: Session) -> Response:
    """Return the largest keys, and the keys with the most operations."""
    found: dict[str, list[dict[str, Any]]] = {"largest": [], "busiest": []}
    info = parse_info((await session.call("INFO", "topkeys")).decode())
    groups = await _key_groups(session)
    for name, value in info.items():
        kind, _, _ = name.partition("_")
        fields, _, escaped = value.partition(",key=")
        key = unescaped(escaped)
        slot = listed_slot(key, lambda whole: key_slot(whole, groups))
        row = {"key": printable(key), "id": key.hex(), "slot": slot}
        found[kind].append(parse_fields(fields) | row)
    return JSONResponse(found)
