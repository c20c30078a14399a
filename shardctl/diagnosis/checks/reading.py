"""One reading of a server, the only input of the checks. The callers do the I/O.

Using a part that could not be read raises `Unread`, so no check can pass on a default value.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Final

from shardctl.common import render
from shardctl.common.client import ProtocolError, as_dict
from shardctl.common.nodes import ClusterStatus, parse_cluster
from shardctl.common.status import Status, parse_clients, parse_fields
from shardctl.monitoring.slowlog import Entry, parse_entries

CLIENT_BYTES_MIN: Final = 64 << 20
CLIENT_SHARE_MIN: Final = 0.1
"""Client buffers matter from that size on, or from this share of the available memory."""


class Source(StrEnum):
    """A part of a reading that can be unavailable by itself."""

    INFO = "INFO"
    DISK = "the disk"
    CONFIG = "CONFIG GET"
    SLOWLOG = "SLOWLOG GET"
    ACL = "ACL GETUSER"
    CLIENTS = "CLIENT LIST"
    CLUSTER = "CLUSTER NODES"
    HOST = "the server's host"
    FILES = "the data files"
    TREND = "the recent rates"


PARTS: Final = {
    "settings": Source.CONFIG,
    "slow": Source.SLOWLOG,
    "is_public": Source.ACL,
    "largest_client": Source.CLIENTS,
    "cluster": Source.CLUSTER,
    "kernel_warnings": Source.HOST,
    "file_problems": Source.FILES,
}
"""The fields of a reading that have a source of their own."""
NO_TREND: Final = "there is no earlier reading"
RATE_SECONDS_MIN: Final = 20
"""A count from a shorter time is not extrapolated further, so that one event raises no alert."""


class Unread(Exception):
    """A check has used a part of the reading that is missing."""

    def __init__(self, source: Source, reason: str) -> None:
        super().__init__(f"Cannot read {source}: {reason}")


@dataclass(frozen=True, slots=True)
class Trend:
    """An earlier reading, from which the checks tell current trouble from past trouble."""

    earlier: Mapping[str, str]  # INFO, up to about a minute ago
    seconds: float  # since then
    restarts: int | None  # of processes, in the last hour; None if the caller cannot know


@dataclass(slots=True, repr=False, eq=False)
class Reading:
    """Reading one of the PARTS raises Unread if its source is in `unread`."""

    now: float
    parsed: Status | None = None
    info: dict[str, str] = field(default_factory=dict)
    unread: dict[Source, str] = field(default_factory=dict)  # with the reason
    trend: Trend | None = None
    settings: dict[str, str] = field(default_factory=dict)
    slow: list[Entry] = field(default_factory=list)
    is_public: bool = False  # clients without a password may use all commands
    largest_client: dict[str, str] = field(default_factory=dict)  # its line of CLIENT LIST
    cluster: ClusterStatus | None = None
    kernel_warnings: list[str] = field(default_factory=list)
    file_problems: list[tuple[bool, str]] = field(default_factory=list)  # (is fatal, text)

    if not TYPE_CHECKING:  # mypy would accept any attribute

        def __getattribute__(self, name):
            if name in PARTS:
                self.require(PARTS[name])
            return object.__getattribute__(self, name)

    def require(self, *sources: Source) -> None:
        """Raise Unread unless all these sources were read."""
        for source in sources:
            if source in self.unread:
                raise Unread(source, self.unread[source])

    def has(self, source: Source) -> bool:
        return source not in self.unread

    def label(self, directive: str, otherwise: str) -> str:
        """Return a setting for a finding's text. No verdict may depend on it."""
        return self.settings.get(directive, otherwise) if self.has(Source.CONFIG) else otherwise

    @classmethod
    def of(cls, now: float, status: Status, info: dict[str, str]) -> Reading:
        reading = cls(now, status, info)
        if "disk_free_bytes" not in info:
            reading.unread[Source.DISK] = "it did not respond in time"
        return reading

    @classmethod
    def refused(cls, now: float, error: str) -> Reading:
        """Return the reading of a server that has answered INFO with `error`."""
        return cls(now, unread={Source.INFO: error})

    @property
    def refusal(self) -> str:
        return self.unread.get(Source.INFO, "")

    @property
    def status(self) -> Status:
        assert self.parsed is not None
        return self.parsed

    @property
    def directory(self) -> str:
        return self.label("dir", "the data directory")

    @property
    def policy(self) -> str:
        """The policy by which keys are evicted, which may be that of `cache-databases`."""
        named = self.info.get("eviction_policy") or self.info.get("maxmemory_policy")
        return named or self.settings.get("maxmemory-policy", "")

    @property
    def cache_databases(self) -> list[int]:
        return list(map(int, self.info.get("cache_databases", "").split()))

    @property
    def is_volatile(self) -> bool:
        """Whether the server has neither save points nor an AOF."""
        if self.count("aof_enabled"):
            return False
        return not self.settings.get("save") and self.settings.get("appendonly") == "no"

    @property
    def has_large_buffers(self) -> bool:
        share = self.percent("mem_clients_normal", "total_system_memory") / 100
        return self.count("mem_clients_normal") >= CLIENT_BYTES_MIN or share >= CLIENT_SHARE_MIN

    def count(self, name: str) -> int:
        """Return an integer INFO field, or 0 if it is missing."""
        value = self.info.get(name, "")
        return int(value) if value.isdecimal() else 0

    def percent(self, part: str, whole: str) -> float:
        """Return one INFO field as a percentage of another, or 0 if that is 0."""
        return 100 * self.count(part) / self.count(whole) if self.count(whole) else 0.0

    @property
    def past(self) -> Trend:
        """The trend. Raises Unread without one."""
        if self.trend is None:
            raise Unread(Source.TREND, NO_TREND)
        return self.trend

    @property
    def window(self) -> str:
        """The time that `increase` covers, in words."""
        return f"in the last {render.duration(max(round(self.past.seconds), 1))}"

    def increase(self, name: str, part: str = "") -> int:
        """Return the recent increase of a counter, or of `part` in a line of several.

        Raises Unread without a trend, unless the counter is still 0.
        """

        def value(info: Mapping[str, str]) -> int:
            return int(parse_fields(info.get(name, "")).get(part, 0) if part else info.get(name, 0))

        if not (now := value(self.info)):
            return 0
        before = value(self.past.earlier)
        return now - before if now >= before else now  # CONFIG RESETSTAT

    def per_minute(self, increase: int) -> float:
        return increase and increase * 60 / min(max(self.past.seconds, RATE_SECONDS_MIN), 60)

    def questions(self) -> dict[Source, tuple[str, ...]]:
        """Return the commands whose replies complete this reading."""
        questions: dict[Source, tuple[str, ...]] = {
            Source.CONFIG: ("CONFIG", "GET", "*"),
            Source.SLOWLOG: ("SLOWLOG", "GET", "-1"),
            Source.ACL: ("ACL", "GETUSER", "default"),
        }
        if self.has_large_buffers:
            questions[Source.CLIENTS] = "CLIENT", "LIST"
        if self.info.get("cluster_member") == "server":
            questions[Source.CLUSTER] = "CLUSTER", "NODES"
        return questions

    def take(self, source: Source, reply: Any) -> None:
        """Add the decoded reply to one of the `questions`, or the exception in its place."""
        if isinstance(reply, Exception):
            self.unread[source] = str(reply).partition(", with args")[0] or "no reply"
            return
        try:
            if source is Source.CONFIG:
                self.settings = as_dict(reply)
            elif source is Source.SLOWLOG:
                self.slow = parse_entries(reply)
            elif source is Source.ACL:
                self.is_public = is_public(reply)
            elif source is Source.CLIENTS:
                others = (one for one in parse_clients(reply) if "S" not in one["flags"])
                self.largest_client = max(others, key=lambda one: int(one["tot-mem"]))
            else:
                state = "fail" if self.count("cluster_down") else "ok"
                self.cluster = parse_cluster(f"cluster_state:{state}", reply)
        except KeyError, ProtocolError, ValueError:
            self.unread[source] = "unexpected reply"


def is_public(user: Any) -> bool:
    """Return whether an ACL GETUSER reply shows an enabled user with nopass and +@all."""
    facts = dict(zip(user[::2], user[1::2], strict=False)) if isinstance(user, list) else {}
    flags = facts.get("flags") or ()
    return "on" in flags and "nopass" in flags and "+@all" in str(facts.get("commands")).split()
