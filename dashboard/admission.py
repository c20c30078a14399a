"""Keeps the dashboard from lending its own way into the server to an anonymous visitor.

The dashboard connects from the server's machine, as its user and with its certificate. So it may
get in where its visitor could not: through a Unix socket, a port that requires a client
certificate, or a loopback address. Such a visitor must sign in as a user that has a password.
"""

from __future__ import annotations

import contextlib
import hashlib
import ipaddress
import secrets
import socket
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from starlette.requests import Request

from dashboard.connection import Connection, Credentials, Refusal, Target
from dashboard.requests import is_local, is_proxied
from protocol.settings.words import bytes_of

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

Address = ipaddress.IPv4Address | ipaddress.IPv6Address

PROVEN_MAX: Final = 1000
PROOF_SECONDS: Final = 60  # the user may have become `nopass`, and each proof is logged as a denial


class PasswordNeeded(Refusal):
    """The visitor could not connect to the server directly, and has not shown a password."""


def open_addresses(values: ConfigValues) -> frozenset[Address]:
    """Return the addresses on which the server accepts clients that have no certificate."""
    if not values["port"] and (not values["tls-port"] or values["tls-auth-clients"] == "yes"):
        return frozenset()
    found: set[Address] = set()
    for word in values["bind"].split():
        host = word.removeprefix("-")
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with contextlib.suppress(OSError):  # the server has skipped it too
            name = None if host in ("*", "::*") else bytes_of(host)
            first, *_ = socket.getaddrinfo(name, 0, family, flags=socket.AI_PASSIVE)
            found.add(ipaddress.ip_address(first[4][0]))
    return frozenset(found)


def could_connect(request: Request, addresses: frozenset[Address], *, is_protected: bool) -> bool:
    """Return whether the visitor could also reach the server, which listens on `addresses`.

    In doubt, the answer is no. The address that a proxy dialled says nothing about its visitor,
    and whether protected mode applies depends on ACLs that the dashboard may not read.
    """
    if is_local(request):
        return bool(addresses)
    if is_protected:
        return False
    dialled = ipaddress.ip_address(request.scope["server"][0])
    return any(
        (one == dialled and not is_proxied(request))
        or (one.is_unspecified and one.version == dialled.version)
        for one in addresses
    )


class Admission:
    """Decides whether a visitor may use the dashboard's connection, given the server's settings."""

    def __init__(
        self,
        target: Callable[[], Target],
        addresses: Callable[[], frozenset[Address]],
        is_protected: Callable[[], bool],
    ) -> None:
        self.is_protected = is_protected
        self._target = target
        self._addresses = addresses
        self._proven: dict[bytes, float] = {}  # until when a password counts as real, by digest

    async def require(
        self, request: Request, credentials: Credentials, *, is_sign_in: bool = False
    ) -> None:
        """Raise PasswordNeeded unless the visitor could connect directly or knows a password.

        Raises Refusal if the password is wrong, and OSError if the server is unreachable.
        """
        if could_connect(request, self._addresses(), is_protected=self.is_protected()):
            return
        digest = hashlib.sha256(repr((credentials.name, credentials.password)).encode()).digest()
        if not is_sign_in and time.monotonic() < self._proven.get(digest, 0):
            return
        self._proven.pop(digest, None)
        if not credentials.password or not await self._is_real(credentials):
            raise PasswordNeeded("NOAUTH Authentication required.")
        if len(self._proven) >= PROVEN_MAX:
            self._proven.popitem()
        self._proven[digest] = time.monotonic() + PROOF_SECONDS

    async def is_open(self) -> bool:
        """Return whether the default user needs no password, whatever commands it may run."""
        try:
            return not await self._is_real(Credentials())
        except Refusal, OSError:
            return False

    async def _is_real(self, credentials: Credentials) -> bool:
        """Return whether the password matters. A `nopass` user accepts any, so try a wrong one."""
        (await Connection.open(self._target(), credentials)).close()
        guesses = [Credentials(credentials.user, secrets.token_hex())]
        if credentials.name == "default":  # being refused without AUTH proves it, and is not logged
            guesses.insert(0, Credentials())
        try:
            for guess in guesses:
                (await Connection.open(self._target(), guess)).close()
        except Refusal as refusal:
            if refusal.is_auth_error:
                return True
            raise
        return False
