"""Gives restored keys new IDs if the application has reused their old IDs since a flush.

For example, an application numbers its jobs with the counter `jobs:id`. A flush resets the counter,
so a new job gets ID 7 again. The old `jobs:7` and `jobs:7:*` are then restored under an unused ID.

References to the old ID are updated too, in each list, set or sorted set under `jobs:` whose
members are mostly IDs. Where that guess would be wrong for BullMQ, the key's name decides.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from shardctl.backup.values import Command, Values

COUNT: Final = re.compile(rb"0|[1-9][0-9]{0,17}")
MEMBERS: Final = {
    **dict.fromkeys((b"RPUSH", b"SADD"), slice(2, None)),
    **dict.fromkeys((b"ZADD", b"SETRANGE"), slice(3, None, 2)),
}
NOT_IDS: Final = re.compile(rb"(?s)marker|metrics:.*:data|.*:logs")
DEDUPLICATION: Final = b"de:"
"""BullMQ drops new jobs while such a string exists, and only the job that it names deletes it."""


def counter_value(values: Values, key: bytes) -> int | None:
    """Return `key`'s value in the backup if the key looks like an ID counter, or else None.

    A counter holds a non-negative integer, and its name has a prefix, as in `jobs:id`.
    """
    if values.type(key) != b"string" or not prefix_of(key):
        return None
    found = COUNT.fullmatch(values.context.read_string(key) or b"")
    return int(found[0]) if found else None


def prefix_of(counter: bytes) -> bytes:
    """Return the prefix of a counter's name, such as `jobs:` for `jobs:id`, or b"" if it has none.

    The prefix ends with the last colon or, without one, the last non-alphanumeric character.
    """
    found = re.match(rb"(?s).*:|.*[^0-9A-Za-z]", counter)
    return found[0] if found else b""


class Renumbering:
    """Maps the IDs in a backup's keys, such as the 7 in `jobs:7`, to IDs that are still unused.

    `counter` is the key that generates the IDs, such as `jobs:id`, and `issued` is its value on the
    server. For example, if that is 3 and the backup's value is 10, IDs 1 to 3 were issued twice.
    They become 11 to 13. To reserve them, the caller must add `self.count` to the server's counter.
    """

    def __init__(self, values: Values, counter: bytes, issued: int) -> None:
        self.counter, self.count = counter, counter_value(values, counter) or 0  # as in the backup
        self.issued = issued
        # IDs from 1 to `last` are increased by `offset`.
        self.last, self.offset = min(issued, self.count), max(issued, self.count)
        self._values, self._prefix = values, prefix_of(counter)
        prefix, separator = re.escape(self._prefix), re.escape(self._prefix[-1:])
        self._numbered = re.compile(rb"(?s)(%b)([1-9][0-9]{0,17})(%b.*)?" % (prefix, separator))
        self.collections = {
            key
            for key in values.keyspace.keys(values.database)
            if self.last and key.startswith(self._prefix) and self._holds_reissued_ids(key)
        }

    def is_numbered(self, key: bytes) -> bool:
        return self._numbered.fullmatch(key) is not None

    def name(self, key: bytes) -> bytes:
        found = self._numbered.fullmatch(key)
        if found is None or int(found[2]) > self.last:
            return key
        return b"%b%d%b" % (found[1], int(found[2]) + self.offset, found[3] or b"")

    def commands(self, key: bytes, name: bytes) -> Iterator[Command]:
        """Yield the commands that restore the collection `key` as `name`, updating the IDs in it.

        For example, if `jobs:7` is restored as `jobs:12`, the member 7 becomes 12.
        """
        for command in map(list, self._values.pieces(key, name)):
            if members := MEMBERS.get(command[0]):
                command[members] = map(self._member, command[members])
            yield command

    def _member(self, member: bytes) -> bytes:
        key = self._prefix + member
        return self.name(key).removeprefix(self._prefix) if self._exists(key) else member

    def _exists(self, key: bytes) -> bool:
        return self._values.keyspace.exists(self._values.database, key)

    def _holds_reissued_ids(self, key: bytes) -> bool:
        kind, suffix = self._values.type(key), key.removeprefix(self._prefix)
        is_collection = kind in (b"list", b"set", b"zset") and not NOT_IDS.fullmatch(suffix)
        if not (is_collection or (kind == b"string" and suffix.startswith(DEDUPLICATION))):
            return False
        majority, is_affected = 0, False
        for command in self._values.pieces(key, key):
            for member in command[MEMBERS.get(command[0], slice(0))]:
                majority += 1 if self._exists(self._prefix + member) else -1
                is_affected = is_affected or self._member(member) != member
        return is_affected and majority >= 0
