"""Parses the --from option of shardctl migrate."""

from __future__ import annotations

from typing import Final

from protocol.addresses import split_address
from shardctl.common.client import Target
from shardctl.common.url import URL_SYNTAX, parse_url

SYNTAX: Final = f"HOST:PORT or {URL_SYNTAX}"


def parse_source(text: str) -> Target:
    """Parse the HOST:PORT or URL of a migration's source. Raises ValueError.

    The error never quotes `text`, which may hold a password.
    """
    if "://" not in text:
        host, digits = split_address(text)
        if not host or {*host} & {*"/@"} or not digits.isdecimal() or not 0 < int(digits) < 65536:
            raise ValueError(f"expected {SYNTAX}")
        return Target(host, int(digits))
    fields, database = parse_url(text, SYNTAX)
    if "host" not in fields:
        raise ValueError(f"expected {SYNTAX}")
    if database:
        raise ValueError("all databases are migrated; remove the database from the URL")
    return Target(**fields)
