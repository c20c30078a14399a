"""Parses the --from option of shardctl migrate."""

from __future__ import annotations

from typing import Final
from urllib.parse import unquote, urlsplit

from shardctl.common.client import Target

TLS_BY_SCHEME: Final = {"redis": False, "rediss": True, "valkey": False, "valkeys": True}
DEFAULT_PORT: Final = 6379
EXPECTED: Final = "expected HOST:PORT or redis[s]://[[USER]:PASSWORD@]HOST[:PORT]"


def parse_source(text: str) -> Target:
    """Raises ValueError, whose text never repeats the input: it may hold a password."""
    if "://" not in text:
        host, _, digits = text.rpartition(":")
        if not host or {*host} & {*"/@"} or not digits.isdecimal() or not 0 < int(digits) < 65536:
            raise ValueError(EXPECTED)
        return Target(host.strip("[]"), int(digits))
    try:
        url = urlsplit(text)
        port = url.port
    except ValueError:
        raise ValueError(EXPECTED) from None
    if url.scheme not in TLS_BY_SCHEME or not url.hostname or port == 0:
        raise ValueError(EXPECTED)
    if url.query or url.fragment:
        raise ValueError("URL options are not supported; percent-encode ? and # in a password")
    if url.path not in ("", "/", "/0"):
        raise ValueError("all databases are migrated; remove the database from the URL")
    user, password = url.username or "", url.password
    if password is None:  # as redis-cli reads redis://PASSWORD@HOST
        user, password = "", user
    return Target(
        url.hostname,
        port or DEFAULT_PORT,
        user=unquote(user, errors="surrogateescape"),
        password=unquote(password, errors="surrogateescape"),
        tls=TLS_BY_SCHEME[url.scheme],
    )
