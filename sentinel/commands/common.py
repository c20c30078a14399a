"""Provides helpers for SENTINEL subcommands: declaring them, parsing arguments and replying."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from protocol.commands import F, Place, command
from protocol.errors import NOT_INTEGER, CommandError
from protocol.numbers import parse_int64
from protocol.reply import Reply
from protocol.settings.words import bytes_of, text_of
from sentinel.core.model import Group
from sentinel.core.state import State

Caller = dict[str, Any]

NOT_SAVED: Final = b"ERR Failed to save config file. Check server logs."


def subcommand[Handler: Callable[..., Any]](
    name: str, arity: int, flags: F = F.ADMIN
) -> Callable[[Handler], Handler]:
    return command(
        f"SENTINEL|{name}", arity=arity, flags=flags, place=Place.ADMIN, group="sentinel"
    )


def error(text: str) -> CommandError:
    return CommandError(b"ERR " + bytes_of(text))


def number(word: bytes, message: bytes = NOT_INTEGER) -> int:
    value = parse_int64(word)
    if value is None:
        raise CommandError(message)
    return value


def group_named(state: State, name: bytes) -> Group:
    group = state.groups.get(text_of(name))
    if group is None:
        raise error("No such master with that name")
    return group


def save_and_confirm(state: State, reply: Reply) -> None:
    if not state.save():
        raise CommandError(NOT_SAVED)
    reply.ok()


def reply_fields(reply: Reply, fields: Mapping[str, object]) -> None:
    """Reply with the fields as a map of bulk strings, omitting those that are None."""
    present = {name: value for name, value in fields.items() if value is not None}
    reply.map(len(present))
    for name, value in present.items():
        reply.bulk(bytes_of(name))
        reply.bulk(bytes_of(str(value)))
