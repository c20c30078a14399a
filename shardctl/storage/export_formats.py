"""Describes the RDB format of each server version that `shardctl export` can target."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from protocol.datatypes import MODULE_TYPES
from protocol.version import has_narrow_listpacks

RDB_70: Final = 10
RDB_72: Final = 11
RDB_74: Final = 12
RDB_88: Final = 14
RDB_VALKEY: Final = 80
REDIS_WITH_MODULES: Final = 8
REDIS_WITH_NAN: Final = (8, 6)
NEWEST_FIRST: Final = {
    "redis": (((7, 4), RDB_74), ((7, 2), RDB_72), ((7, 0), RDB_70)),
    "valkey": (((9, 0), RDB_VALKEY), ((7, 0), RDB_72)),
}
MODULES: Final = tuple(info.category for info in MODULE_TYPES)
"""The module names that --with-module accepts. Redis 8 includes all of these modules."""
NAME: Final = re.compile(r"(redis|valkey)[-: ]?(\d{1,2})(?:\.(\d{1,3})(?:\.\d{1,3})?)?")


@dataclass(frozen=True, slots=True)
class Format:
    server: str
    version: int  # the newest RDB version that the server loads and shardis can write
    modules: tuple[str, ...] = ()  # the modules whose data types the server can load
    has_nan: bool = False  # its time series have NaN samples, and rules that count them
    has_narrow_packs: bool = False

    @property
    def is_valkey(self) -> bool:
        return self.server.lower().startswith("valkey")

    @property
    def has_field_ttls(self) -> bool:
        return self.version >= RDB_74

    @property
    def label(self) -> int:
        """The RDB version that a converted file declares.

        From 8.8.5 and 8.10.4 on, Redis accepts narrow listpacks only in the versions that had them.
        """
        return RDB_88 if self.has_narrow_packs and not self.is_valkey else self.version

    @property
    def signature(self) -> bytes:
        return (b"VALKEY%03d" if self.version == RDB_VALKEY else b"REDIS%04d") % self.label


def parse_format(text: str) -> Format:
    """Parse a name such as redis-7.2 or valkey-9. Raises ValueError."""
    found = NAME.fullmatch(text.lower())
    if found is None:
        raise ValueError("expected a server and its version, such as redis-7.2 or valkey-9")
    for release, version in NEWEST_FIRST[found[1]]:
        if (wanted := (int(found[2]), int(found[3] or 0))) >= release:
            has_modules = found[1] == "redis" and int(found[2]) >= REDIS_WITH_MODULES
            has_nan = has_modules and wanted >= REDIS_WITH_NAN
            is_narrow = has_narrow_listpacks(found[1], wanted)
            return Format(text, version, MODULES if has_modules else (), has_nan, is_narrow)
    raise ValueError("the oldest supported server is redis-7.0")
