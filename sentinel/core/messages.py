"""Parses the two text formats that a sentinel reads: INFO replies and hello messages."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final, NamedTuple

from protocol.numbers import parse_int64
from protocol.settings.words import bytes_of
from protocol.version import runs_old_release
from replication.election.ballot import FIELD, Ballot
from replication.election.identity import Identity
from sentinel.core.address import PORT_MAX

HELLO_CHANNEL: Final = "__sentinel__:hello"
ID_LENGTH: Final = 40
REPLICA_FIELD: Final = re.compile(r"slave\d+")
DATABASE_FIELD: Final = re.compile(r"db\d+")


def integer(text: str) -> int | None:
    return parse_int64(bytes_of(text))


@dataclass(frozen=True, slots=True)
class Replication:
    """A replica's view of its link to the primary."""

    upstream: tuple[str, int] = ("?", 0)
    link_up: bool = False
    link_down_ms: int = 0
    priority: int = 100
    offset: int = 0
    announced: bool = True
    replid: str = ""  # the replication ID that `offset` belongs to
    is_blank: bool = False  # it has no keys, and has not synced since it started


@dataclass(frozen=True, slots=True)
class Report:
    """The fields that a sentinel uses from a monitored server's INFO reply."""

    run_id: str
    role: str
    replicas: list[tuple[str, int]]
    replication: Replication
    failover_state: str = ""  # master_failover_state; "" if the server has no FAILOVER command
    asks_sentinels: bool = False  # the server has sentinel-group set
    member_id: str = ""  # stored in the server's data directory, so it changes if that is lost
    ballot: Ballot | None = None  # its election state; None without min-sync-replicas
    identity: Identity | None = None
    is_outdated: bool = False  # it has sentinel-group set, and is too old to be a peer

    @classmethod
    def parse(cls, text: str) -> Report:
        """Parse an INFO reply. Missing and malformed fields get their defaults."""
        fields = dict(line.partition(":")[::2] for line in text.split("\r\n"))

        def number(name: str, default: int = 0) -> int:
            value = integer(fields.get(name, ""))
            return default if value is None else value

        replicas = []
        for name in filter(REPLICA_FIELD.fullmatch, fields):
            parts = dict(part.partition("=")[::2] for part in fields[name].split(","))
            port = integer(parts.get("port", "")) or 0
            if parts.get("ip") and 0 < port <= PORT_MAX:
                replicas.append((parts["ip"], port))
        replication = Replication(
            upstream=(fields.get("master_host", "?"), number("master_port")),
            link_up=fields.get("master_link_status") == "up",
            link_down_ms=number("master_link_down_since_seconds") * 1000,
            priority=number("slave_priority", 100),
            offset=number("slave_repl_offset"),
            announced=bool(number("replica_announced", 1)),
            replid=fields.get("master_replid", "")[:ID_LENGTH],
            is_blank=_is_blank(fields),
        )
        return cls(
            fields.get("run_id", ""),
            fields.get("role", ""),
            replicas,
            replication,
            fields.get("master_failover_state", ""),
            "sentinel_state" in fields,
            fields.get("member_id", "")[:ID_LENGTH],
            Ballot.parse(fields.get(FIELD, "")),
            Identity.parse(fields),
            "sentinel_state" in fields and runs_old_release(fields),
        )


def _is_blank(fields: dict[str, str]) -> bool:
    if "# Keyspace" not in fields or any(map(DATABASE_FIELD.fullmatch, fields)):
        return False
    if fields.get("member_position", "").startswith("epoch="):  # it has no keys, but lost none
        return False
    if fields.get("role") == "master":  # restarted without `replicaof`, rather than promoted
        return fields.get("master_replid2") == "0" * ID_LENGTH
    return fields.get("master_link_down_since_seconds") == "-1"


class Hello(NamedTuple):
    """A sentinel's announcement of itself and of its view of one monitored primary.

    `group` is the name under which that primary and its replicas are monitored.
    """

    host: str
    port: int
    id: str
    epoch: int
    group: str
    primary_host: str
    primary_port: int
    config_epoch: int

    def __str__(self) -> str:
        return ",".join(map(str, self))

    @classmethod
    def parse(cls, text: str) -> Hello | None:
        """Parse a hello message. Return None if it is malformed."""
        words = text.split(",", len(cls._fields))
        if len(words) != len(cls._fields) or len(words[2]) != ID_LENGTH:
            return None
        port, epoch, primary_port, config_epoch = numbers = [
            -1 if (number := integer(words[at])) is None else number for at in (1, 3, 6, 7)
        ]
        if min(numbers) < 0 or max(port, primary_port) > PORT_MAX:
            return None
        return cls(words[0], port, words[2], epoch, words[4], words[5], primary_port, config_epoch)
