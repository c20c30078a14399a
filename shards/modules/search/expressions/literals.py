"""Number parsing for queries and expressions, and quoting of client text in errors."""

from __future__ import annotations

import re

from protocol.errors import CommandError

NUMBER_SOURCE = rb"[+-]?(?:(?:\d++\.?\d*+|\.\d++)(?:e[+-]?\d++)?|inf(?:inity)?)"
NUMBER = re.compile(NUMBER_SOURCE + rb"(?![\w.])", re.IGNORECASE)
SHOWN_BYTES = 32


def to_number(text: bytes) -> float | None:
    """Parse a decimal number or an infinity. Return None for any other text."""
    return float(text) if NUMBER.fullmatch(text) else None


def shown(text: bytes) -> bytes:
    """Return `text` for an error message: cut to SHOWN_BYTES, with unprintable bytes as "?"."""
    return re.sub(rb"[^ -~]", b"?", text[:SHOWN_BYTES])


def exceeded(what: str, limit: int) -> CommandError:
    """Build the error for a query that exceeds `limit`. `what` names the things counted."""
    return CommandError(f"ERR query exceeds the limit of {limit} {what}".encode())
