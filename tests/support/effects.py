"""Record the side effects of commands on redis-server: keyspace events and replicated commands.

Each command is followed by a PUBLISH, which appears as a marker in both streams. Everything between
two markers belongs to one command.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import BinaryIO

from tests.support.resp_client import encode
from tests.support.servers import Server

MARKER = b"effects-test"
SECONDS = 20.0
EVENT_CHANNEL = re.compile(rb"__keyevent@(\d+)__:(.*)", re.DOTALL)
SPACE_CHANNEL = re.compile(rb"__keyspace@(\d+)__:(.*)", re.DOTALL)

Event = tuple[int, bytes, bytes]  # database, event, key
Logged = tuple[int, tuple[bytes, ...]]  # database, arguments; MULTI and EXEC are in database -1


@dataclass
class Told:
    """One command's reply, its keyspace events, and the commands that it sent to replicas."""

    reply: bytes = b""
    events: list[Event] = field(default_factory=list)
    logged: list[Logged] = field(default_factory=list)

    def same_effects(self, other: Told) -> bool:
        return self.events == other.events and self.logged == other.logged


class Reader:
    """A connection that reads replies either as raw bytes or as lists of strings."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=SECONDS)
        self.input: BinaryIO = self.socket.makefile("rb")

    def send(self, *args: bytes | str) -> None:
        self.socket.sendall(encode(*args))

    def line(self) -> bytes:
        while (line := self.input.readline()) == b"\n":  # keepalives before a snapshot
            pass
        assert line.endswith(b"\r\n"), "the server closed the connection"
        return line[:-2]

    def raw(self) -> bytes:
        """Read one reply and return its raw bytes."""
        line = self.line() + b"\r\n"
        kind, rest = line[:1], line[1:-2]
        if kind in b"$=!" and rest != b"-1":
            return line + self.input.read(int(rest) + 2)
        if kind in b"*~>%" and rest != b"-1":
            return line + b"".join(
                self.raw() for _ in range(int(rest) * (2 if kind == b"%" else 1))
            )
        return line

    def words(self) -> list[bytes]:
        """Read an array of bulk strings and integers, and return its elements as bytes."""
        line = self.line()
        assert line[:1] == b"*", line
        found = []
        for _ in range(int(line[1:])):
            head = self.line()
            if head[:1] == b"$":
                found.append(self.input.read(int(head[1:]) + 2)[:-2])
            else:
                found.append(head[1:])
        return found

    def close(self) -> None:
        self.input.close()
        self.socket.close()


class Stream:
    """Follows the SELECTs in a replication stream, and pairs other commands with their database."""

    def __init__(self) -> None:
        self.database = 0

    def take(self, words: Sequence[bytes]) -> Logged | None:
        name = words[0].upper()
        if name == b"SELECT":
            self.database = int(words[1])
            return None
        return (-1 if name in (b"MULTI", b"EXEC") else self.database), tuple(words)


class Witness:
    """Three connections to a redis-server: a client, a keyspace event subscriber and a replica."""

    def __init__(self, server: Server) -> None:
        assert server.port is not None
        self.client = Reader(server.port)
        for args in (
            ("CONFIG", "SET", "notify-keyspace-events", "KEAnm"),
            ("CONFIG", "SET", "repl-ping-replica-period", "3600"),
            ("CONFIG", "SET", "repl-timeout", "7200"),  # the replica below never acknowledges
            ("DEBUG", "SET-ACTIVE-EXPIRE", "0"),  # the cron can run in the middle of a pipeline
        ):
            self.client.send(*args)
            assert self.client.raw() == b"+OK\r\n"
        self.events = Reader(server.port)
        self.events.send("PSUBSCRIBE", "__key*__:*")
        self.events.words()
        self.events.send("SUBSCRIBE", MARKER)
        self.events.words()
        self.replica = Reader(server.port)
        self.replica.send("PSYNC", "?", "-1")
        assert self.replica.line().startswith(b"+FULLRESYNC")
        line = self.replica.line()
        assert line.startswith(b"$"), line
        assert self.replica.input.read(int(line[1:]))
        self.stream = Stream()

    def close(self) -> None:
        for reader in (self.client, self.events, self.replica):
            reader.close()

    def run(self, commands: Sequence[Sequence[bytes]]) -> list[Told]:
        """Run commands, and return the reply and side effects of each."""
        data = b"".join(
            encode(*args) + encode("PUBLISH", MARKER, b"%d" % number)
            for number, args in enumerate(commands)
        )
        self.client.socket.sendall(data)
        found = []
        for number in range(len(commands)):
            told = Told(reply=self.client.raw())
            self.client.raw()
            told.events = self._events_until(b"%d" % number)
            told.logged = self._logged_until(b"%d" % number)
            found.append(told)
        return found

    def _events_until(self, marker: bytes) -> list[Event]:
        found: list[Event] = []
        while True:
            words = self.events.words()
            if words == [b"message", MARKER, marker]:
                return found
            kind, _, channel, text = words
            assert kind == b"pmessage", words
            if match := EVENT_CHANNEL.fullmatch(channel):
                found.append((int(match[1]), match[2], text))
            else:
                assert SPACE_CHANNEL.fullmatch(channel), channel

    def _logged_until(self, marker: bytes) -> list[Logged]:
        found: list[Logged] = []
        while True:
            words = self.replica.words()
            if words == [b"PUBLISH", MARKER, marker]:
                return found
            if words[0].upper() in (b"PING", b"REPLCONF"):
                continue
            logged = self.stream.take(words)
            if logged is not None:
                found.append(logged)
