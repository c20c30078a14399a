"""Parses a script's shebang line, such as `#!lua flags=no-writes`, and interprets its flags."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import IntFlag
from typing import Final

from protocol.commands import F
from protocol.errors import CommandError
from protocol.settings.words import bytes_of, split_words, text_of


class ScriptFlags(IntFlag):
    """The flags declared in a script's shebang line, or in a function's registration."""

    NO_WRITES = 1
    ALLOW_OOM = 2
    ALLOW_STALE = 4
    NO_CLUSTER = 8
    CROSS_SLOT_KEYS = 16
    COMPATIBLE = 32  # no shebang line, so restrictions are checked for each command it calls


NAMES: Final = {
    b"no-writes": ScriptFlags.NO_WRITES,
    b"allow-oom": ScriptFlags.ALLOW_OOM,
    b"allow-stale": ScriptFlags.ALLOW_STALE,
    b"no-cluster": ScriptFlags.NO_CLUSTER,
    b"allow-cross-slot-keys": ScriptFlags.CROSS_SLOT_KEYS,
}


def script_flags(text: bytes) -> tuple[ScriptFlags, int]:
    """Return a script's flags and the length of its shebang line. Raises CommandError."""
    if not text.startswith(b"#!"):
        return ScriptFlags.COMPATIBLE, 0
    end = text.find(b"\n")
    if end < 0:
        raise CommandError(b"ERR Invalid script shebang")
    words = split_words(text_of(text[:end]))
    if not words:
        raise CommandError(b"ERR Invalid engine in script shebang")
    engine, *options = map(bytes_of, words)
    if engine != b"#!lua":
        raise CommandError(b"ERR Unexpected engine in script shebang: %b" % engine)
    flags = ScriptFlags(0)
    for option in options:
        if not option.startswith(b"flags="):
            raise CommandError(b"ERR Unknown lua shebang option: %b" % option)
        for name in option[6:].split(b",") if len(option) > 6 else ():
            if name not in NAMES:
                raise CommandError(b"ERR Unexpected flag in script shebang: %b" % name)
            flags |= NAMES[name]
    return flags, end


def flags_of_call(args: list[bytes], look_up: Callable[[bytes, bytes], int | None]) -> ScriptFlags:
    """Return the flags of the script or function that the EVAL, EVALSHA or FCALL `args` runs.

    Return COMPATIBLE (no declared flags) if it is unknown or has no valid shebang. `look_up`
    returns a stored script's flags or None, given (b"EVALSHA", digest) or (b"FCALL", name).
    """
    how = args[0].upper().removesuffix(b"_RO")
    try:
        flags = script_flags(args[1])[0] if how == b"EVAL" else look_up(how, args[1].lower())
    except CommandError:
        flags = None
    return ScriptFlags.COMPATIBLE if flags is None else ScriptFlags(flags)


def command_flags(scripts: Iterable[ScriptFlags]) -> F:
    """Convert the flags of one or more scripts, as in an EXEC, to one set of command flags.

    The strictest script wins: WRITE and DENYOOM are set if any script needs them, and STALE only if
    all allow stale data. Scripts without a shebang are ignored.
    """
    flags = F.STALE
    for declared in scripts:
        if ScriptFlags.COMPATIBLE in declared:
            continue
        if ScriptFlags.NO_WRITES not in declared:
            flags |= F.WRITE if ScriptFlags.ALLOW_OOM in declared else F.WRITE | F.DENYOOM
        if ScriptFlags.ALLOW_STALE not in declared:
            flags &= ~F.STALE
    return flags
