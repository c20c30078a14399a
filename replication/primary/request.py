"""The line with which a worker introduces a replica to the replicator."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass

from sessions.commands.replication import Handshake


def sync_path(directory: str, epoch: int) -> str:
    """The socket to which workers relay their replicas."""
    return f"{directory}/sync.{epoch}"


def waits_path(directory: str, epoch: int) -> str:
    """The socket for WAIT and WAITAOF."""
    return f"{directory}/waits.{epoch}"


@dataclass(frozen=True, slots=True)
class SyncRequest:
    client: int
    description: str  # its line in CLIENT LIST
    handshake: Handshake
    replid: str | None  # None: it sent SYNC, and will never acknowledge anything
    offset: int  # as in PSYNC: that of the first byte it wants, counted from 1

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode() + b"\n"

    @classmethod
    def decode(cls, line: bytes) -> SyncRequest:
        fields = json.loads(line)
        return cls(**{**fields, "handshake": Handshake(**fields["handshake"])})
