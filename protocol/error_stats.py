"""Counts error replies by code, in bounded memory: scripts can put any text in an error."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Final

CODES_MAX: Final = 128
"""With more codes, INFO stops listing them until CONFIG RESETSTAT, as in Redis 7.4."""
CODE_BYTES_MAX: Final = 30
OVERFLOW: Final = b"other codes"
"""Counts the errors whose codes did not fit. No real code contains a space."""

logger = logging.getLogger("shardis")


def error_code(message: bytes) -> bytes:
    """The first word of an error without its dash; ERR if that is too long, or the only word."""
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
    if count > 1 or (count and code == OVERFLOW):  # keep it, or each error would be logged
        counts[code] = count - 1
