"""Records which keys of a backup have been restored, so that a later run leaves them alone.

The receipts are in one string key on the server. So a commit extends them atomically, and they
share the fate of the restored keys in a failover, a restart or another FLUSHALL. The key is in an
unused database if there is one. Each of its lines is one of:

    ID keys POSITIONS PREFIX [-NAME | ~NAME]...   these keys are resolved, except the named ones
    ID ids COUNTER ISSUED                         --renumber found the counter at this value
    ID forget                                     0.6.0's --again has voided the earlier lines
    defined DIGEST                                an index, alias or library has been restored

ID identifies a point in time, one of its databases, and the target database. POSITIONS index that
database's sorted keys. NAME is a digest of a key's name on the server, which may start with the
PREFIX of --rename-conflicts. A key with "-" was not written, and one with "~" was merged in part.

A key is resolved once it has been written, or the operator has chosen to keep the server's value
beside a renamed copy. A key that a run only found unchanged is not.

Lines are only ever added. A run with --again ignores them, and leaves them valid for later runs.
"""

from __future__ import annotations

import base64
import hashlib
import itertools
import struct
import zlib
from bisect import bisect_left
from collections.abc import Iterable
from typing import Final

from protocol.settings.words import bytes_of, text_of
from shardctl.backup.values import Values
from shardctl.common.client import Client, checked
from shardctl.common.key_slots import SLOTS
from shardctl.common.status import take_keyspace
from shardctl.undo import needs
from shardctl.undo.plan import Transfer, UndoError, batched
from shardctl.undo.renumbering import Renumbering

KEY: Final = "shardctl:undo:receipts"
DIGEST_DIGITS: Final = 16
"""Must match commit.lua."""
RECEIPTS_BYTES_MAX: Final = 256 << 20
TAGS_MAX: Final = 16 * SLOTS


def digest(name: bytes) -> str:
    return hashlib.sha1(name, usedforsecurity=False).hexdigest()[:DIGEST_DIGITS]


def definition_line(point: str, command: list[str]) -> str:
    return "defined " + digest(bytes_of(" ".join([point, *command])))


class Receipt:
    """Reads and formats the lines for one database of a backup, and its target."""

    def __init__(self, point: str, values: Values, target: int) -> None:
        self._keys = sorted(values.keyspace.keys(values.database))
        names = hashlib.sha256(f"{point} {values.database} {target}".encode())
        for batch in batched(self._keys):
            names.update(b"\0".join(batch))
        self.id = names.hexdigest()[:DIGEST_DIGITS]

    def keys_line(self, keys: Iterable[bytes], prefix: bytes = b"") -> str:
        positions = sorted(bisect_left(self._keys, key) for key in keys)
        gaps = [after - before for before, after in itertools.pairwise([0, *positions])]
        packed = base64.b64encode(zlib.compress(struct.pack(f"<{len(gaps)}I", *gaps)))
        return f"{self.id} keys {packed.decode()} {prefix.hex()}"

    def ids_line(self, ids: Renumbering) -> str:
        return f"{self.id} ids {ids.counter.hex()} {ids.issued}"

    def replay(self, lines: Iterable[str], transfer: Transfer) -> None:
        """Tell a new `transfer` what earlier runs have done. Raises UndoError."""
        own = [line.split(" ")[1:] for line in _unvoided(lines) if line.startswith(self.id)]
        try:
            for kind, first, second, *exceptions in own:
                if kind == "ids":
                    counter = bytes.fromhex(first)
                    transfer.renumber(Renumbering(transfer.values, counter, int(second)))
                else:
                    self._replay_keys(transfer, first, bytes.fromhex(second), exceptions)
        except IndexError, ValueError, struct.error, zlib.error:
            raise UndoError(f"the key {KEY} is damaged. Delete it, or pass --again") from None

    def _replay_keys(
        self, transfer: Transfer, positions: str, prefix: bytes, exceptions: list[str]
    ) -> None:
        signs = {word[1:]: word[0] for word in exceptions}
        gaps = struct.iter_unpack("<I", zlib.decompress(base64.b64decode(positions)))
        for position in itertools.accumulate(gap for (gap,) in gaps):
            key = self._keys[position]
            names = (transfer.name(key), prefix + key) if signs else ()
            sign = next(filter(None, map(signs.get, map(digest, names))), None)
            if sign is None:
                transfer.resolved.add(key)
            elif sign == "~":
                transfer.spent.add(key)


