"""Option types for durations and sizes."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final


def _parser(units: dict[str, int], example: str) -> Callable[[object], int]:
    def parse(value: object) -> int:
        found = re.fullmatch(r"([1-9]\d{0,14})([a-z]*)", str(value).lower())
        if found is None or found[2] not in units:
            raise ValueError(f"{value!r} is not {example}")
        return int(found[1]) * units[found[2]]

    return parse


SECONDS: Final = _parser({"s": 1, "m": 60, "h": 3600, "d": 86400}, "a duration such as 90m or 7d")
BYTES: Final = _parser({"": 1, "kb": 1 << 10, "mb": 1 << 20, "gb": 1 << 30}, "a size such as 8gb")
