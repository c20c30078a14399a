"""Implements ACL LOG by collecting the denied requests from all processes on demand."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from sessions.acl.denials import Denial, add


class AclLog:
    """The merged ACL log. `entries` is ordered oldest first."""

    def __init__(self) -> None:
        self.entries: list[Denial] = []
        self.next_number = 0

    def gather(self, answers: Iterable[Sequence[Sequence[Any]] | None], most: int) -> None:
        """Merge new denials into the log in time order, and keep the latest `most` entries.

        `answers` has one item per process: its denials as tuples of `Denial` fields, or None if it
        did not reply.
        """
        new = [Denial(*fields) for answer in answers for fields in answer or ()]
        new.sort(key=lambda entry: entry.first_ns)
        for entry in new:
            entry.number = self.next_number
            self.next_number += add(self.entries, entry, max(most, 1))
        self.entries.sort(key=lambda entry: entry.last_ns)
        self.trim(most)

    def trim(self, most: int) -> None:
        del self.entries[: max(0, len(self.entries) - most)]
