"""Compare the replies and push messages that several clients get from Redis and from shardis.

A script is a sequence of (client number, command) pairs. A test plays it twice:

1. `listen` plays it on Redis, and records what each client receives after each command.
2. `repeat` plays it on the server under test. Output may arrive later there, so after each command
   it waits for as many bytes as Redis sent.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Mapping, Sequence

from tests.support.modules import without_modules
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Server

Script = Sequence[tuple[int, str]]
Heard = list[dict[int, bytes]]

HELLO = re.compile(rb"\$7\r\nversion\r\n\$[0-9]\r\n[0-9.]+\r\n|\$2\r\nid\r\n:[0-9]+\r\n")
GIVE_UP_SECONDS = 5.0
QUIET_SECONDS = 0.02


class Conversation:
    """Flushes `server`, then opens a connection for each client that appears in `script`.

    `script` is a sequence of (client number, command). `places` maps a client number to the server
    that it connects to instead of `server`.
    """

    def __init__(
        self, server: Server, script: Script, resp: int, places: Mapping[int, Server]
    ) -> None:
        with server.client() as upkeep:
            upkeep.call("FLUSHALL")
        self.clients = {
            number: places.get(number, server).client(resp=resp) for number in dict(script)
        }

    def say(self, number: int, call: str) -> None:
        self.clients[number].send(encode(*call.split()))

    def close(self) -> None:
        for client in self.clients.values():
            client.close()


def listen(server: Server, script: Script, resp: int) -> Heard:
    """Send the commands in `script`, and return what each client received after each one.

    `script` lists (client number, command) pairs. The result has one dict per command, from client
    number to the bytes received.
    """
    conversation = Conversation(server, script, resp, {})
    heard: Heard = []
    try:
        with server.client() as witness:
            for number, call in script:
                conversation.say(number, call)
                witness.call("PING")
                witness.call("PING")
                heard.append({
                    listener: mask(client.read_until_quiet(0.001))
                    for listener, client in conversation.clients.items()
                })  # fmt: skip
    finally:
        conversation.close()
    return heard


def repeat(
    server: Server,
    script: Script,
    resp: int,
    expected: Heard,
    alike: Callable[[dict[int, bytes]], object] = lambda heard: heard,
    places: Mapping[int, Server] | None = None,
) -> Heard:
    """Play `script` on `server`, and return the bytes that each client received at each step.

    - `expected`: what `listen` recorded for this script. Each step waits for that many bytes, and
      the script stops at the first step whose output differs.
    - `alike`: normalizes a step's output for that comparison.
    - `places`: maps a client number to a server to connect to instead of `server`.
    """
    conversation = Conversation(server, script, resp, places or {})
    heard: Heard = []
    try:
        for (number, call), wanted in zip(script, expected, strict=True):
            conversation.say(number, call)
            heard.append({
                listener: read_bytes(client, len(wanted[listener]))
                for listener, client in conversation.clients.items()
            })  # fmt: skip
            if alike(heard[-1]) != alike(wanted):
                return heard
        # Add any surplus output to the last step.
        for listener, client in conversation.clients.items():
            heard[-1][listener] += client.read_until_quiet(QUIET_SECONDS)
    finally:
        conversation.close()
    return heard


def mask(heard: bytes) -> bytes:
    """Remove the parts of HELLO's reply that differ between servers: version, ID and modules."""
    return HELLO.sub(b"", without_modules(heard))


def read_bytes(client: RespClient, count: int) -> bytes:
    """Read until `count` bytes have arrived, and return everything that was read.

    A timeout or disconnect ends the read early. The server-specific parts of a HELLO reply are
    removed (see `mask`), and do not count towards `count`.
    """
    received = b""
    deadline = time.monotonic() + GIVE_UP_SECONDS
    while len(mask(received)) < count and time.monotonic() < deadline and not client.closed:
        received += client.read_until_quiet(0.001)
    return mask(received)
