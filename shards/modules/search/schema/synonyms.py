"""Parses and builds FT.SYNUPDATE commands, and defines the limit on synonyms."""

from __future__ import annotations

from typing import Final

from shards.modules.search.schema.parser import checked_name

MEMBERSHIPS_MAX: Final = 1_000_000


def parse_update(args: list[bytes]) -> tuple[bytes, list[bytes]]:
    """Parse `FT.SYNUPDATE index group [SKIPINITIALSCAN] term ...` into (group, terms).

    The terms are converted to lower case.
    """
    terms = args[4:] if args[3].upper() == b"SKIPINITIALSCAN" else args[3:]
    texts = (term.decode(errors="surrogateescape").lower() for term in terms)
    return checked_name(args[2], b"The synonym group's ID"), [
        checked_name(text.encode(errors="surrogateescape"), b"A synonym") for text in texts
    ]


def update_command(index: bytes, group: bytes, terms: list[bytes]) -> list[bytes]:
    """Build the FT.SYNUPDATE command that adds `terms` to a synonym group.

    The SKIPINITIALSCAN option is always included. Otherwise, if the first term were the word
    "SKIPINITIALSCAN", `parse_update` would mistake it for the option.
    """
    return [b"FT.SYNUPDATE", index, group, b"SKIPINITIALSCAN", *terms]
