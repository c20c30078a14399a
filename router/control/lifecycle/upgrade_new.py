"""Runs the new server's side of a live upgrade. upgrade_old.py runs the old server's side.

The two exchange JSON messages, one per packet, over a socket pair that the new process inherits.
The first column is the sender:

    old  {"listeners": [kind, ...]}     one or more, with the listening sockets attached
    old  {"listeners": [], "has_state"} no more sockets
    new  {"wants_state": true}          asks for the config and ACL changes made at run time
    old  {"state": true}                those changes (a RuntimeState), in an attached memory file
    new  {"pid", "version", "data"}     its configuration is valid, and its code is imported. If it
                                        cannot take over, it sends {"error"} instead, and exits
    old  {"since", "is_transient"}      all data is on disk, and the cached scripts are attached.
                                        "since" is the monotonic time when clients were paused
    new  {"serves": true}               it has loaded the data, and serves clients
    old  {"relieved": true}             the init system knows the new process; the old one exits

Until the last message, the pid file and the Unix socket's path belong to the old server. If the new
server exits before it serves, the old one resumes.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, TypedDict, Unpack

from actors.ipc.listening import LISTENERS_MAX, Listener, listener_from
from persistence.files.layout import MANIFEST
from protocol.version import SHARDIS_VERSION, TOO_OLD
from router.common.listeners import ListenError, Listeners
from router.common.log import logger
from router.config import Config

VARIABLE: Final = "SHARDIS_PREDECESSOR"
"""The environment variable with the descriptor of the new process's end of the socket pair."""
STARTED_IN: Final = os.getcwd()
"""The working directory before `dir` was applied. Command-line paths are relative to it."""
PACKET_BYTES_MAX: Final = 64 << 10
STATE_BYTES_MAX: Final = 256 << 20
RELIEF_SECONDS_MAX: Final = 10.0
"""How long to wait for the old server to notify the init system before assuming it has exited."""
DATA: Final = (
    *("dir", "dbfilename", "appendonly", "appenddirname", "appendfilename", "aclfile"),
    *("cluster-enabled", "cluster-member", "cluster-config-file"),
)
"""The directives that locate the data. They must match in both servers."""

OUTDATED: Final = f"the running server {TOO_OLD}, or be restarted instead"

GO_ON: Final = -1
REPLACED: Final = -2
"""Returned instead of an exit code: GO_ON after a failed upgrade, REPLACED after a success."""


class Packet(TypedDict, total=False):
    """The fields of the JSON messages between the old and the new server of an upgrade.

    The last release sends and expects these fields, so they must not change.
    """

    listeners: list[str]
    has_state: bool
    wants_state: bool
    state: bool
    error: str
    pid: int
    version: str
    data: dict[str, Any]
    since: float
    is_transient: bool
    serves: bool
    relieved: bool


class UpgradeError(Exception):
    """The upgrade failed, and the old server is still running."""


class Predecessor:
    """The connection to the old server that this process replaces in a live upgrade.

    If this process was not started by an upgrade, the methods do nothing.
    """

    def __init__(self, channel: socket.socket | None) -> None:
        self._channel = channel
        self.sockets: list[Listener] = []
        self.since = 0.0
        self.is_transient = False  # its snapshot was saved only for the upgrade
        self.scripts = None if channel is None else b""
        self.pause_seconds = 0.0  # how long clients were paused; 0 without a predecessor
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
        """Return the connection to the old server, or a no-op stand-in outside an upgrade.

        The connection's file descriptor is read from the environment variable SHARDIS_PREDECESSOR,
        which is then unset.
        """
        descriptor = os.environ.pop(VARIABLE, "")
        if not descriptor:
            return cls(None)
        channel = socket.socket(fileno=int(descriptor))
        channel.set_inheritable(False)
        return cls(channel)

    @property
    def lives(self) -> bool:
        """Whether an upgrade is in progress, with the old server still there to fall back on."""
        return self._channel is not None

    def fetch_state(self) -> bytes:
        """Return the old server's encoded RuntimeState. Raises UpgradeError."""
        assert self._channel is not None
        if not self._has_state:
            raise UpgradeError(OUTDATED)
        try:
            self._channel.send(pack(wants_state=True))
            _, (descriptor,), _, _ = socket.recv_fds(self._channel, PACKET_BYTES_MAX, 1)
            with open(descriptor, "rb") as file:
                return file.read(STATE_BYTES_MAX)
        except OSError, ValueError:
            raise UpgradeError("the running server did not send its runtime settings") from None

    def refuse(self, reason: str) -> None:
        """Log why this new server cannot take over in an upgrade, and tell the old server."""
        logger.critical("Upgrade aborted: %s", reason)
        if self._channel is not None:
            with contextlib.suppress(OSError):
                self._channel.send(pack(error=reason))

    def wait_for_turn(self, config: Config) -> None:
        """Report that this process can take over, and wait for the old server to release the data.

        Raises ListenError if the old server aborts the upgrade.
        """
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
        if "is_transient" not in answer:
            # At this point, the old server takes any packet for success. Our exit makes it resume.
            logger.critical("Upgrade aborted: %s", OUTDATED)
            raise ListenError("none")
        self.since, self.is_transient = answer["since"], answer["is_transient"]

    def forget_unused(self, groups: Iterable[Listeners]) -> None:
        """Close the inherited listening sockets that none of `groups` uses."""
        used = [listener for listeners in groups for listener in listeners.sockets]
        for listener in self.sockets:
            if listener not in used:
                listener.close()

    async def relieve(self) -> None:
        """Tell the old server that this one is serving, and wait for its acknowledgement.

        The old server acknowledges once it has told the init system about this process.
        """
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


def is_transient(config: Config) -> bool:
    """Return whether the server keeps no data on disk, not even from a manual save."""
    files = (Path(config["dir"], name) for name in (config["dbfilename"], MANIFEST))
    return not (config["appendonly"] or config["save"] or any(map(os.path.exists, files)))


def pack(**message: Unpack[Packet]) -> bytes:
    """Encode the keyword arguments as one JSON message of the live upgrade protocol."""
    return json.dumps(message).encode()


def unpack(packet: bytes) -> dict[str, Any]:
    """Decode a packet. Return {} for an empty one, which means that the peer has exited."""
    return dict(json.loads(packet)) if packet else {}
