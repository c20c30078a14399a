"""Handles REPLCONF, with which a replica describes itself before it sends PSYNC."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from protocol.commands import F, Place, command
from protocol.errors import NOT_INTEGER, SYNTAX, CommandError, quoted
from protocol.numbers import parse_int64
from protocol.settings.words import text_of
from protocol.slots import active_groups
from protocol.version import has_narrow_listpacks
from sessions.acl.permissions import PERMITTED

if TYPE_CHECKING:
    from protocol.reply import Reply
    from sessions.core.session import Session

HOST_BYTES_MAX: Final = 255
HOST_TOO_LONG: Final = b"ERR REPLCONF ip-address provided by replica instance is too long: %d bytes"
RELAY_ID: Final = re.compile(rb"[0-9a-f]{16}")
NOT_A_FLAG: Final = b"ERR value is out of range, value must between 0 and 1"


@dataclass(slots=True)
class Handshake:
    """A connection's replication options, as set by REPLCONF.

    It also records whether the client connected to `primary-port`. That port always leads to the
    primary: a replica proxies its connections there.
    """

    ip: str = ""
    port: int = 0
    eof: bool = False  # the replica accepts an RDB of unknown length
    psync2: bool = False
    sync: bool = False  # its acknowledgements count for min-sync-replicas
    json_rules: bool = False  # it accepts our primary's JSON flags before the reply to PSYNC
    narrow_version: bool = False  # it has announced a Valkey release with narrow listpacks
    rdb_only: bool = False
    only_functions: bool = False
    is_backup: bool = False  # the peer is `shardctl backup --follow`
    kind: str = "replica"  # its type in CLIENT LIST, once it is a replication link
    on_primary_port: bool = False
    relayed_for: str = ""  # a relayed client's address, as reported by the relaying replica
    relayed_by: str = ""  # the relaying replica's `relay_id`
    relay_id: str = ""  # the ID that this replica sends with the clients that it relays

    @property
    def wants_narrow_listpacks(self) -> bool:
        # shardis announces a Valkey release too, but only shardis has `json_rules`.
        return self.narrow_version and self.eof and not self.json_rules

    @property
    def is_replica(self) -> bool:
        """Whether the peer is a real replica, rather than an RDB-only or backup client."""
        return not (self.rdb_only or self.is_backup)


@command(
    "REPLCONF",
    arity=-1,
    flags=F.ADMIN | F.NOSCRIPT | F.LOADING | F.STALE | F.ALLOW_BUSY,
    place=Place.SESSION,
    group="server",
)
def replconf(session: Session, args: list[bytes], reply: Reply) -> None:
    """Configure a replication link. ACK and GETACK have no reply. O(1)"""
    if len(args) % 2 == 0:
        raise CommandError(SYNTAX)
    handshake = session.handshake = session.handshake or Handshake()
    for option, value in zip(args[1::2], args[2::2], strict=True):
        match option.lower():
            case b"listening-port":
                handshake.port = _integer(value)
            case b"ip-address":
                if len(value) > HOST_BYTES_MAX:
                    raise CommandError(HOST_TOO_LONG % len(value))
                handshake.ip = text_of(value)
            case b"capa":
                handshake.eof |= value.lower() == b"eof"
                handshake.psync2 |= value.lower() == b"psync2"
                handshake.sync |= value.lower() == b"sync"
                handshake.json_rules |= value.lower() == b"json-rules"
            case b"version":  # a replica takes a server that rejects it for Redis
                release = tuple(map(int, re.findall(rb"\d+", value[:16])))
                handshake.narrow_version = has_narrow_listpacks("valkey", release)
            case b"ack" | b"getack":
                return
            case b"primary-port" if port := session.settings.get("primary-port"):
                if value.lower() != (b"tls" if session.settings["tls-port"] else b"tcp"):
                    raise CommandError(b"ERR primary-port needs tls-port on all servers or on none")
                reply.integer(session.settings["primary-announce-port"] or port)
                return
            case b"relay-id" if session.settings.get("primary-port"):
                if not RELAY_ID.fullmatch(value):
                    raise CommandError(SYNTAX)
                handshake.relay_id = value.decode()
            case b"shape":  # the shard count and key groups: router/control/shape/following
                if session.permissions.verdict([b"PSYNC", b"?", b"-1"])[0] != PERMITTED:
                    raise CommandError(b"NOPERM REPLCONF shape needs permission for PSYNC")
                reply.array(2)
                reply.integer(session.settings.get("shards", 1))
                reply.bulk(active_groups().encode().encode())
                return
            case b"rdb-only":
                if _integer(value) not in (0, 1):
                    raise CommandError(NOT_A_FLAG)
                handshake.rdb_only = value == b"1"
            case b"backup":
                if _integer(value) not in (0, 1):
                    raise CommandError(NOT_A_FLAG)
                handshake.is_backup = value == b"1"
            case b"rdb-filter-only":
                handshake.only_functions = True
                for name in value.split():
                    if name.lower() != b"functions":
                        raise CommandError(
                            b"ERR Unsupported rdb-filter-only option: %b" % quoted(name)
                        )
            case _:
                raise CommandError(b"ERR Unrecognized REPLCONF option: %b" % quoted(option))
    reply.ok()


def _integer(value: bytes) -> int:
    number = parse_int64(value)
    if number is None:
        raise CommandError(NOT_INTEGER)
    return number
