"""Defines the version of shardis, and the Redis version that it is compatible with."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

REDIS_VERSION: Final = "7.4.0"
"""The default of `redis-version`. Clients choose their features by what HELLO and INFO report."""
VALKEY_VERSION: Final = "9.0.0"
"""The Valkey version that is announced to a Valkey primary, and shown to its scripts."""
SHARDIS_VERSION: Final = "0.11.0"
OLDEST_PEER: Final = "0.10.0"
"""The oldest release that this one upgrades live, shares a group with, or administers."""
TOO_OLD: Final = f"is older than shardis {OLDEST_PEER}, and must be upgraded to that release first"
"""Follows the name of a peer, in every refusal of one."""
NEW_COMMANDS: Final = frozenset(
    {"lmovem", "blmovem", "zmove", "bzmove", "zmovemember"}
    | {"sdiffcard", "sunioncard", "himport", "bitrangeintarray"}
)
"""The commands that OLDEST_PEER lacks, so it cannot apply an ACL rule that names one."""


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


def is_too_old(version: str) -> bool:
    """Whether `version` names a shardis release before OLDEST_PEER."""
    release = re.match(r"[0-9]{1,2}(\.[0-9]{1,2}){2}", version)
    return release is not None and version_number(release[0]) < version_number(OLDEST_PEER)


def runs_old_release(info: Mapping[str, str]) -> bool:
    """Whether INFO server shows a shardis release before OLDEST_PEER. False for Redis."""
    return is_too_old(info.get("shardis_version", ""))


def has_narrow_listpacks(server: str, release: tuple[int, ...]) -> bool:
    """Whether "redis" or "valkey" has the narrow form of persistence/rdb/back_lengths.pxd."""
    return release >= (9, 1) if server == "valkey" else (8, 8) <= release < (8, 12)
