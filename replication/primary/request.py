"""Defines `SyncRequest`, the JSON line with which a worker hands a replica to the replicator.

Also names the Unix sockets on which the replicator (the replication process) listens for workers.
"""

from __future__ import annotations

import contextlib
import json
import socket
from dataclasses import asdict, dataclass

from sessions.commands.replication import Handshake


def sync_path(directory: str, epoch: int) -> str:
    """Return the path of the Unix socket on which the replicator accepts replicas from workers.

    The replicator is the replication process, and `epoch` changes each time it restarts.
    """
    return f"{directory}/sync.{epoch}"


def waits_path(directory: str, epoch: int) -> str:
    """Return the path of the socket on which the replication process serves WAIT and WAITAOF.

    `epoch` numbers the runs of that process, so the path changes when it restarts.
    """
    return f"{directory}/waits.{epoch}"


def status_path(directory: str, epoch: int) -> str:
    """Return the path of the socket on which the replicator serves its status for INFO and ROLE.

    `epoch` identifies one run of the replicator process, so a restart changes the path.
    """
    return f"{directory}/status.{epoch}"


def enable_nagle(descriptor: int) -> None:
    with (
        contextlib.suppress(OSError),
        socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as copy,
    ):
        copy.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 0)


@dataclass(frozen=True, slots=True)
class SyncRequest:
    client: int
    description: str  # the replica's line in CLIENT LIST
    handshake: Handshake
    replid: str | None  # None if the replica sent SYNC, and so never acknowledges
    offset: int  # as in PSYNC: the offset of the first byte that it wants, counted from 1
    nagle: bool = False  # repl-disable-tcp-nodelay

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode() + b"\n"

    @classmethod
    def decode(cls, line: bytes) -> SyncRequest:
        fields = json.loads(line)
        return cls(**{**fields, "handshake": Handshake(**fields["handshake"])})
