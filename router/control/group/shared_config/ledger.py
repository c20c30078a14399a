"""Implements the ledger: a map of the ACL users, settings and scripts that a sentinel group shares.

Each server in the group has its own copy, and the servers merge their copies. Every entry has a
timestamp, and in a merge the later entry wins. So the copies end up equal, in whatever order they
merge. This module does no I/O. The keys and their values are:

    set NAME          a directive's value
    user NAME FACET   one property of an ACL user, such as a password (see users.py)
    login HASH        a (masteruser, masterauth) pair that a server has used, keyed by its hash
    script SHA1       a script's text
    flush             no value. Its timestamp is that of the last SCRIPT FLUSH
    acl-load          no value. Its timestamp is that of the last ACL LOAD, after which a user
                      without entries does not exist
    retired SUBJECT   a hash of the subject's entries. While it matches, members ignore those
                      entries and follow their files (see local_values.py)
    filed NAME FACET  "all" if all members' files have had this property, "acl-load" if that
                      command has read it, and no value if only some have (see revocations.py)
    granted NAME      the permissions that all members' files have given a user (see file_grants.py)
    withdrawn NAME FACET HASH
                      no value. A command has restricted the property that a file had, by its hash
    settled           no value. All servers have stored the changes up to its timestamp
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from hashlib import sha256
from typing import Final, NamedTuple

SETTING: Final = "set "
USER: Final = "user "
LOGIN: Final = "login "
SCRIPT: Final = "script "
FLUSH: Final = "flush"
ACL_LOAD: Final = "acl-load"
RETIRED: Final = "retired "
FILED: Final = "filed "
GRANTED: Final = "granted "
WITHDRAWN: Final = "withdrawn "
SETTLED: Final = "settled"

REMOVED: Final = "~"
"""A tombstone. It sorts after every live value of a user's entries, so it wins a timestamp tie."""
DROPPED: Final = "~dropped"
"""The tombstone of a password or user that an edit of files has removed, and no command."""
EXPENDABLE: Final = "~~"
"""The tombstone of a deleted user that is in no config or ACL file.

It may be dropped eventually, because a restart cannot bring that user back.
"""
EXISTS: Final = "exists"
WEAK: Final = 0
"""The lowest timestamp. Initial values from files get it, so that any change overrides them."""

STAMP_MAX: Final = 1 << 53
LOGINS_MAX: Final = 8
DELETED_USERS_KEPT: Final = 2000
"""How many deleted users are always remembered. Older ones are dropped once all members know."""
DELETED_USERS_MAX: Final = 10_000
SCRIPTS_MAX: Final = 2000
SCRIPT_CHARACTERS_MAX: Final = 4 << 20
"""The limit for all scripts together. Beyond any of these limits, older entries are dropped."""


class Entry(NamedTuple):
    stamp: int
    value: str


Entries = dict[str, Entry]


class Encoded(NamedTuple):
    """What is computed once for an entry, since its value may be a long script."""

    entry: Entry
    text: bytes  # the key and the entry, as a member of a JSON object
    hashed: Entry  # the entry with a hash in place of its value


def fingerprint(value: object) -> str:
    return _hash(json.dumps(value, sort_keys=True).encode())


def _hash(data: bytes) -> str:
    return sha256(data).hexdigest()[:32]


def _encode(key: str, entry: Entry) -> Encoded:
    value = json.dumps(entry.value).encode()
    text = b"%b: [%d, %b]" % (json.dumps(key).encode(), entry.stamp, value)
    return Encoded(entry, text, Entry(entry.stamp, _hash(value)))


def is_valid_key(key: str) -> bool:
    return not key.startswith(USER) or key.count(" ") == 2


def parse_entries(data: object) -> Entries:
    """Convert decoded JSON, {key: [timestamp, value]}, to ledger entries. Raises ValueError."""
    if not isinstance(data, dict):
        raise ValueError("invalid entries")
    entries = {}
    for key, item in data.items():
        match item:
            case [int(stamp), str(value)] if 0 <= stamp < STAMP_MAX:
                if not is_valid_key(key):
                    raise ValueError("invalid key")
                entries[key] = Entry(stamp, value)
            case _:
                raise ValueError("invalid entry")
    return entries


