"""Stores this server's copy of the users, settings and scripts that its sentinel group shares.

It also records what the server last saw in its own config and ACL files, to detect edits.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from persistence.files import durable
from router.control.group.shared_config.ledger import Entries, is_valid_key, parse_entries

FORMAT: Final = 1
MODE: Final = 0o600
OLD_ACL_FILES_MAX: Final = 1000

View = dict[str, str]
"""The users and settings in a server's config and ACL files, by ledger key (see ledger.py).

Settings that have their default value are left out.
"""


@dataclass(slots=True)
class Record:
    """A server's on-disk copy of the users, settings and scripts that its sentinel group shares.

    It also stores what the server's own config and ACL files last contained, so that the next
    startup can detect an operator's edits.
    """

    monitors: Sequence[str]  # "GROUP at ADDRESS" for each sentinel and server; identifies the group
    entries: Entries = field(default_factory=dict)  # the shared users, settings and scripts
    # The files as they were at startup. A deployment may regenerate them, which is not an edit.
    # A startup from a file that CONFIG REWRITE or ACL SAVE produced keeps the earlier value.
    at_start: View = field(default_factory=dict)
    current: View = field(default_factory=dict)  # the files as last loaded or written
    writing: View | None = None  # what a CONFIG REWRITE or ACL SAVE in flight is writing
    as_of: int = 0  # the ledger's highest timestamp when `current` last changed
    acl_as_of: int | None = None  # the same for the ACL file alone, if it has its own
    edited_at: int = 0  # the timestamp for the edits that are not shared yet; 0 without any
    checksum: str = ""  # in the config file, as last loaded or written
    old_acl_files: Sequence[str] = ()  # fingerprints of replaced ACL files, oldest first

    def note_old_acl_file(self, fingerprint: str) -> None:
        others = (one for one in self.old_acl_files if one != fingerprint)
        self.old_acl_files = [*others, fingerprint][-OLD_ACL_FILES_MAX:]

    def encode(self, entries: str) -> str:
        """Return the record as JSON, with `entries`, which is JSON already, as its entries."""
        fields = {name: getattr(self, name) for name in self.__slots__ if name != "entries"}
        return f'{json.dumps({"format": FORMAT, **fields})[:-1]}, "entries": {entries}}}\n'

    @classmethod
    def decode(cls, data: bytes) -> Record:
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
                "as_of": int(as_of),
            } if all(map(_is_view, (at_start, current, writing or {}))):
                names = list(map(str, monitors))
                record = cls(names, parse_entries(entries), at_start, current, writing, as_of)
                match fields:  # 0.4.0 lacks these
                    case {"edited_at": int(edited_at), "checksum": str(checksum)}:
                        record.edited_at, record.checksum = edited_at, checksum
                if isinstance(stamp := fields.get("acl_as_of"), int):
                    record.acl_as_of = stamp
                if isinstance(old := fields.get("old_acl_files"), list):
                    record.old_acl_files = list(map(str, old))
                return record
        raise ValueError("unexpected contents")


def _is_view(view: dict[str, object]) -> bool:
    return all(is_valid_key(key) and isinstance(value, str) for key, value in view.items())


def write(path: Path, text: str) -> None:
    """Durably replace the file at `path` with `text`. Raises OSError.

    Only the owner can read the file, because it holds passwords.
    """
    durable.put_in_place(durable.write_beside(path, text, MODE), path)
