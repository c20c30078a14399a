"""`hide-user-data-from-log`: keeps keys, values and arguments out of log messages."""

from __future__ import annotations

import traceback


class Redaction:
    """The setting in this process. Children inherit it through fork."""

    enabled = False


def redacted(text: str) -> str:
    """What to log for a text that may contain user data."""
    return "*redacted*" if Redaction.enabled else text


def redacted_traceback(error: BaseException) -> str:
    """The frames and type of an exception, without its causes and notes, which may quote data."""
    frames = "".join(traceback.format_tb(error.__traceback__))
    summary = f"{type(error).__name__}: {redacted(str(error))}"
    return f"Traceback (most recent call last):\n{frames}{summary}"
