"""A slow, straightforward model of whether ACL rules permit a command.

`sessions/acl/permissions` is the real implementation, and tests/property/test_permissions.py
compares the two.
"""

from __future__ import annotations

from protocol.commands import Command, CommandTable, F
from protocol.introspection.key_specs import key_positions
from protocol.numbers import parse_int64
from protocol.patterns import glob_match
from router.acl.rules import READ, WRITE, Selector, User

PERMITTED, DENIED_COMMAND, DENIED_KEY, DENIED_CHANNEL = 0, 1, 2, 4
CHANNELS_OF = {"SUBSCRIBE", "SSUBSCRIBE", "PSUBSCRIBE", "PUBLISH", "SPUBLISH"}


def verdict(table: CommandTable, user: User, args: list[bytes]) -> tuple[int, int]:
    """Return (PERMITTED, 0), or a DENIED_* reason and the index of the offending argument.

    If all selectors deny the command, DENIED_CHANNEL takes precedence over DENIED_KEY, and
    DENIED_KEY over DENIED_COMMAND.
    """
    command = table[args[0].decode().upper()]
    if command.subcommands and len(args) > 1:
        command = table[f"{command.name}|{args[1].decode().upper()}"]
    found = [_by(selector, command, args) for selector in user.selectors]
    if (PERMITTED, 0) not in found:
        return max(found)
    if "PUBLISH" in command.name and args[1] == b"__sentinel__:hello":
        needed = 1 << table["REPLICAOF"].id | 1 << table["SLAVEOF"].id
        if not any(selector.commands & needed for selector in user.selectors):
            return DENIED_CHANNEL, 1
    return PERMITTED, 0


def _by(selector: Selector, command: Command, args: list[bytes]) -> tuple[int, int]:
    name = command.name.lower()
    first = args[1].lower() if len(args) > 1 else None
    if (
        not selector.commands >> command.id & 1
        and F.NO_AUTH not in command.flags
        and first not in [word.lower() for word in selector.firsts.get(name, [])]
    ):
        return DENIED_COMMAND, 0
    if not selector.all_keys:
        for at, access in keys(command, args):
            if not any(
                access & ~allowed == 0 and glob_match(pattern, args[at])
                for pattern, allowed in selector.keys.items()
            ):
                return DENIED_KEY, at
    if not selector.all_channels and name.upper() in CHANNELS_OF:
        for at in range(1, 2 if "PUBLISH" in command.name else len(args)):
            if command.name == "PSUBSCRIBE":
                permitted = args[at] in selector.channels
            else:
                permitted = any(glob_match(one, args[at]) for one in selector.channels)
            if not permitted:
                return DENIED_CHANNEL, at
    return PERMITTED, 0


def keys(command: Command, args: list[bytes]) -> list[tuple[int, int]]:
    """Return (argument index, required access) for each of a command's keys.

    The access is a bit mask of READ and WRITE.
    """
    found = []
    for at, spec in key_positions(command, args) or ():
        flags = set(spec.flags.lower().split())
        access = READ * ("access" in flags) | WRITE * bool(flags & {"insert", "delete", "update"})
        if spec.count_at and parse_int64(args[spec.count_at]) is None:
            access = 0  # Redis then falls back to a key lookup that yields no access flags
        found.append((at, access))
    return found
