"""Keeps the named lists of hash fields that a client has defined with HIMPORT PREPARE.

Shards know nothing of them. Before a HIMPORT SET is queued or sent, `resolve` replaces the name of
its fieldset by the fields themselves, as a RESP array.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from protocol.client.requests import encode
from protocol.errors import CommandError

BYTES_MAX: Final = 16 << 20
"""The memory that one client's fieldsets may use."""
OVERHEAD_BYTES: Final = 128
NAME_AT: Final = 3
"""The index of the fieldset among the arguments of HIMPORT SET."""


class Fieldsets:
    """The fieldsets of one connection or script."""

    def __init__(self) -> None:
        self.packed: dict[bytes, bytes] = {}
        self.size = 0
        self.queued: Fieldsets | None = None
        """The fieldsets as the commands queued in the current MULTI block would leave them."""

    def change(self, args: list[bytes]) -> int:
        """Run HIMPORT PREPARE, DISCARD or DISCARDALL. Return the number of fieldsets discarded.

        Raises CommandError. O(arguments)
        """
        if len(args) == 2:
            count, self.packed, self.size = len(self.packed), {}, 0
            return count
        name, fields = args[2], args[3:]
        if len(set(fields)) < len(fields):
            raise CommandError(b"ERR duplicate field name in fieldset")
        old, new = self.packed.get(name, b""), encode(fields) if fields else b""
        size = self.size + _cost(name, new) - _cost(name, old)
        if size > BYTES_MAX:
            raise CommandError(b"ERR a client's fieldsets cannot exceed %d bytes" % BYTES_MAX)
        self.size = size
        if new:
            self.packed[name] = new
        else:
            self.packed.pop(name, None)
        return bool(old)

    def queue(self, args: list[bytes]) -> None:
        """Note a change that EXEC will make, for the commands that are queued after it."""
        if self.queued is None:
            self.queued = Fieldsets()
            self.queued.packed, self.queued.size = dict(self.packed), self.size
        with suppress(CommandError):  # EXEC reports it
            self.queued.change(args)

    def resolve(self, args: list[bytes]) -> bool:
        """Put the fields into the arguments of a HIMPORT SET. False if the fieldset is unknown."""
        packed = (self.queued or self).packed.get(args[NAME_AT])
        if packed is not None:
            args[NAME_AT] = packed
        return packed is not None


def _cost(name: bytes, packed: bytes) -> int:
    return len(name) + len(packed) + OVERHEAD_BYTES if packed else 0
