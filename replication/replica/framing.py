"""The commands that structure the replication stream and change no data."""

from __future__ import annotations

from typing import Final, Literal

FRAMING: Final[dict[str, Literal["ignored", "database", "options"]]] = {
    "PING": "ignored",
    "MULTI": "ignored",
    "EXEC": "ignored",
    "SELECT": "database",
    "REPLCONF": "options",
}
