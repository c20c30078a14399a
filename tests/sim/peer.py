"""Fake replicas and primaries for a simulated server to talk to. They store only INCR counters."""

from __future__ import annotations

import asyncio
import json
import re
from collections import Counter
from typing import Any

from protocol.resp import Scanner
from replication.history import HEARTBEAT
from replication.primary.connection import Replica
from replication.primary.request import SyncRequest
from sessions.commands.replication import Handshake
from tests.sim.replicated import Server
from tests.sim.wires import connect
from tests.support.resp_client import encode

PORT = 7000
ACK_SECONDS = 0.005
FULL_RESYNC = re.compile(rb"\n*\+FULLRESYNC (\w+) (\d+)\r\n+\$(\d+)\r\n")
CONTINUE = re.compile(rb"\+CONTINUE (\w+)\r\n")


class ModelReplica(asyncio.Protocol):
    def __init__(self, *, sync: bool = False, is_backup: bool = False) -> None:
        self.sync, self.is_backup = sync, is_backup
        self.data: Counter[str] = Counter()
        self.replid, self.offset = "?", -2
        self.full_syncs = self.getacks = 0
        self.is_online = False

    def attach(self, server: Server) -> bytes:
        """Start replicating from `server`. Return the error reply if it refuses PSYNC, else b""."""
        reply = server.result_of(server.admin([b"PSYNC", b"?", b"-1"], {}))
        if reply.startswith(b"-"):
            return reply
        handshake = Handshake(
            "peer", PORT, eof=True, psync2=True, sync=self.sync, is_backup=self.is_backup
        )
        request = SyncRequest(1, "peer", handshake, self.replid, self.offset + 1)
        self.loop, self.is_online = server.loop, False
        self.input, self.scanner, self.unit = b"", Scanner(), []
        self.input_us = self.unapplied = 0
        served = Replica(server.replicator.replicas, request, b"", None)
        connect(server.loop, self, server.replicator.loop, served)
        return b""

    def follow(self, server: Server) -> ModelReplica:
        assert not self.attach(server)
        server.run_until(lambda: self.is_online)
        return self

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_online = False

    def data_received(self, data: bytes) -> None:
        self.input_us = int(self.loop.time() * 1e6)
        data = data.replace(HEARTBEAT, b"") if self.is_online else self._sync(data)
        self.unapplied += len(data)
        for args in self.scanner.feed(data):
            self.unit.append(args)
            if args[0] == b"REPLCONF":
                self.getacks += 1
                if not self.sync:
                    self._acknowledge()
            if self.unit[0] != [b"MULTI"] or args == [b"EXEC"]:
                unit, self.unit = self.unit, []
                self.data.update(one[1].decode() for one in unit if one[0] == b"INCR")
                self.offset += (size := sum(len(encode(*one)) for one in unit))
                self.unapplied -= size
                if self.sync and args[0] == b"REPLCONF":  # unlike Redis, it counts the GETACK
                    self._acknowledge()

    def _sync(self, data: bytes) -> bytes:
        """Parse the reply to PSYNC and any snapshot. Return the stream bytes that follow them."""
        self.input += data
        if found := CONTINUE.match(self.input):
            end = found.end()
        elif found := FULL_RESYNC.match(self.input):
            end = found.end() + int(found[3])
            if len(self.input) < end:
                return b""
            self.data = Counter(json.loads(self.input[found.end() : end]))
            self.offset = int(found[2])
            self.full_syncs += 1
        else:
            return b""
        self.replid, self.is_online = found[1].decode(), True
        return self.input[end:]

    def _acknowledge(self) -> None:
        self.transport.write(encode("REPLCONF", "ACK", self.offset))

    def acknowledge_often(self) -> None:
        if self.is_online:
            self._acknowledge()
            self.loop.call_later(ACK_SECONDS, self.acknowledge_often)

    def send_receipts(self) -> None:
        if self.is_online:
            received = "RECEIVED", self.offset + self.unapplied, "AT", self.input_us
            self.transport.write(encode("REPLCONF", "ACK", self.offset, *received))
            self.loop.call_later(ACK_SECONDS, self.send_receipts)


class ModelPrimary(asyncio.Protocol):
    """A fake primary that accepts every partial resync.

    It listens on the simulated network of `server`, at the port given by the constant `PORT`.
    """

    def __init__(self, server: Server) -> None:
        server.listeners[PORT] = server.loop, lambda: self
        self.psync: list[bytes] = []

    def connection_made(self, transport: Any) -> None:
        self.transport, self.scanner = transport, Scanner()

    def data_received(self, data: bytes) -> None:
        for name, *args in self.scanner.feed(data):
            if name == b"PSYNC":
                self.psync = args
                self.transport.write(b"+CONTINUE\r\n")
            elif args[:1] != [b"ACK"]:
                self.transport.write(b"+OK\r\n")
