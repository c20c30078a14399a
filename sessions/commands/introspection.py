"""Handles COMMAND and TIME, which a session answers without asking another process."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from protocol.command_info import categories_of, key_flags, write_command_info
from protocol.commands import Command, F, Place, command
from protocol.errors import SYNTAX, CommandError, unknown_subcommand
from protocol.introspection.key_specs import key_positions
from protocol.modules import module_of
from protocol.patterns import glob_match
from protocol.strategies import Local

if TYPE_CHECKING:
    from protocol.reply import Reply
    from sessions.core.session import Session

INVALID_COMMAND = b"ERR Invalid command specified"
NO_KEYS = b"ERR The command has no key arguments"
WRONG_COUNT = b"ERR Invalid number of arguments specified for command"
INVALID_ARGUMENTS = b"ERR Invalid arguments specified for command"

SERVER: dict[str, Any] = {"group": "server", "place": Place.SESSION}
COMMAND: dict[str, Any] = {
    **SERVER,
    "flags": F.LOADING | F.STALE,
    "acl": ("connection",),
}
UNORDERED = ("nondeterministic_output_order",)

HELP = (
    b"COMMAND <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    b"(no subcommand)",
    b"    Describe all commands.",
    b"COUNT",
    b"    Show the number of commands.",
    b"LIST [FILTERBY MODULE|ACLCAT|PATTERN <value>]",
    b"    List command names.",
    b"INFO [<command-name> ...]",
    b"    Show details of the given commands (default: all).",
    b"DOCS [<command-name> ...]",
    b"    Show documentation for the given commands (default: all).",
    b"GETKEYS <full-command>",
    b"    Show which arguments of a command are keys.",
    b"GETKEYSANDFLAGS <full-command>",
    b"    Show the keys of a command with their access flags.",
    b"HELP",
    b"    Print this help.",
)


@command("COMMAND", arity=-1, tips=UNORDERED, **COMMAND)
def command_(session: Session, args: list[bytes], reply: Reply) -> None:
    """Describe all commands. O(N) for N commands."""
    if len(args) > 1:
        raise unknown_subcommand(args)
    _describe_all(session, reply)


@command("COMMAND|COUNT", arity=2, cross=Local(), **COMMAND)
def command_count(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show how many commands there are. O(N) for N commands and subcommands."""
    reply.integer(len(_top_level(session)))


@command("COMMAND|INFO", arity=-2, cross=Local(), tips=UNORDERED, **COMMAND)
def command_info(session: Session, args: list[bytes], reply: Reply) -> None:
    """Describe the named commands, or all commands if none is named. O(N) for N names."""
    if len(args) == 2:
        _describe_all(session, reply)
        return
    reply.array(len(args) - 2)
    for name in args[2:]:
        write_command_info(reply, _public(session, name))


@command("COMMAND|DOCS", arity=-2, tips=UNORDERED, **COMMAND)
def command_docs(session: Session, args: list[bytes], reply: Reply) -> None:
    """Return the documentation of the named commands, or of all. O(N) for N names.

    Unknown commands are omitted, and a repeated name appears twice.
    """
    # Imported lazily, because it would add milliseconds to every server start.
    from protocol.introspection.command_docs import write_command_docs

    if len(args) == 2:
        chosen = _top_level(session)
    else:
        named = [_public(session, name) for name in args[2:]]
        chosen = [declared for declared in named if declared is not None]
    reply.map(len(chosen))
    for declared in chosen:
        reply.bulk(_shown(declared))
        write_command_docs(reply, declared)


