"""Brings a cached INFO memory section up to date with the shards' current used_memory."""

from __future__ import annotations

import re
from typing import Final

from router.common.info import usage_fields

BASES: Final = re.compile(rb"used_memory_(?:overhead|startup):(\d+)")


class MemoryView:
    def __init__(self, text: bytes) -> None:
        self._overhead, self._startup = map(int, BASES.findall(text))
        names = "|".join(name for name, _ in usage_fields(0, 0, 0, 0))
        escaped = text.decode().replace("%", "%%")
        self._format = re.sub(rf"\n({names}):[^\r]*", r"\n\1:%s", escaped)

    def text(self, used: int, peak: int) -> bytes:
        fields = usage_fields(used, peak, self._overhead, self._startup)
        return (self._format % tuple([value for _, value in fields])).encode()
