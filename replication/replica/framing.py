"""Lists the replicated commands that change no data, such as PING, MULTI and SELECT."""

from __future__ import annotations

from typing import Final, Literal

FRAMING: Final[dict[str, Literal["ignored", "database", "options"]]] = {
    "PING": "ignored",
    "MULTI": "ignored",
    "EXEC": "ignored",
    "SELECT": "database",
    "REPLCONF": "options",
}
HEARTBEAT: Final = b"\x06"
"""Input for a replica that sends receipts (acks.py), while the offset must not move.

It is sent only at an acknowledged offset, so never inside a command, and is no part of the stream.
"""
