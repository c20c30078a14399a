"""Defines what a server reports about its sentinel group, and tells members from outsiders.

A group's first primary draws a random *group ID*. Every replica inherits it, and stores it with its
data. The *members* are the servers at the addresses in `sentinel-servers`. They are reported by run
ID, because one server can have several addresses.

Names and passwords prove nothing, since two groups often start from the same config file.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

ID_FIELD: Final = "group_id"
MEMBERS_FIELD: Final = "group_members"
STANDING_FIELD: Final = "group_standing"
NO_ID: Final = "none"
SILENT: Final = "?"
"""Stands for a listed server that has not answered yet."""


class Standing(StrEnum):
    MEMBER = "member"
    DETACHED = "detached"  # a primary that the sentinels have not confirmed
    ALONE = "alone"  # the operator has made it the primary, and no replica has connected since


def tag(*words: str) -> str:
    """Return a short digest of `words`, for INFO."""
    return hashlib.sha1(" ".join(words).encode(errors="replace")).hexdigest()[:10]


@dataclass(frozen=True, slots=True)
class Identity:
    group: str = ""  # the group ID, or "" if the server has none yet
    sentinels: tuple[str, ...] = ()  # tag(group name, ID) of each of its sentinels that answered
    servers: tuple[str, ...] = ()  # tag(run ID) of each of its sentinel-servers, or SILENT
    addresses: str = ""  # the tag of sentinel-servers itself
    databases: int = 0  # its `databases` directive, or 0 if unknown

    @classmethod
    def parse(cls, info: Mapping[str, str]) -> Identity | None:
        """Parse INFO fields. Return None for Redis, and a server without sentinel-group."""
        if ID_FIELD not in info:
            return None
        parts = dict(one.partition("=")[::2] for one in info.get(MEMBERS_FIELD, "").split(","))
        sentinels, servers = (
            tuple(filter(None, parts.get(name, "").split("+"))) for name in ("sentinels", "servers")
        )
        group = "" if info[ID_FIELD] == NO_ID else info[ID_FIELD]
        databases = int(text) if (text := parts.get("databases", "")[:10]).isdecimal() else 0
        return cls(group, sentinels, servers, parts.get("addresses", ""), databases)

    @property
    def fields(self) -> list[tuple[str, str]]:
        members = f"servers={'+'.join(self.servers)},sentinels={'+'.join(self.sentinels)}"
        return [
            (ID_FIELD, self.group or NO_ID),
            (MEMBERS_FIELD, f"{members},addresses={self.addresses},databases={self.databases}"),
        ]

    def lists(self, run_id: str) -> bool:
        return tag(run_id) in self.servers

    def is_kin(self, other: Identity) -> bool:
        """Whether both servers are known to belong to one group.

        A common sentinel outweighs the IDs, which differ after the group has been restored.
        """
        has_same_id = bool(self.group) and self.group == other.group
        return has_same_id or not set(self.sentinels).isdisjoint(other.sentinels)

    def is_foreign(self, other: Identity | None) -> bool:
        """Whether `other` is known to belong to another group."""
        return bool(other and other.sentinels and self.sentinels and not self.is_kin(other))

    def has_other_members(self, other: Identity) -> bool:
        # Addresses may be spelled differently, and run IDs are briefly out of date after a restart.
        return self.addresses != other.addresses and set(self.servers) != set(other.servers)


def command_digest(name: bytes) -> str:
    """Return a digest by which a sentinel and a server can compare a command's secret name."""
    return hashlib.sha256(name.upper()).hexdigest()[:16]
