"""Describes a failure to visitors who have not logged in, in fixed words.

The server's own text may quote a request, so only its log and signed-in users get that.
"""

from __future__ import annotations

import re
from typing import Final

from dashboard.connection import Refusal

# A text starts like the error that it stands for, so that the health checks recognize it.
TEXTS: Final = {
    "WRONGPASS": "WRONGPASS The server rejects the credentials.",
    "NOAUTH": "NOAUTH Authentication required.",
    "NOPERM": "NOPERM The user may not run INFO.",
    "ERR unknown": "ERR unknown command: the dashboard needs HELLO and INFO.",
    "ERR max number of clients": "ERR max number of clients reached",
    "BUSY .*FUNCTION": "BUSY A FUNCTION call blocks the server.",
    "BUSY ": "BUSY A script blocks the server.",
    "STUCK .* is down$": "STUCK a process is down",
    "STUCK ": "STUCK a process is not responding",
    "LOADING": "LOADING The server is loading its dataset.",
    "DENIED": "DENIED The server is in protected mode.",
}
REFUSED: Final = "The server refused the request."
UNREACHABLE: Final = "The server is not responding."


def public_text(error: Exception) -> str:
    """Return a fixed description of an error from a connection to the server."""
    known = (text for pattern, text in TEXTS.items() if re.match(pattern, str(error)))
    return next(known, REFUSED if isinstance(error, Refusal) else UNREACHABLE)
