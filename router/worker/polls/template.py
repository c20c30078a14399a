"""Builds INFO replies from a cached template, filling in the live values for each reply."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping

Live = Mapping[str, tuple[Callable[[], int], int | None]]
"""The INFO fields to update in each reply, as {pattern: (read counter, base value)}.

The pattern is a regular expression without groups, which matches the line up to the field's digits.
The base is the counter's value when the text was rendered, and the counter's growth since then is
added to the field. If the base is None, the counter's value replaces the field.
"""


class Template:
    """An INFO reply with placeholders for the values that change between replies.

    Each of `sections` is either text, or a function that is called for each reply to produce the
    text. `live` lists the fields to update within the fixed texts.
    """

    def __init__(self, sections: Iterable[bytes | Callable[[], bytes]], live: Live) -> None:
        self._live = list(live.values())
        starts = "|".join(f"({start})" for start in live) or "(?!)"
        self._pattern = re.compile(rf"\n(?:{starts})\d+".encode())
        self._gaps: list[tuple[Callable[[], bytes] | Callable[[], int], int | None]] = []
        self._format = b"\r\n".join(map(self._add, sections))

    def _add(self, section: bytes | Callable[[], bytes]) -> bytes:
        if isinstance(section, bytes):
            return self._pattern.sub(self._field, section.replace(b"%", b"%%"))
        self._gaps.append((section, None))
        return b"%b"

    def _field(self, field: re.Match[bytes]) -> bytes:
        group = field.lastindex or 0
        read, then = self._live[group - 1]
        digits = field[0][1 + len(field[group]) :]
        self._gaps.append((read, None if then is None else int(digits) - then))
        return b"\n%b%%d" % field[group]

    def fill(self) -> bytes:
        """Return the INFO text, with current values in place of the placeholders. O(length)"""
        values = [
            read() if offset is None else max(read() + offset, 0)  # type: ignore[operator]
            for read, offset in self._gaps
        ]
        return self._format % tuple(values)