@command("COMMAND|LIST", arity=-2, tips=UNORDERED, **COMMAND)
def command_list(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show the names of all commands and subcommands that pass a filter. O(N) for N of them."""
    gone = _removed(session)
    chosen = [
        declared
        for declared in session.table
        if F.INTERNAL not in declared.flags and (declared.container or declared.name) not in gone
    ]
    if len(args) > 2:
        if len(args) != 5 or args[2].upper() != b"FILTERBY":
            raise CommandError(SYNTAX)
        passes = _filter(args[3].upper(), args[4])
        chosen = [declared for declared in chosen if passes(declared)]
    reply.bulks([_shown(declared) for declared in chosen])


@command("COMMAND|GETKEYS", arity=-3, cross=Local(), **COMMAND)
def command_getkeys(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show which arguments of a command are keys. O(N) for N arguments."""
    positions = _keys_of(session, args[2:])
    reply.bulks([args[index + 2] for index, _ in positions])


@command("COMMAND|GETKEYSANDFLAGS", arity=-3, **COMMAND)
def command_getkeysandflags(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show the keys of a command, and how it uses them. O(N) for N arguments."""
    positions = _keys_of(session, args[2:])
    reply.array(len(positions))
    for index, spec in positions:
        flags = key_flags(spec)
        reply.array(2)
        reply.bulk(args[index + 2])
        reply.set(len(flags))
        for flag in flags:
            reply.status(flag.encode())


@command("COMMAND|HELP", arity=2, **COMMAND)
def command_help(session: Session, args: list[bytes], reply: Reply) -> None:
    """List the subcommands of COMMAND. O(1)."""
    reply.array(len(HELP))
    for line in HELP:
        reply.status(line)


@command(
    "TIME",
    arity=1,
    cross=Local(stateless=True),
    flags=F.LOADING | F.STALE | F.FAST,
    tips=("nondeterministic_output",),
    **SERVER,
)
def time(session: Session, args: list[bytes], reply: Reply) -> None:
    """Show the server's time: Unix seconds, and microseconds. O(1)."""
    seconds, microseconds = divmod(session.now_us, 1_000_000)
    reply.bulks([b"%d" % seconds, b"%d" % microseconds])


def _removed(session: Session) -> set[str]:
    """Return the commands that rename-command has disabled."""
    renames = session.renames or {}
    return {
        old.decode()
        for old, original in renames.items()
        if not original and old not in renames.values()
    }


def _top_level(session: Session) -> list[Command]:
    """Return the top-level commands. As in Redis, renamed ones keep their original names here."""
    gone = _removed(session)
    return [
        declared
        for declared in session.table
        if declared.container is None
        and F.INTERNAL not in declared.flags
        and declared.name not in gone
    ]


def _describe_all(session: Session, reply: Reply) -> None:
    commands = _top_level(session)
    reply.array(len(commands))
    for declared in commands:
        write_command_info(reply, declared)


def _public(session: Session, name: bytes) -> Command | None:
    """Return the command or subcommand ("config|get") that clients call `name`, or None.

    This follows rename-command, and hides internal commands.
    """
    called, bar, rest = name.upper().partition(b"|")
    known = (session.renames or {}).get(called, called)
    declared = session.table.by_name.get((known + bar + rest).decode("latin-1"))
    return None if declared is None or F.INTERNAL in declared.flags else declared


def _shown(declared: Command) -> bytes:
    return declared.name.lower().encode()


def _filter(kind: bytes, value: bytes) -> Callable[[Command], bool]:
    """Return the predicate for a COMMAND LIST FILTERBY clause. Raises CommandError.

    A module or category that does not exist has no commands.
    """
    if kind == b"MODULE":
        name = value.decode("latin-1")
        return lambda declared: bool((found := module_of(declared.name)) and found.name == name)
    if kind == b"ACLCAT":
        category = value.decode("latin-1").lower()
        return lambda declared: category in categories_of(declared)
    if kind == b"PATTERN":
        return lambda declared: glob_match(value, _shown(declared), nocase=True)
    raise CommandError(SYNTAX)


def _called(session: Session, call: list[bytes]) -> Command | None:
    """Return the command or subcommand that the arguments `call` would run, or None if unknown.

    For example, [b"config", b"get", b"port"] gives CONFIG GET, and [b"config"] gives CONFIG.
    """
    if b"|" in call[0]:  # a client cannot run a command by a name such as "config|get"
        return None
    declared = _public(session, call[0])
    if declared is None or not declared.subcommands or len(call) == 1:
        return declared
    return None if b"|" in call[1] else _public(session, b"|".join(call[:2]))


def _keys_of(session: Session, call: list[bytes]) -> list[Any]:
    """Return (argument index, key spec) for each key in the command `call`. Raises CommandError."""
    declared = _called(session, call)
    if declared is None:
        raise CommandError(INVALID_COMMAND)
    if not declared.keys:
        raise CommandError(NO_KEYS)
    arity = declared.arity
    if len(call) != arity if arity > 0 else len(call) < -arity:
        raise CommandError(WRONG_COUNT)
    positions = key_positions(declared, call)
    if positions:
        return positions
    if F.NO_MANDATORY_KEYS in declared.flags:
        return []
    raise CommandError(INVALID_ARGUMENTS)
