"""Stores this server's copy of the users, settings and scripts that its sentinel group shares.

It also records what the server last saw in its own config and ACL files, to detect edits.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from persistence.files import durable
from router.control.group.shared_config.ledger import Entries, is_valid_key, parse_entries

FORMAT: Final = 1
MODE: Final = 0o600

View = dict[str, str]
"""The users and settings in a server's config and ACL files, by ledger key (see ledger.py).

Settings that have their default value are left out.
"""


class Local(NamedTuple):
    """A value from this member's files that the group does not share (see local_values.py)."""

    value: str  # JSON for a user's facets, and for a (masteruser, masterauth) pair
    shared: str  # the value that it overrides
    stamp: int  # when the group had last set that


@dataclass(slots=True)
class Record:
    """A server's on-disk copy of the users, settings and scripts that its sentinel group shares.

    It also stores what the server's own config and ACL files last contained, so that the next
    startup can detect an operator's edits.
    """

    monitors: Sequence[str]  # "GROUP at ADDRESS" for each sentinel and server; identifies the group
    entries: Entries = field(default_factory=dict)  # the shared users, settings and scripts
    current: View = field(default_factory=dict)  # the files as last loaded or written
    writing: View | None = None  # what a CONFIG REWRITE or ACL SAVE in flight is writing
    local: dict[str, Local] = field(default_factory=dict)  # by subject

    def encode(self, entries: str) -> str:
        """Return the record as JSON, with `entries`, which is JSON already, as its entries."""
        fields = {name: getattr(self, name) for name in self.__slots__ if name != "entries"}
        fields["at_start"] = self.current  # 0.10.0 requires it
        return f'{json.dumps({"format": FORMAT, **fields})[:-1]}, "entries": {entries}}}\n'

    @classmethod
    def decode(cls, data: bytes, *, is_regenerated: bool = False) -> Record:
        """Parse the JSON that `encode` wrote. Raises ValueError."""
        try:
            fields = json.loads(data)
        except RecursionError:
            fields = None
        match fields:
            case {
                "format": 1,
                "monitors": list(monitors),
                "entries": entries,
                "at_start": dict(at_start),
                "current": dict(current),
                "writing": dict() | None as writing,
            } if all(map(is_view, (at_start, current, writing or {}))):
                # Earlier releases rewrote regenerated files too, and 0.4.0, which has no checksum,
                # did so at each failover. The original file is no edit then.
                if "local" not in fields and (is_regenerated or "checksum" not in fields):
                    writing = writing or at_start
                names, local = list(map(str, monitors)), _parse_local(fields.get("local", {}))
                return cls(names, parse_entries(entries), current, writing, local)
        raise ValueError("unexpected contents")


def _parse_local(data: object) -> dict[str, Local]:
    if not isinstance(data, dict) or not all(
        isinstance(one, list) and [*map(type, one)] == [str, str, int] for one in data.values()
    ):
        raise ValueError("invalid local values")
    return {subject: Local(*one) for subject, one in data.items()}


def is_view(view: Mapping[str, object]) -> bool:
    return all(is_valid_key(key) and isinstance(value, str) for key, value in view.items())


def write(path: Path, text: str) -> None:
    """Durably replace the file at `path` with `text`. Raises OSError.

    Only the owner can read the file, because it holds passwords.
    """
    durable.put_in_place(durable.write_beside(path, text, MODE), path)
