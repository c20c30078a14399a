"""Parses redis:// URLs as redis-cli does."""

from __future__ import annotations

from typing import Any, Final
from urllib.parse import unquote, urlsplit

TLS_BY_SCHEME: Final = {"redis": False, "rediss": True, "valkey": False, "valkeys": True}
URL_SYNTAX: Final = "redis[s]://[[USER]:PASSWORD@]HOST[:PORT]"


def parse_url(text: str, syntax: str = URL_SYNTAX) -> tuple[dict[str, Any], int | None]:
    """Parse a redis:// URL into (keyword arguments for `Target`, database number or None).

    Raises ValueError, whose message may show `syntax` as the expected form.
    """
    invalid = ValueError(f"expected {syntax}")  # never show `text`, which may hold a password
    try:
        url = urlsplit(text)
        port = url.port
    except ValueError:
        raise invalid from None
    if url.scheme not in TLS_BY_SCHEME or "://" not in text or port == 0:
        raise invalid
    if url.query or url.fragment:
        raise ValueError("URL options are not supported; percent-encode ? and # in a password")
    database = url.path.removeprefix("/")
    if database and not database.isdecimal():
        raise invalid
    user, password = url.username or "", url.password
    if password is None:  # redis://PASSWORD@HOST
        user, password = "", user
    fields = {
        "host": url.hostname,
        "port": port,
        "user": unquote(user, errors="surrogateescape"),
        "password": unquote(password, errors="surrogateescape"),
        "tls": TLS_BY_SCHEME[url.scheme],
    }
    given = {name: value for name, value in fields.items() if value}
    return given, int(database) if database else None
