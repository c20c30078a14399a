"""Implements `hide-user-data-from-log`: keeps keys, values and arguments out of the server log."""

from __future__ import annotations

import traceback


class Redaction:
    """This process's `hide-user-data-from-log` setting. Children inherit it through fork."""

    enabled = False


def redacted(text: str) -> str:
    """Return `text`, or "*redacted*" if `hide-user-data-from-log` is on."""
    return "*redacted*" if Redaction.enabled else text


def redacted_traceback(error: BaseException) -> str:
    """Format a traceback without the exception's causes and notes, which may quote user data."""
    frames = "".join(traceback.format_tb(error.__traceback__))
    summary = f"{type(error).__name__}: {redacted(str(error))}"
    return f"Traceback (most recent call last):\n{frames}{summary}"
