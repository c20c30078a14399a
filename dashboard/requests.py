"""Validates an HTTP request's origin, host name, credentials and JSON body."""

from __future__ import annotations

import base64
import binascii
import ipaddress
import json
import socket
from typing import Any, Final
from urllib.parse import urlsplit

from starlette.exceptions import HTTPException
from starlette.requests import Request

from dashboard.connection import Credentials
from protocol.settings.words import bytes_of

BODY_BYTES_MAX: Final = 1 << 20
"""The maximum size of a request body. It fits a rebalancing plan that covers all slots."""
FORWARDED: Final = frozenset({"forwarded", "x-forwarded-for", "x-real-ip"})
"""Headers that proxies add."""
SUBSCRIBER_BITS: Final = 64


def require_own_page(request: Request) -> None:
    """Reject cross-origin and non-JSON requests. Raises HTTPException."""
    origin = request.headers.get("origin")
    try:
        foreign = origin is not None and urlsplit(origin).netloc != request.headers.get("host")
    except ValueError:  # not a URL
        foreign = True
    if foreign or request.headers.get("sec-fetch-site", "same-origin") != "same-origin":
        raise HTTPException(403, "Cross-origin requests are not allowed.")
    if not request.headers.get("content-type", "").startswith("application/json"):
        raise HTTPException(415, "Content-Type must be application/json.")


def is_literal(request: Request) -> bool:
    """Return whether the Host header is an IP address, localhost or this machine's hostname.

    Any other name could be a DNS rebinding attack.
    """
    try:
        name = urlsplit(f"//{request.headers.get('host', '')}").hostname or ""
    except ValueError:
        return False
    if name == "localhost" or name.endswith(".localhost") or name == socket.gethostname().lower():
        return True
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


def address_of(request: Request) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return the client's IP address, or None if it is unknown."""
    try:
        address = ipaddress.ip_address(request.client.host if request.client is not None else "")
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def is_proxied(request: Request) -> bool:
    """Return whether the request has a proxy header, so that its addresses are the proxy's."""
    return not FORWARDED.isdisjoint(request.headers.keys())


def is_local(request: Request) -> bool:
    """Return whether the request comes from a loopback address, and not through a proxy."""
    if is_proxied(request):
        return False
    address = address_of(request)
    return address is not None and address.is_loopback


def origin_of(request: Request) -> str:
    """Return the key for throttling sign-ins: the IPv4 address, or the IPv6 /64 network."""
    address = address_of(request)
    if isinstance(address, ipaddress.IPv6Address):
        return str(ipaddress.ip_network((address, SUBSCRIBER_BITS), strict=False))
    return str(address)


def basic_credentials(request: Request) -> Credentials | None:
    """Return the HTTP basic authentication credentials, or None if there are none."""
    kind, _, text = request.headers.get("authorization", "").partition(" ")
    if kind.lower() != "basic":
        return None
    try:
        user, _, password = base64.b64decode(text, validate=True).decode().partition(":")
    except binascii.Error, UnicodeDecodeError:
        raise HTTPException(400, "Malformed Authorization header.") from None
    return Credentials(user, password)


async def body_of(request: Request) -> dict[str, Any]:
    """Parse the request body as a JSON object. Raises HTTPException."""
    data = b""
    async for part in request.stream():
        data += part
        if len(data) > BODY_BYTES_MAX:
            raise HTTPException(413, "Request body too large.")
    try:
        found = json.loads(data or b"{}")
    except ValueError, RecursionError:
        found = None
    if not isinstance(found, dict):
        raise HTTPException(400, "Expected a JSON object.")
    try:
        for value in found.values():
            bytes_of(str(value))
    except UnicodeEncodeError:
        raise HTTPException(400, "The request contains invalid Unicode.") from None
    return found
