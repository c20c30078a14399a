"""Implements SENTINEL SET, CONFIG, DEBUG and FLUSHCONFIG."""

from __future__ import annotations

from collections import deque
from dataclasses import asdict
from itertools import zip_longest
from typing import TYPE_CHECKING, Final, cast

from actors.system.diagnosis import apply_diagnosis
from protocol.glob import match
from protocol.reply import Reply
from protocol.settings.words import text_of
from router.config import ValueRefused
from sentinel.commands.common import (
    Caller,
    error,
    group_named,
    reply_fields,
    save_and_confirm,
    subcommand,
)
from sentinel.config import options
from sentinel.core.events import notify
from sentinel.core.model import Group
from sentinel.core.settings import field_of
from sentinel.core.state import State
from sentinel.runtime.service import Service

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

SCRIPTS_DENIED: Final = (
    "Reconfiguration of scripts path is denied for security reasons. Check the "
    "deny-scripts-reconfig configuration directive in your Sentinel configuration"
)
CONFIG_SYNTAX: Final = (
    "Only SENTINEL CONFIG GET <param> [<param> <param> ...]/ SET <param> <value> "
    "[<param> <value> ...] are supported."
)


@subcommand("FLUSHCONFIG", 2)
async def flushconfig(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Rewrite the config file."""
    save_and_confirm(service.state, reply)


@subcommand("SET", -5)
async def set_(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Change a monitored primary's options.

    As in Redis, the options that precede an invalid one still take effect.
    """
    state = service.state
    group, words = group_named(state, args[2]), deque(map(text_of, args[3:]))
    while words:
        option = words.popleft()
        if option.lower() == "rename-command" and len(words) >= 2:
            shown = _rename(group, words.popleft(), words.popleft())
        elif options.canonical(option) in options.GROUP_AT_RUNTIME and words:
            shown = _set_option(state, group, option, words.popleft())
        else:
            raise error(f"Unknown option or number of arguments for SENTINEL SET '{option}'")
        state.dirty = True
        notify(state, group, "+set", detail=f"{option} {shown}")
    save_and_confirm(state, reply)


def _rename(group: Group, old: str, new: str) -> str:
    if not old or not new:
        raise error("Invalid argument '' for SENTINEL SET 'rename-command'")
    group.policy.renames.pop(old.upper(), None)
    if old.upper() != new.upper():
        group.policy.renames[old.upper()] = new
    return f"{old} {new}"


def _set_option(state: State, group: Group, option: str, text: str) -> str:
    """Apply one option of SENTINEL SET, and return its value for logging (passwords masked)."""
    name = options.canonical(option)
    if name in options.SCRIPTS and state.settings.deny_scripts_reconfig:
        raise error(SCRIPTS_DENIED)
    try:
        setattr(group.policy, field_of(name), options.GROUP_AT_RUNTIME[name](text))
    except ValueRefused as reason:
        invalid = f"Invalid argument '{text}' for SENTINEL SET '{option}'"
        raise error(str(reason) if name in options.SCRIPTS else invalid) from None
    if name in ("auth-user", "auth-pass"):
        for server in group.servers:
            server.disconnect()
    return "******" if name == "auth-pass" else text


@subcommand("CONFIG", -4)
async def config(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Return or change global settings. SET applies all changes or none."""
    state, action = service.state, args[2].lower()
    if action == b"get":
        found = {
            name: options.show(getattr(state.settings, field_of(name)))
            for pattern in args[3:]
            for name in options.GLOBAL_AT_RUNTIME
            if match(pattern, name.encode(), nocase=True)
        }
        reply_fields(reply, found)
        return
    if action != b"set" or len(args) < 5:
        raise error(CONFIG_SYNTAX)
    changes = _parse_changes(args[3:])
    for name, value in changes.items():
        setattr(state.settings, field_of(name), value)
    apply_diagnosis(cast("ConfigValues", changes))  # `loglevel` is among them
    if changes.keys() & {"sentinel-user", "sentinel-pass"}:
        for endpoint in state.endpoints.values():
            endpoint.link.close()
    save_and_confirm(state, reply)


def _parse_changes(args: list[bytes]) -> dict[str, int | str]:
    changes: dict[str, int | str] = {}
    for option, text in _pairs(args):
        name = option.lower()
        if name not in options.GLOBAL_AT_RUNTIME:
            raise error(f"Invalid argument '{option}' to SENTINEL CONFIG SET")
        if name in changes:
            raise error(f"Duplicate argument '{option}' to SENTINEL CONFIG SET")
        if text is None:
            raise error(f"Missing argument '{option}' value")
        try:
            changes[name] = options.GLOBAL_AT_RUNTIME[name](text)
        except ValueRefused:
            raise error(f"Invalid value '{text}' to SENTINEL CONFIG SET '{option}'") from None
    return changes


@subcommand("DEBUG", -2)
async def debug(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Return or change the protocol timers. Changes are not saved."""
    timings = service.state.timings
    current = {name.upper().replace("_", "-"): value for name, value in asdict(timings).items()}
    if len(args) == 2:
        reply_fields(reply, current)
        return
    for option, text in _pairs(args[2:]):
        if not option.isascii() or option.upper() not in current or text is None:
            raise error(f"Unknown option or number of arguments for SENTINEL DEBUG '{option}'")
        try:
            setattr(timings, field_of(option.lower()), options.parse_period(text))
        except ValueRefused:
            raise error(f"Invalid argument '{text}' for SENTINEL DEBUG '{option}'") from None
    reply.ok()


def _pairs(args: list[bytes]) -> list[tuple[str, str | None]]:
    words = list(map(text_of, args))
    return list(zip_longest(words[::2], words[1::2]))
