"""Connects a continuous backup to a server, to replicate it and to read its time and offset."""

from __future__ import annotations

import contextlib
import re
from typing import Final

from replication.status import ANNOUNCE
from shardctl.backup.archive.objects import ID, Mark
from shardctl.backup.archive.stores import ArchiveError
from shardctl.common.client import Client, ProtocolError, ServerError, request
from shardctl.common.replication_client import ReplicationClient
from shardctl.common.status import parse_info

POLL_SECONDS: Final = 0.1
SYNC_TIMEOUT_SECONDS: Final = 60.0
REFUSALS: Final = ("NOAUTH", "WRONGPASS", "NOPERM", "DENIED", "ERR AUTH", "ERR unknown", "ERR Repl")
UNREACHABLE_REPLICAS: Final = "1000000"


def read_mark(client: Client) -> tuple[Mark, dict[str, str]]:
    """Return the server's current position, and make a running backup upload up to that point.

    The result is (time and replication offset, fields of INFO replication). This does not wait for
    the upload.
    """
    mark, info = read_position(client)
    # A WAIT that blocks puts a REPLCONF GETACK into the replication stream. That makes an idle
    # backup process upload what it has received, even if it is connected to a replica.
    with contextlib.suppress(ServerError):
        client.call("WAIT", UNREACHABLE_REPLICAS, "200")
    return mark, info


def read_position(client: Client) -> tuple[Mark, dict[str, str]]:
    """Return the server's time, replication ID and offset as a `Mark`, and its INFO replication.

    The time is read last, so the offset includes no write made after that time.
    """
    info = parse_info(client.call("INFO", "replication"))
    if "master_replid" not in info:
        raise ArchiveError(f"{client.target} is not a data server")
    seconds, microseconds = map(int, client.call("TIME"))
    time_ms = seconds * 1000 + microseconds // 1000
    return Mark(time_ms, info["master_replid"], int(info["master_repl_offset"])), info


class Link(ReplicationClient):
    """A continuous backup's replication connection to a server.

    Besides the errors of ReplicationClient, the handshake raises ServerError on an error reply.
    """

    replid = ""  # the replication ID from the server's +CONTINUE reply

    def _introduce(self) -> None:
        target = self.target
        if target.login:
            try:
                self._call(*target.login)
            except ServerError as error:
                raise target.login_error(error) from None
        try:
            self._call("REPLCONF", "backup", 1)
        except ServerError as error:
            if str(error).startswith("ERR Unrecognized"):
                raise ArchiveError(f"{target} does not support backup followers: {error}") from None
            raise

    def announce(self) -> None:
        """Register this backup with the server, without starting replication.

        The server's INFO then reports the backup's age.
        """
        self._introduce()
        self._call("PSYNC", ANNOUNCE, -1)

    def sync(self, replid: str, offset: int | None, *, rdb_only: bool = False) -> Mark | None:
        """Send PSYNC to resume after `offset`, or to ask for a full sync if `offset` is None.

        Return the snapshot's position for a full sync, or None if the stream resumes. `rdb_only`
        asks for the snapshot without the stream.
        """
        self._introduce()
        self._call("REPLCONF", "capa", "eof", "capa", "psync2", "rdb-only", int(rdb_only))
        self.socket.settimeout(max(SYNC_TIMEOUT_SECONDS, self.target.timeout_seconds))
        reply = self._call("PSYNC", *(("?", -1) if offset is None else (replid, offset + 1)))
        if found := re.fullmatch(rf"\+FULLRESYNC {ID} (\d+)", reply):
            return Mark(0, found[1], int(found[2]))
        if not (found := re.fullmatch(rf"\+CONTINUE {ID}", reply)):
            raise ProtocolError(f"unexpected reply to PSYNC: {reply!r}")
        self.replid = found[1]
        return None

    def acknowledge(self, offset: int, stored_ms: int) -> None:
        self.send(request(map(str, ("REPLCONF", "ACK", offset, "STORED", stored_ms))))

    def _call(self, *words: object) -> str:
        self.send(request(map(str, words)))
        reply = self.read_line().decode(errors="replace")
        if reply.startswith("-"):
            raise ServerError(reply[1:])
        return reply
