"""Implements the handshake with which a replica relays a `primary-port` client to its primary.

The replica opens a connection for the client, and sends one line before any client data or TLS:

    replica:  NUL "RELAY" hops client-address [relay-id] CRLF
    server:   +OK once the primary has taken the connection, or an error

The replica reads nothing from the client until it gets +OK. After an error, it can therefore try
another server without having to replay data.

The server may itself be a replica that relays the client further. `hops` counts the relays so far,
to detect loops.

`relay-id` identifies the replica. It is sent only to a server that has accepted `REPLCONF
relay-id`.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

MARK: Final = b"\0"
"""The first byte of the handshake. Neither a command nor a TLS record starts with it."""
LINE_BYTES_MAX: Final = 256
HOPS_MAX: Final = 8
ACCEPTED: Final = b"+OK\r\n"
MALFORMED: Final = b"-ERR Protocol error: invalid relay preamble\r\n"
LOOP: Final = b"-NOPRIMARY Relay loop: no primary within %d hops. Check replicaof.\r\n" % HOPS_MAX
_FORMAT: Final = re.compile(rb"\x00RELAY ([1-9]\d?) ([\w.:%\[\]-]{1,80})(?: ([0-9a-f]{16}))?\r\n")


class Origin(NamedTuple):
    hops: int  # 0: the client has connected directly
    address: str  # unauthenticated, unless hops is 0
    relay_id: str = ""  # the last hop's ID

    def next_hop(self, relay_id: str) -> bytes:
        fields = f"{self.hops + 1} {self.address} {relay_id}".rstrip()
        return b"%bRELAY %b\r\n" % (MARK, fields.encode())


def parse(line: bytes) -> Origin | None:
    found = _FORMAT.fullmatch(line)
    return Origin(int(found[1]), found[2].decode(), (found[3] or b"").decode()) if found else None
