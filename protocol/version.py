"""Defines the version of shardis, and the Redis version that it is compatible with."""

import re
from dataclasses import dataclass
from typing import Final

REDIS_VERSION: Final = "7.4.0"
"""The default of `redis-version`. Clients choose their features by what HELLO and INFO report."""
VALKEY_VERSION: Final = "9.0.0"
"""The Valkey version that is announced to a Valkey primary, and shown to its scripts."""
SHARDIS_VERSION: Final = "0.10.0"


@dataclass(slots=True)
class Reported:
    """The Redis version that the server reports to clients (`redis-version`).

    The router sets it before forking, so that all processes inherit it.
    """

    text: str = REDIS_VERSION
    has_74: bool = True  # 7.4 or later; if False, replies and errors are those of older versions
    is_74: bool = True  # at least 7.4 but below 8.0; for commands that Redis 8 changed
    has_86: bool = False  # 8.6 or later

    def set(self, text: str) -> None:
        self.text, self.has_74 = text, version_number(text) >= version_number("7.4.0")
        self.is_74 = self.has_74 and version_number(text) < version_number("8.0.0")
        self.has_86 = version_number(text) >= version_number("8.6.0")


REPORTED: Final = Reported()


def version_number(text: str) -> int:
    """Pack major.minor.patch into an integer, one byte per part, as in REDIS_VERSION_NUM.

    Raises ValueError.
    """
    if not re.fullmatch(r"[0-9]{1,3}(\.[0-9]{1,3}){2}", text):
        raise ValueError(text)
    return int.from_bytes(bytes(map(int, text.split("."))), "big")


def has_narrow_listpacks(server: str, release: tuple[int, ...]) -> bool:
    """Whether "redis" or "valkey" has the narrow form of persistence/rdb/back_lengths.pxd."""
    return release >= (9, 1) if server == "valkey" else (8, 8) <= release < (8, 12)
