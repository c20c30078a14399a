"""Explains why a command that a newer server has propagated cannot be applied here."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from actors.system.redaction import redacted
from persistence.rdb import blessed
from persistence.rdb.unsupported import payload_refusal, refusal
from protocol.introspection.unsupported import data_type, written_key
from protocol.modules import module_of

KEY_SHOWN_BYTES_MAX: Final = 200


def command_refusal(args: Sequence[bytes], error: bytes = b"") -> str | None:
    """Return a message that explains why a command from a primary or an AOF cannot run here.

    `error` is the command's error reply, if any. Return None unless the command writes an
    unsupported data type or a blessed key, or is a module command (such as JSON.SET) that failed.
    """
    command = args[0].upper().decode(errors="replace")
    if error and len(args) > 1 and (module_of(command) or blessed.REFUSAL.encode() in error):
        shown = args[1][:KEY_SHOWN_BYTES_MAX].decode(errors="replace")
        return f"{redacted(error.decode(errors='replace'))} ({command} {redacted(shown)!r})"
    match [args[0].upper(), *args[1:]]:
        case [b"RESTORE" | b"RESTORE-ASKING", key, _, payload, *_]:
            return payload_refusal(key, payload)
        case [b"GEOSEARCHSTORE", key, _, *options] if b"BYPOLYGON" in map(bytes.upper, options):
            return refusal(key, "the result of GEOSEARCHSTORE BYPOLYGON")
        case [name, _, *_] if what := data_type(name.decode(errors="replace")):
            return refusal(written_key(args), what)
    return None
