"""A client as CLIENT LIST and the ACL log see it, for the modules that Session itself imports."""

from __future__ import annotations

from typing import Any, Protocol


class SubscriptionInfo(Protocol):
    @property
    def by_kind(self) -> list[dict[bytes, None]]: ...


class TrackerInfo(Protocol):
    redirect: int


class TrackingFlags(Protocol):
    def flags_of(self, session: Any) -> list[str]: ...


class ClientInfo(Protocol):
    """The descriptive part of a Session; session.pyi documents the members."""

    id: int
    name: bytes
    address: str
    local_address: str
    transport: str
    created_ms: int
    database: int
    resp: int
    library_name: bytes
    library_version: bytes
    no_evict: bool
    reads_replica: bool
    no_touch: bool
    waits_for_keys: bool
    watched: dict[tuple[int, bytes], int] | None
    watched_changed: bool

    @property
    def user(self) -> bytes: ...
    @property
    def kind(self) -> str: ...
    @property
    def is_link(self) -> bool: ...
    @property
    def descriptor(self) -> int: ...
    @property
    def events(self) -> str: ...
    @property
    def idle_seconds(self) -> int: ...
    @property
    def last_command_name(self) -> str: ...
    @property
    def in_multi(self) -> bool: ...
    @property
    def queued(self) -> int: ...
    @property
    def paused(self) -> bool: ...
    @property
    def blocked(self) -> bool: ...
    @property
    def closing(self) -> bool: ...
    @property
    def subscribes(self) -> bool: ...
    @property
    def subscribed(self) -> SubscriptionInfo | None: ...
    @property
    def tracker(self) -> TrackerInfo | None: ...
    @property
    def trackers(self) -> TrackingFlags: ...
    @property
    def monitoring(self) -> object: ...
    def buffer_figures(self) -> dict[str, int]: ...
