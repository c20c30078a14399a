"""Counts the clients that this process has disconnected for exceeding a buffer limit."""

from __future__ import annotations

from collections import Counter
from typing import Final

DISCONNECTIONS: Final[Counter[str]] = Counter()
"""By the name of the field in ClientStats."""
