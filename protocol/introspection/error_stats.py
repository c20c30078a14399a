"""Counts error replies by code, in bounded memory: scripts can put any text in an error."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Final

CODES_MAX: Final = 128
"""Beyond this many error codes, INFO stops listing them until CONFIG RESETSTAT, as in Redis 7.4."""
CODE_BYTES_MAX: Final = 30
OVERFLOW: Final = b"other codes"
"""The pseudo-code that counts errors beyond CODES_MAX. No real code contains a space."""

logger = logging.getLogger("shardis")


def error_code(message: bytes) -> bytes:
    """Return an error's code, which is its first word, or ERR if it has no usable code."""
    code, space, _ = message[: CODE_BYTES_MAX + 1].partition(b" ")
    return code if space else b"ERR"


def log_overflow(codes: Iterable[str]) -> None:
    logger.warning(
        "Errorstats stopped adding new errors: there are more than %d error codes. Check the"
        " scripts that call redis.error_reply, then run CONFIG RESETSTAT. Current codes: %a",
        CODES_MAX,
        sorted(codes)[:CODES_MAX],
    )


def add_error(counts: dict[bytes, int], code: bytes) -> None:
    if len(counts) >= CODES_MAX and code not in counts:
        code = OVERFLOW
        if code not in counts:
            log_overflow(known.decode(errors="replace") for known in counts)
    counts[code] = counts.get(code, 0) + 1


def remove_error(counts: dict[bytes, int], code: bytes) -> None:
    """Undo `add_error`, for a script that was rolled back."""
    if code not in counts:
        code = OVERFLOW
    count = counts.pop(code, 0)
    if count > 1 or (count and code == OVERFLOW):  # OVERFLOW stays, so its warning is logged once
        counts[code] = count - 1
