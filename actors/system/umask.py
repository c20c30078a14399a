"""Keeps new files private, since most of them hold data or passwords."""

from __future__ import annotations

import os
import re
from typing import Final

VARIABLE: Final = "SHARDIS_UMASK"


def set_private_umask() -> int:
    """Set the umask to $SHARDIS_UMASK or 077, and return the old one. Exit if that is invalid."""
    text = os.environ.get(VARIABLE) or "077"
    if not re.fullmatch("0?[0-7]{3}", text):
        raise SystemExit(f"{VARIABLE} must be an octal mask such as 027, not {text!r}")
    return os.umask(int(text, 8))
