"""Explains why a command that a newer server has propagated cannot be applied here."""

from __future__ import annotations

from collections.abc import Sequence

from persistence.rdb.unsupported import payload_refusal, refusal
from protocol.unsupported import data_type


def command_refusal(args: Sequence[bytes]) -> str | None:
    """Name the key and type if this unknown or failed command writes unsupported data."""
    match [args[0].upper(), *args[1:]]:
        case [b"RESTORE" | b"RESTORE-ASKING", key, _, payload, *_]:
            return payload_refusal(key, payload)
        case [b"GEOSEARCHSTORE", key, _, *options] if b"BYPOLYGON" in map(bytes.upper, options):
            return refusal(key, "the result of GEOSEARCHSTORE BYPOLYGON")
        case [name, key, *_] if what := data_type(name.decode(errors="replace")):
            return refusal(key, what)
    return None