class Receipts:
    """The key that holds a server's receipts. Methods may raise OSError, ServerError, UndoError."""

    def __init__(self, client: Client) -> None:
        client.call("SELECT", "0")
        self.is_readable = needs.permits(client, "STRLEN", KEY) and needs.permits(
            client, "GET", KEY
        )
        self.key = _local_key(client) if self.is_readable else KEY
        self.is_writable = self.is_readable and needs.permits(client, "APPEND", self.key, "")
        self.database: int | None = None
        self.lines: list[str] = []
        for database in take_keyspace(client) if self.is_readable else ():
            client.call("SELECT", str(database))
            if client.call("STRLEN", self.key) > RECEIPTS_BYTES_MAX:
                raise UndoError(f"{self.key} in database {database} is too large. Delete it")
            if text := client.call("GET", self.key):
                self.database = database
                self.lines += text.splitlines()
        client.call("SELECT", "0")

    def describe(self) -> str:
        if self.is_writable:
            return f"The receipt goes to the key {self.key} in database {self.database}."
        unread = "" if self.is_readable else ", nor see what earlier runs have restored"
        return (
            f"Warning: this run cannot leave a receipt{unread}. That takes GET, STRLEN and APPEND "
            "on the keys shardctl:undo:*."
        )

    def add(self, client: Client, lines: list[str]) -> None:
        """Append `lines`, if the user may. This changes the connection's database."""
        if lines and self.is_writable:
            client.call("SELECT", str(self.database))
            client.call("APPEND", self.key, "".join(f"{line}\n" for line in lines))

    def inherit(self, client: Client, lines: list[str]) -> None:
        """Add the lines that were lost with the restored data, unless the server has them."""
        known = set(map(_subject, self.lines))
        self.add(client, [line for line in _unvoided(lines) if _subject(line) not in known])


def take_receipts(values: Values) -> list[str]:
    """Delete the receipts from a loaded backup, and return their lines for `Receipts.inherit`."""
    name, keyspace, lines = bytes_of(KEY), values.keyspace, []
    for key in [key for key in keyspace.keys(values.database) if key.startswith(name)]:
        if values.type(key) == b"string":
            lines += text_of(keyspace.read_string(values.database, key) or b"").splitlines()
        keyspace.delete(values.database, key)
    return lines


def _subject(line: str) -> str:
    """Return what no two lines may share. A receipt has one value for each ID counter."""
    return line.rpartition(" ")[0] if line.split(" ")[1:2] == ["ids"] else line


def _unvoided(lines: Iterable[str]) -> list[str]:
    valid: list[str] = []
    for line in lines:
        name, _, rest = line.partition(" ")
        if rest == "forget":
            valid = [one for one in valid if not one.startswith(name)]
        else:
            valid.append(line)
    return valid


def _local_key(client: Client) -> str:
    """Return KEY, with a hash tag if a cluster node needs one to own it."""
    tagged = (f"{KEY}{{{tag}}}".encode() for tag in range(TAGS_MAX))
    for names in itertools.chain([[KEY.encode()]], batched(tagged)):
        replies = checked(client.call_all([[b"STRLEN", name] for name in names]), "MOVED", "ASK")
        for name, reply in zip(names, replies, strict=True):
            if isinstance(reply, int):
                return name.decode()
    raise UndoError("this cluster node owns no slots")