class Ledger:
    """One server's copy of the map of users, settings and scripts that a sentinel group shares.

    When two copies merge, each key keeps the entry with the later timestamp. `clock` returns the
    time in seconds, for those timestamps.
    """

    def __init__(self, clock: Callable[[], float], entries: Mapping[str, Entry]) -> None:
        self._clock = clock
        self.entries: Entries = {}
        self.highest = WEAK
        self._digest = ""
        self._encoded: dict[str, Encoded] = {}
        self.merge(entries)

    @property
    def digest(self) -> str:
        self._digest = self._digest or _hash(self.encode())
        return self._digest

    def encode(self) -> bytes:
        """Return the entries as `json.dumps` would with sorted keys. Every release hashes that."""
        return b"{%b}" % b", ".join([one.text for _, one in sorted(self._encode_new().items())])

    def _encode_new(self) -> dict[str, Encoded]:
        old = self._encoded
        self._encoded = {
            key: one if (one := old.get(key)) and one.entry is entry else _encode(key, entry)
            for key, entry in self.entries.items()
        }
        return self._encoded

    def settle(self) -> None:
        """Record that all servers of the sentinel group have stored the current entries.

        The caller must have checked that. It allows `trim` to drop the records of old user
        deletions.
        """
        if len(self.entries) > DELETED_USERS_KEPT and self._deleted()[DELETED_USERS_KEPT:]:
            self.merge({SETTLED: Entry(self.highest, "")})

    def _deleted(self) -> list[tuple[int, str]]:
        """Return (deletion timestamp, name) for the deleted ACL users, newest first.

        Users that a config or ACL file still defines are left out, as their deletion must never be
        forgotten.
        """
        found = [(one.stamp, key) for key, one in self.entries.items() if one.value == EXPENDABLE]
        found.sort(reverse=True)
        return [(stamp, key.split(" ")[1]) for stamp, key in found if key.startswith(USER)]

    def put(self, key: str, value: str) -> None:
        """Set `key` to `value`, with a timestamp later than any that this ledger has seen.

        Call `trim` afterwards to enforce the size limits.
        """
        # Timestamps never go back, so clock skew affects only the order of concurrent changes.
        self.highest = max(self.highest + 1, int(1000 * self._clock()))
        self.entries[key], self._digest = Entry(self.highest, value), ""

    def suggest(self, key: str, value: str) -> None:
        """Give `key` an initial value, unless it already has an entry.

        In a merge, the entry with the latest timestamp wins. This one gets the lowest possible
        timestamp, so that a change on any server overrides it.
        """
        if key not in self.entries:
            self.entries[key], self._digest = Entry(WEAK, value), ""

    def keep_later(self, key: str, entry: Entry) -> None:
        if key not in self.entries or entry > self.entries[key]:
            self.entries[key], self._digest = entry, ""
            self.highest = max(self.highest, entry.stamp)

    def merge(self, entries: Mapping[str, Entry]) -> None:
        for key, entry in entries.items():
            self.keep_later(key, entry)
        self.trim()

    def newest_first(self, prefix: str) -> list[tuple[str, Entry]]:
        found = [(entry, key) for key, entry in self.entries.items() if key.startswith(prefix)]
        return [(key, entry) for entry, key in sorted(found, reverse=True)]

    def index(self) -> Entries:
        """Return a copy of the entries in which each value is replaced by its hash.

        Another server passes this to `compare`, to find the entries that differ from its own.
        """
        return {key: one.hashed for key, one in self._encode_new().items()}

    def compare(self, theirs: Mapping[str, Entry]) -> tuple[Entries, list[str]]:
        """Compare this server's shared users, settings and scripts with another server's.

        `theirs` is the result of `index` on the other server. Return (the entries to send to that
        server, the keys to request from it).
        """
        ours = self.index()
        return self.select(_ahead(ours, theirs)), _ahead(theirs, ours)

    def select(self, keys: Iterable[str]) -> Entries:
        return {key: self.entries[key] for key in keys if key in self.entries}

    def trim(self) -> None:
        """Drop the scripts that predate the last SCRIPT FLUSH, and old entries beyond the limits.

        The limits apply to scripts, masteruser/masterauth pairs and deleted users. Servers that
        have the same entries drop the same ones.
        """
        dropped = [key for key, _ in self.newest_first(LOGIN)[LOGINS_MAX:]]
        flushed = self.entries.get(FLUSH, Entry(WEAK, "")).stamp
        count, room = 0, SCRIPT_CHARACTERS_MAX
        for key, (stamp, text) in self.newest_first(SCRIPT):
            if stamp <= flushed or count == SCRIPTS_MAX or len(text) > room:
                dropped.append(key)
            else:
                count, room = count + 1, room - len(text)
        deleted, settled = self._deleted(), self.entries.get(SETTLED, Entry(WEAK, "")).stamp
        forgotten = {name for stamp, name in deleted[DELETED_USERS_KEPT:] if stamp <= settled}
        forgotten.update(name for _, name in deleted[DELETED_USERS_MAX:])
        if forgotten:
            users = self.newest_first(USER)
            dropped += [key for key, _ in users if key.split(" ")[1] in forgotten]
        for key in dropped:
            del self.entries[key]
            self._digest = ""


def _ahead(first: Mapping[str, Entry], second: Mapping[str, Entry]) -> list[str]:
    return [
        key
        for key, one in first.items()
        if key not in second or (one != second[key] and one.stamp >= second[key].stamp)
    ]
