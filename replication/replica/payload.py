"""Extracts the RDB file from a full sync, which is framed by a length or an EOF mark. No I/O."""

from __future__ import annotations

import re
from typing import Final

from replication.replica.errors import BadData, LinkError, printable

HEADER: Final = re.compile(rb"\$(?:(\d{1,18})|EOF:(.{40}))")


class Payload:
    """Extracts the RDB file from the input of a full sync.

    The header is either `$length`, or `$EOF:mark` with the same mark after the file.
    """

    def __init__(self, header: bytes) -> None:
        """Parse the header line of a full sync. Raises LinkError."""
        if header.startswith(b"-"):
            raise LinkError(f"MASTER aborted replication with an error: {printable(header[1:])}")
        found = HEADER.fullmatch(header)
        if found is None:
            raise BadData(f"expected the length of an RDB file, got '{printable(header)}'")
        self.mark = found[2] or b""
        self.size = self._left = int(found[1] or 0)
        self.done = not self.mark and not self.size
        self.rest = b""  # once `done`: the input that followed the file

    def feed(self, data: bytes) -> bytes:
        """Consume input from the primary, and return the bytes now known to be RDB data.

        Once the file has ended, `done` is True and `rest` has the input that followed it.
        """
        if not self.mark:
            data, self.rest = data[: self._left], data[self._left :]
            self._left -= len(data)
            self.done = not self._left
            return data
        data, found, self.rest = (self.rest + data).partition(self.mark)
        self.done = bool(found)
        if not found:
            data, self.rest = data[: -len(self.mark)], data[-len(self.mark) :]
        return data
