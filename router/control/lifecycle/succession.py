"""A server that takes the place of one that runs, as its new version: `Predecessor`.

The other side is router/control/lifecycle/upgrading. They speak JSON, a packet each, over a socket
pair that the new process has inherited:

    old  {"listeners": [kind, ...]}, with their descriptors; an empty list is the last one,
         and has "has_state" if the old server supports the next two messages
    new  {"wants_state": true}
    old  {"state": true}                with a memory file that holds its RuntimeState
    new  {"error"}                      it can't take over, and exits; or else:
    new  {"pid", "version", "data"}     its configuration is good, and it has imported everything
    old  {"since": monotonic time}      nobody is served since then; all data are on disk;
                                        with a memory file of the cached scripts, after 0.2.0
    new  {"serves": true}
    old  {"relieved": true}             the supervisor knows the new process, and the old one ends

Until the last one, the names of the pid file and of the unix socket are the old server's. If the
new one ends before it serves, the old one goes on.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import struct
import time
from collections.abc import Iterable
from typing import Any, Final

from actors.ipc.listening import LISTENERS_MAX, Listener, listener_from
from protocol.version import SHARDIS_VERSION
from router.common.listeners import ListenError, Listeners
from router.common.log import logger
from router.config import Config

VARIABLE: Final = "SHARDIS_PREDECESSOR"
"""In the environment of the new process: its end of the socket pair."""
STARTED_IN: Final = os.getcwd()
"""The directory of this process before it went to `dir`: paths in its arguments begin there."""
PACKET_BYTES_MAX: Final = 64 << 10
STATE_BYTES_MAX: Final = 256 << 20
RELIEF_SECONDS_MAX: Final = 10.0
"""For the old server to tell the supervisor; then it is believed to have gone."""
DATA: Final = (
    *("dir", "dbfilename", "appendonly", "appenddirname", "appendfilename", "aclfile"),
    *("cluster-enabled", "cluster-member", "cluster-config-file"),
)
"""Directives that say where the data are: the same in both servers."""

GO_ON: Final = -1
REPLACED: Final = -2
"""How it ends for the old server, beside exit codes (router/control/lifecycle/upgrading)."""


class UpgradeError(Exception):
    """The old server goes on as it is; the text says why."""


class Predecessor:
    """The server whose place this process takes; without one, nothing here has an effect."""

    def __init__(self, channel: socket.socket | None) -> None:
        self._channel = channel
        self.sockets: list[Listener] = []
        self.since = 0.0
        self.scripts = None if channel is None else b""
        self.pause_seconds = 0.0  # for so long nobody was served; 0: there was no predecessor
        self._has_state = False
        while channel is not None:
            data, descriptors, _, _ = socket.recv_fds(channel, PACKET_BYTES_MAX, LISTENERS_MAX)
            message = unpack(data)
            if not (kinds := message.get("listeners")):
                self._has_state = bool(message.get("has_state"))
                break
            self.sockets += [listener_from(*pair) for pair in zip(descriptors, kinds, strict=True)]

    @classmethod
    def found(cls) -> Predecessor:
        """By the environment, which is as without one afterwards."""
        descriptor = os.environ.pop(VARIABLE, "")
        if not descriptor:
            return cls(None)
        channel = socket.socket(fileno=int(descriptor))
        channel.set_inheritable(False)
        return cls(channel)

    @property
    def lives(self) -> bool:
        """Whether it would go on if this process ended now."""
        return self._channel is not None

    @property
    def pid(self) -> int:
        """The process ID of the old server."""
        assert self._channel is not None
        size = struct.calcsize("3i")
        credentials = self._channel.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, size)
        return int(struct.unpack("3i", credentials)[0])

    def fetch_state(self) -> bytes | None:
        """Its encoded RuntimeState, or None if it is too old to send one. Raises UpgradeError."""
        if self._channel is None or not self._has_state:
            return None
        try:
            self._channel.send(pack(wants_state=True))
            _, (descriptor,), _, _ = socket.recv_fds(self._channel, PACKET_BYTES_MAX, 1)
            with open(descriptor, "rb") as file:
                return file.read(STATE_BYTES_MAX)
        except (OSError, ValueError):
            raise UpgradeError("the running server did not send its runtime settings") from None

    def refuse(self, reason: str) -> None:
        """Log why this process can't take over, and tell a server that understands it."""
        logger.critical("Upgrade aborted: %s", reason)
        if self._channel is not None and self._has_state:
            with contextlib.suppress(OSError):
                self._channel.send(pack(error=reason))

    def wait_for_turn(self, config: Config) -> None:
        """Return when the data are this server's. Raises ListenError."""
        if self._channel is None:
            return
        data = {name: config.show(name) for name in DATA}
        with contextlib.suppress(OSError):
            self._channel.send(pack(pid=os.getpid(), version=SHARDIS_VERSION, data=data))
        packet, descriptors, _, _ = socket.recv_fds(self._channel, PACKET_BYTES_MAX, 1)
        for descriptor in descriptors:
            with open(descriptor, "rb") as file:
                self.scripts = file.read(STATE_BYTES_MAX)
        answer = unpack(packet)
        if "since" not in answer:
            logger.warning("The running server aborted the upgrade")
            raise ListenError("none")
        self.since = answer["since"]

    def forget_unused(self, groups: Iterable[Listeners]) -> None:
        """Close the sockets that the new configuration does not want."""
        used = [listener for listeners in groups for listener in listeners.sockets]
        for listener in self.sockets:
            if listener not in used:
                listener.close()

    async def relieve(self) -> None:
        """This server serves: let the old one end, and return when it has told the supervisor."""
        if self._channel is None:
            return
        self.pause_seconds = time.monotonic() - self.since
        channel, self._channel = self._channel, None
        channel.setblocking(False)
        with contextlib.suppress(OSError, TimeoutError):
            channel.send(pack(serves=True))
            async with asyncio.timeout(RELIEF_SECONDS_MAX):
                await asyncio.get_running_loop().sock_recv(channel, PACKET_BYTES_MAX)
        channel.close()
        logger.info("Upgrade complete; clients paused for %.0f ms", self.pause_seconds * 1000)


def pack(**message: Any) -> bytes:
    """A packet."""
    return json.dumps(message).encode()


def unpack(packet: bytes) -> dict[str, Any]:
    """What it says; {} if the other process has gone."""
    return dict(json.loads(packet)) if packet else {}
