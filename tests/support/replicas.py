"""Helpers for replication tests, including a replica whose every step the test controls."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import socket
from collections.abc import Iterator
from typing import Final

from tests.support.patience import attempts, until
from tests.support.resp_client import encode
from tests.support.servers import Configuration, Server, Shardis

PATIENCE_SECONDS: Final = 60.0
OK: Final = b"+OK\r\n"
PROMPT: Final = ("--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "3600")
"""Options that make full syncs start at once, and keep PINGs from advancing the offset."""


@contextlib.contextmanager
def running(
    *options: str, shards: int = 2, transport: str = "tcp", kind: type[Shardis] = Shardis
) -> Iterator[Shardis]:
    server = kind(Configuration(shards, extra=(*PROMPT, *options), transport=transport))
    try:
        server.start()
        yield server
    finally:
        print(server.log(60))
        server.kill()


def call(server: Server, *args: bytes | str | int) -> bytes:
    with server.client(PATIENCE_SECONDS) as client:
        return client.call(*args)


def info(server: Server, section: str = "replication") -> dict[str, str]:
    return dict(re.findall(r"^(\w+):(.*)\r$", call(server, "INFO", section).decode(), re.MULTILINE))


def await_info(server: Server, section: str = "replication", **fields: object) -> None:
    wanted = {name: str(value) for name, value in fields.items()}
    until(lambda: wanted.items() <= info(server, section).items())


def await_sync(primary: Server, replica: Server) -> None:
    """Wait until the replica has caught up, and check that the data is equal.

    A primary evicts and expires keys by itself, so digests are comparable only if its offset has
    not moved while they were computed.
    """

    def common_offset() -> str | None:
        ours, theirs = info(primary), info(replica)
        names = "master_replid", "master_repl_offset"
        is_up = theirs["master_link_status"] == "up"
        is_listed = any(f"port={replica.port},state=online" in line for line in ours.values())
        has_caught_up = is_up and is_listed and all(ours[name] == theirs[name] for name in names)
        return ours["master_repl_offset"] if has_caught_up else None

    for _ in attempts(what="the primary keeps changing"):
        offset = until(common_offset)
        if call(replica, "DEBUG", "DIGEST") == call(primary, "DEBUG", "DIGEST"):
            return
        assert info(primary)["master_repl_offset"] != offset, f"the data differs at offset {offset}"


def follow(replica: Server, primary: Server) -> None:
    assert call(replica, "REPLICAOF", "127.0.0.1", primary.port) == OK
    await_sync(primary, replica)


def full_syncs(server: Server) -> int:
    return int(info(server, "stats")["sync_full"])


def pid_of(server: Server, name: str) -> int:
    """Return the PID of a server's process, named as in INFO: "shard0", "worker1", "replicator"."""
    pid = int(re.findall(r"pid=(\d+)", info(server, "everything")[name])[0])
    assert pid in server.pids()
    return pid


def crash(server: Server, name: str) -> None:
    """Kill one of the server's processes, and wait until it has been restarted.

    `name` is its name in INFO, such as "shard0" or "replicator".
    """
    pid = pid_of(server, name)
    os.kill(pid, signal.SIGKILL)
    until(lambda: re.match(rf"state=up,pid=(?!{pid},)", info(server, "everything")[name]))


def restart(server: Server, *flags: str, wait: bool = True) -> None:
    with server.client(PATIENCE_SECONDS) as client:
        client.send(encode("SHUTDOWN", *flags))
        assert client.read_to_end() == b""
    assert server.process is not None
    assert server.process.wait(PATIENCE_SECONDS) == 0
    server.start(wait=wait)


class ManualReplica:
    """A fake replica that reads and acknowledges only when the test tells it to.

    `offset` is the replication offset up to which it has read.
    """

    def __init__(self, server: Server, *options: str | int) -> None:
        self._client = server.client(PATIENCE_SECONDS)
        assert self._client.call("REPLCONF", "capa", "psync2", *options) == OK
        self._input = self._client.socket.makefile("rb")
        self.replid, self.offset = "?", -2
        self.after_psync = b""  # bytes to send in the same write as PSYNC

    def __enter__(self) -> ManualReplica:
        return self

    def __exit__(self, *_: object) -> None:
        self._input.close()
        self._client.close()

    def limit_receive_buffer(self) -> None:
        """Call this before a sync, which can grow the buffer to 32 MB on newer kernels."""
        self._client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)

    def send(self, data: bytes) -> None:
        self._client.socket.sendall(data)

    def psync(self, replid: str = "?", offset: int = -2) -> str:
        """Send PSYNC, and return the first word of the reply, such as "+FULLRESYNC"."""
        self.request_psync(replid, offset)
        return self.read_psync_reply()

    def request_psync(self, replid: str = "?", offset: int = -2) -> None:
        self.offset = offset
        self.send(encode("PSYNC", replid, offset + 1) + self.after_psync)

    def read_psync_reply(self) -> str:
        word, *rest = self._line().decode().split()
        self.replid = rest[0]
        if word == "+FULLRESYNC":
            self.offset = int(rest[1])
        return word

    def sync(self) -> ManualReplica:
        assert self.psync() == "+FULLRESYNC"
        assert self._input.read(int(self._line()[1:])).startswith(b"REDIS00")
        return self

    def read_diskless_rdb(self) -> None:
        """Read and discard the RDB of a diskless full sync, up to its EOF marker.

        The server must not have sent anything after the marker.
        """
        marker, tail = self._line().removeprefix(b"$EOF:").strip(), b""
        while not tail.endswith(marker):
            data = self._input.read1()
            assert data, "the server closed the connection"
            tail = tail[-len(marker) :] + data

    def read_through(self, name: bytes) -> list[list[bytes]]:
        """Read and return the replicated commands, up to and including the next `name` command."""
        commands: list[list[bytes]] = []
        while not commands or commands[-1][0].upper() != name:
            count = int(self._line()[1:])
            commands.append(
                [self._input.read(int(self._line()[1:]) + 2)[:-2] for _ in range(count)]
            )
            self.offset += len(encode(*commands[-1]))
        return commands

    def ack(self, offset: int | None = None, fsynced: int = -1) -> None:
        applied = self.offset if offset is None else offset
        self.send(encode("REPLCONF", "ACK", applied, "FACK", fsynced))

    def await_close(self) -> None:
        with contextlib.suppress(ConnectionError):
            self._input.read()

    def _line(self) -> bytes:
        while (line := self._input.readline()) == b"\n":
            pass
        assert line, "the server closed the connection"
        return line
