"""The synonym groups of an index. Queries expand them, so a change reindexes nothing."""

from __future__ import annotations

from typing import Final

from protocol.errors import CommandError
from shards.modules.search.schema.parser import checked_name

MEMBERSHIPS_MAX: Final = 1_000_000
MEMBERSHIP_OVERHEAD_BYTES: Final = 250


def parse_update(args: list[bytes]) -> tuple[bytes, list[bytes]]:
    """The group and terms of `FT.SYNUPDATE index group [SKIPINITIALSCAN] term ...`."""
    terms = args[4:] if args[3].upper() == b"SKIPINITIALSCAN" else args[3:]
    texts = (term.decode(errors="surrogateescape").lower() for term in terms)
    return checked_name(args[2], b"The synonym group's ID"), [
        checked_name(text.encode(errors="surrogateescape"), b"A synonym") for text in texts
    ]


def update_command(index: bytes, group: bytes, terms: list[bytes]) -> list[bytes]:
    """The reverse of `parse_update`. The option keeps a first term from being taken for it."""
    return [b"FT.SYNUPDATE", index, group, b"SKIPINITIALSCAN", *terms]


class Synonyms:
    """Terms are in lower case."""

    def __init__(self) -> None:
        self.groups: dict[bytes, list[bytes]] = {}
        """The terms of each group."""
        self.by_term: dict[bytes, list[bytes]] = {}
        """The groups of each term."""
        self._memberships = 0
        self._text_bytes = 0

    def update(self, group: bytes, terms: list[bytes]) -> None:
        """Add terms to a group, or raise CommandError. O(the terms and their groups)"""
        added = [term for term in dict.fromkeys(terms) if group not in self.by_term.get(term, ())]
        if self._memberships + len(added) > MEMBERSHIPS_MAX:
            raise CommandError(b"ERR An index can have at most %d synonyms" % MEMBERSHIPS_MAX)
        for term in added:
            self.groups.setdefault(group, []).append(term)
            self.by_term.setdefault(term, []).append(group)
            self._text_bytes += len(term) + len(group)
        self._memberships += len(added)

    def commands(self, index: bytes) -> list[list[bytes]]:
        """The commands that recreate all groups. O(size)"""
        return [update_command(index, group, terms) for group, terms in self.groups.items()]

    def memory(self) -> int:
        """Estimated bytes. O(1)"""
        return self._text_bytes + self._memberships * MEMBERSHIP_OVERHEAD_BYTES
