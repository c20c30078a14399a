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
