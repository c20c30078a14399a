"""Defines the typing Protocols through which the ACL checks and the ACL log see a client.

Those modules cannot import Session, because Session imports them.
"""

from __future__ import annotations

from typing import Protocol


class SubscriptionInfo(Protocol):
    @property
    def by_kind(self) -> list[dict[bytes, None]]: ...


class ClientInfo(Protocol):
    """The members of a Session that describe its client, such as the user name.

    session.pyi documents them.
    """

    @property
    def user(self) -> bytes: ...
    @property
    def in_multi(self) -> bool: ...
    @property
    def subscribed(self) -> SubscriptionInfo | None: ...
    def describe(self, command: str | None = None) -> bytes: ...
