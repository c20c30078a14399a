"""Defines the errors of a replica's link to its primary: temporary failures, and bad data.

Their messages appear in the server log and in INFO.
"""

from __future__ import annotations

from typing import Final

QUOTED_BYTES_MAX: Final = 512


class LinkError(Exception):
    """A possibly temporary failure of the link to the primary. The replica reconnects."""


class TooLarge(LinkError):
    """A command or transaction is too large to buffer. A full sync gets past it."""


class BadData(LinkError):
    """The primary sent something corrupt or unsupported. Reconnecting would only repeat it."""


class PartlyApplied(BadData):
    """A replicated command failed, but others in its batch ran.

    The dataset therefore matches no offset of the primary's stream.
    """


def printable(text: bytes) -> str:
    """Truncate and escape `text` from the primary, so that it is safe to log as one ASCII line."""
    return text[:QUOTED_BYTES_MAX].decode("latin-1").encode("unicode_escape").decode()
