"""The first line of a script or library: `#!lua flags=no-writes name=mylib`."""

from __future__ import annotations

from enum import IntFlag
from typing import Final

from protocol.errors import CommandError
from protocol.words import bytes_of, split_words, text_of


class ScriptFlags(IntFlag):
    """What a script declares about itself."""

    NO_WRITES = 1
    ALLOW_OOM = 2
    ALLOW_STALE = 4
    NO_CLUSTER = 8
    CROSS_SLOT_KEYS = 16
    COMPATIBLE = 32  # it has no such line: what it may do is looked at command by command


NAMES: Final = {
    b"no-writes": ScriptFlags.NO_WRITES,
    b"allow-oom": ScriptFlags.ALLOW_OOM,
    b"allow-stale": ScriptFlags.ALLOW_STALE,
    b"no-cluster": ScriptFlags.NO_CLUSTER,
    b"allow-cross-slot-keys": ScriptFlags.CROSS_SLOT_KEYS,
}


def script_flags(text: bytes) -> tuple[ScriptFlags, int]:
    """A script's flags, and how long the line is that declares them. Raises CommandError."""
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


def only_reads(text: bytes) -> bool:
    """Whether a script's first line says that it does not write."""
    try:
        return ScriptFlags.NO_WRITES in script_flags(text)[0]
    except CommandError:
        return False


def declares_writes(text: bytes) -> bool:
    """Whether a script has a shebang without the no-writes flag."""
    try:
        return not script_flags(text)[0] & (ScriptFlags.NO_WRITES | ScriptFlags.COMPATIBLE)
    except CommandError:
        return False
