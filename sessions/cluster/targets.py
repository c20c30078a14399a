"""MIGRATE's other side: the servers that are given keys, and what is said to them.

Contract
1. `Migration.parse` refuses what redis-server refuses, in its order and words.
2. `migrate` is the whole command. It reads the keys from their `Source`, which keeps them as they
   are until it deletes those that the target has acknowledged, and none else.
3. A connection serves one command at a time. Idle ones are kept for IDLE_SECONDS, IDLE_MAX at most.
4. How it waits is its `Waits`: `LoopWaits` lets the process go on. `BlockingWaits` holds it up, for
   a script that is in the middle of a shard; no coroutine here waits for anything else, so
   `finish_now` can run it to its end.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from protocol.errors import NOT_INTEGER, SYNTAX, CommandError
from protocol.numbers import parse_int64
from protocol.requests import encode
from sessions.cluster.tunnel import Tunnel

IDLE_SECONDS: Final = 10.0
IDLE_MAX: Final = 64
TIMEOUT_MS: Final = 1000  # if none, or none that makes sense, is given
TIMEOUT_MS_MAX: Final = 1 << 40
PIECE_BYTES: Final = 64 * 1024
"""So much has to be taken within the timeout, and so has each reply to come."""
LINE_BYTES_MAX: Final = 64 * 1024
OPTIONS_AT: Final = 6

NO_KEY: Final = b"+NOKEY\r\n"
OK: Final = b"+OK\r\n"
TWO_KEYS: Final = (
    b"ERR When using MIGRATE KEYS option, the key argument must be set to the empty string"
)
UNREACHABLE: Final = b"IOERR error or timeout connecting to the client"
BROKEN: Final = b"IOERR error or timeout %b to target instance"
REFUSED: Final = b"ERR Target instance replied with error: "
TOO_NEW: Final = b"-ERR DUMP payload version or checksum are wrong"
"""What a server answers that is older than the format of the values."""

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Migration:
    """What a MIGRATE asks for."""

    host: bytes
    port: bytes
    keys: Sequence[bytes]
    database: int
    timeout_ms: int
    copy: bool
    replace: bool
    credentials: tuple[bytes, ...]  # of AUTH; or none

    @classmethod
    def parse(cls, args: Sequence[bytes]) -> Migration:
        """Read the arguments, the command's name among them. Raises CommandError."""
        flags = {b"COPY": False, b"REPLACE": False}
        credentials: tuple[bytes, ...] = ()
        keys: Sequence[bytes] = args[3:4]
        at = OPTIONS_AT
        while at < len(args):
            word = args[at].upper()
            if word in flags:
                flags[word] = True
            elif word in (b"AUTH", b"AUTH2"):
                count = 1 if word == b"AUTH" else 2
                credentials = tuple(args[at + 1 : at + 1 + count])
                if len(credentials) < count:
                    raise CommandError(SYNTAX)
                at += count
            elif word == b"KEYS":
                if args[3]:
                    raise CommandError(TWO_KEYS)
                keys = args[at + 1 :]
                break
            else:
                raise CommandError(SYNTAX)
            at += 1
        timeout_ms, database = parse_int64(args[5]), parse_int64(args[4])
        if timeout_ms is None or database is None:
            raise CommandError(NOT_INTEGER)
        return cls(
            host=args[1],
            port=args[2],
            keys=keys,
            database=database,
            timeout_ms=min(timeout_ms, TIMEOUT_MS_MAX) if timeout_ms > 0 else TIMEOUT_MS,
            copy=flags[b"COPY"],
            replace=flags[b"REPLACE"],
            credentials=credentials,
        )

    def greetings(self) -> list[bytes]:
        """What the target is to hear first."""
        return [encode([b"AUTH", *self.credentials])] if self.credentials else []


@dataclass(frozen=True, slots=True)
class Value:
    """A key on its way."""

    key: bytes
    expire_ms: int  # Unix time; 0: never
    payload: bytes | memoryview  # as DUMP gives it

    @classmethod
    def of(cls, key: bytes, dumped: bytes) -> Value:
        """From what persistence.dump.dump_to_send gives. O(1)"""
        return cls(key, int.from_bytes(dumped[:8], "little"), memoryview(dumped)[8:])


class Source(Protocol):
    """Where the keys are."""

    async def has_any(self, keys: Sequence[bytes]) -> bool:
        """Whether one of them exists now. It is no use of the key."""

    async def read(self, keys: Sequence[bytes], older: bool) -> list[Value]:
        """Those of the keys that exist; `older`: in a format that Redis 7.0 reads.

        From the first call on they stay as they are, unless they are only copied.
        """

    async def delete(self, keys: Sequence[bytes]) -> None:
        """Delete keys that have arrived: one change, logged as DEL."""


class Waits(Protocol):
    """How a process waits for a socket. All raise OSError; TimeoutError is one."""

    async def connect(self, host: bytes, port: int, timeout_ms: int) -> socket.socket: ...
    async def send(self, target: socket.socket, data: Any, timeout_ms: int) -> None: ...
    async def receive(self, target: socket.socket, timeout_ms: int) -> bytes: ...


class LoopWaits:
    """The event loop goes on meanwhile."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop

    async def connect(self, host: bytes, port: int, timeout_ms: int) -> socket.socket:
        async with asyncio.timeout(timeout_ms / 1000):
            problem: OSError = OSError("no address")
            for family, kind, protocol, _, address in await self._addresses(host, port):
                opened = socket.socket(family, kind | socket.SOCK_NONBLOCK, protocol)
                try:
                    await self.loop.sock_connect(opened, address)
                except OSError as error:
                    opened.close()
                    problem = error
                except BaseException:
                    opened.close()
                    raise
                else:
                    return opened
            raise problem

    async def _addresses(self, host: bytes, port: int) -> list[Any]:
        if not host:
            raise OSError("empty host name")
        with contextlib.suppress(socket.gaierror):  # a name, which takes a thread to look up
            return socket.getaddrinfo(
                host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST
            )
        return list(await self.loop.getaddrinfo(host, port, type=socket.SOCK_STREAM))

    async def send(self, target: socket.socket, data: Any, timeout_ms: int) -> None:
        async with asyncio.timeout(timeout_ms / 1000):
            await self.loop.sock_sendall(target, data)

    async def receive(self, target: socket.socket, timeout_ms: int) -> bytes:
        async with asyncio.timeout(timeout_ms / 1000):
            return await self.loop.sock_recv(target, PIECE_BYTES)


class BlockingWaits:
    """Nothing else happens in the process meanwhile."""

    async def connect(self, host: bytes, port: int, timeout_ms: int) -> socket.socket:
        return socket.create_connection((host.decode("latin-1"), port), timeout_ms / 1000)

    async def send(self, target: socket.socket, data: Any, timeout_ms: int) -> None:
        target.settimeout(timeout_ms / 1000)
        target.sendall(data)

    async def receive(self, target: socket.socket, timeout_ms: int) -> bytes:
        target.settimeout(timeout_ms / 1000)
        return target.recv(PIECE_BYTES)


def finish_now(command: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never waits, as its `Waits` is `BlockingWaits`."""
    try:
        command.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    command.close()
    raise AssertionError("a synchronous command awaited the event loop")


class Broken(Exception):
    """The connection to a target is of no use any more."""

    def __init__(self, doing: bytes, problem: OSError) -> None:
        super().__init__(doing)
        self.doing = doing
        self.may_retry = not isinstance(problem, TimeoutError)


class Target:
    """A connection to a server that is given keys."""

    def __init__(
        self,
        address: tuple[bytes, bytes],
        opened: socket.socket,
        waits: Waits,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.address = address
        self.socket = opened
        self._send: Callable[[Any, int], Awaitable[None]] = partial(waits.send, opened)
        self._receive: Callable[[int], Awaitable[bytes]] = partial(waits.receive, opened)
        if tls is not None:
            tunnel = Tunnel(tls, self._send, self._receive)
            self._send, self._receive = tunnel.send, tunnel.receive
        self.database = -1  # that is selected there; -1: nobody knows
        self.older = False  # it reads values as Redis 7.0 writes them
        self.idle_since = 0.0
        self.received = bytearray()
        self.node: bytes | None = None  # its id in a cluster; b"": it has none, or does not say

    async def send(self, requests: Sequence[bytes | memoryview], timeout_ms: int) -> None:
        """Send all of this. Raises Broken."""
        try:
            for piece in pieces(requests):
                await self._send(piece, timeout_ms)
        except OSError as error:
            raise Broken(b"writing", error) from error

    async def line(self, timeout_ms: int) -> bytes:
        """The next reply, which has one line, without its end. Raises Broken."""
        try:
            while (end := self.received.find(b"\n")) < 0:
                data = await self._receive(timeout_ms)
                if not data or len(self.received) > LINE_BYTES_MAX:
                    raise ConnectionResetError
                self.received += data
        except OSError as error:
            raise Broken(b"reading", error) from error
        line = bytes(self.received[:end])
        del self.received[: end + 1]
        return line.removesuffix(b"\r")

    async def identify(self, migration: Migration) -> bytes:
        """Its id, if it is a node of a cluster; else b"". Raises Broken."""
        if self.node is None:
            timeout_ms = migration.timeout_ms
            await self.send([*migration.greetings(), encode([b"CLUSTER", b"MYID"])], timeout_ms)
            for _ in migration.greetings():
                await self.line(timeout_ms)
            is_node = (await self.line(timeout_ms)).startswith(b"$")
            self.node = await self.line(timeout_ms) if is_node else b""
        return self.node


def pieces(parts: Sequence[bytes | memoryview]) -> Iterator[bytes | bytearray | memoryview]:
    """The same bytes, PIECE_BYTES or less at a time; large ones are not copied."""
    small = bytearray()
    for part in parts:
        if len(small) + len(part) <= PIECE_BYTES:
            small += part
            continue
        if small:
            yield small
            small = bytearray()
        view = memoryview(part)
        for at in range(0, len(view), PIECE_BYTES):
            yield view[at : at + PIECE_BYTES]
    if small:
        yield small


class Targets:
    """The connections of one process. `call_later` is the event loop's."""

    def __init__(
        self, waits: Waits, call_later: Callable[[float, Callable[[], None]], Any]
    ) -> None:
        self.waits = waits
        self.call_later = call_later
        self.tls: Callable[[], ssl.SSLContext | None] = lambda: None  # for a new connection
        self.idle: list[Target] = []  # the one that was used last is the last

    def find(self, migration: Migration) -> Target | None:
        """The idle connection that `take` would give. O(connections)"""
        address = migration.host, migration.port
        return next((one for one in reversed(self.idle) if one.address == address), None)

    async def take(self, migration: Migration) -> Target:
        """A connection to its target, an idle one if there is any. Raises CommandError."""
        idle = self.find(migration)
        if idle is not None:
            self.idle.remove(idle)
            return idle
        try:
            tls = self.tls()
            opened = await self.waits.connect(
                migration.host, port_number(migration.port), migration.timeout_ms
            )
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        except ConnectionError:  # redis-server finds out when it writes
            raise CommandError(BROKEN % b"writing") from None
        except (OSError, UnicodeError, OverflowError, ValueError):
            raise CommandError(UNREACHABLE) from None
        return Target((migration.host, migration.port), opened, self.waits, tls)

    async def node_of(self, migration: Migration) -> bytes:
        """The id of the cluster's node that is the target; b"": it is none. Raises CommandError."""
        while True:
            is_idle = self.find(migration) is not None
            target = await self.take(migration)
            try:
                node = await target.identify(migration)
            except Broken as broken:
                target.socket.close()
                if not (is_idle and broken.may_retry):  # else it may have been closed long ago
                    raise CommandError(BROKEN % broken.doing) from None
            except BaseException:
                target.socket.close()
                raise
            else:
                self.keep(target)
                return node

    def keep(self, target: Target) -> None:
        """Keep a connection for the next command."""
        target.idle_since = time.monotonic()
        if not self.idle:
            self.call_later(IDLE_SECONDS, self._sweep)
        self.idle.append(target)
        if len(self.idle) > IDLE_MAX:
            self.idle.pop(0).socket.close()

    def close(self) -> None:
        """Close all that are idle."""
        while self.idle:
            self.idle.pop().socket.close()

    def _sweep(self) -> None:
        """Close what has been idle for long; due as long as there is anything."""
        now = time.monotonic()
        while self.idle and now - self.idle[0].idle_since >= IDLE_SECONDS:
            self.idle.pop(0).socket.close()
        if self.idle:
            self.call_later(self.idle[0].idle_since + IDLE_SECONDS - now, self._sweep)


def port_number(text: bytes) -> int:
    """What C's atoi makes of it."""
    digits = text.strip()
    end = 0
    while end < len(digits) and digits[end : end + 1].isdigit():
        end += 1
    return int(digits[:end] or b"0")


class Delivery:
    """One attempt to bring keys to a target, and what has come of it."""

    def __init__(
        self, target: Target, migration: Migration, source: Source, *, asking: bool
    ) -> None:
        self.target = target
        self.migration = migration
        self.source = source
        self.asking = asking
        self.arrived: list[bytes] = []
        self.error = b""  # the first one that the target has answered

    async def run(self, values: Sequence[Value]) -> None:
        """Send keys and hear what became of each. Raises Broken."""
        target = self.target
        too_new = await self._exchange(values)
        if too_new:
            target.older = True
            await self._exchange(await self.source.read(too_new, True))
        target.database = -1 if self.error else self.migration.database

    async def _exchange(self, values: Sequence[Value]) -> list[bytes]:
        """The same; the keys that are to be sent again in an older format."""
        target, migration = self.target, self.migration
        requests: list[bytes | memoryview] = []
        greetings = migration.greetings()
        if target.database != migration.database:
            greetings.append(encode([b"SELECT", b"%d" % migration.database]))
        requests += greetings
        now_ms = time.time_ns() // 1_000_000
        sent = [value.key for value in values if not 0 < value.expire_ms < now_ms]
        for value in values:
            if not 0 < value.expire_ms < now_ms:
                requests += self._restore(value, now_ms)
        await target.send(requests, migration.timeout_ms)
        answers = [await target.line(migration.timeout_ms) for _ in greetings]
        refusal = next((answer for answer in answers if answer.startswith(b"-")), b"")
        too_new = []
        for key in sent:
            answer = await target.line(migration.timeout_ms)
            problem = refusal or (answer if answer.startswith(b"-") else b"")
            if not problem:
                self.arrived.append(key)
            elif problem == TOO_NEW and not target.older:
                too_new.append(key)
            else:
                self.error = self.error or REFUSED + problem[1:]
        return too_new

    def _restore(self, value: Value, now_ms: int) -> list[bytes | memoryview]:
        """The RESTORE of a value, whose payload is not copied."""
        name = b"RESTORE-ASKING" if self.asking else b"RESTORE"
        ttl = b"%d" % (max(value.expire_ms - now_ms, 1) if value.expire_ms else 0)
        replace = b"$7\r\nREPLACE\r\n" if self.migration.replace else b""
        head = b"*%d\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$%d\r\n" % (
            *(5 if replace else 4, len(name), name, len(value.key), value.key),
            *(len(ttl), ttl, len(value.payload)),
        )
        return [head, value.payload, b"\r\n" + replace]


async def migrate(targets: Targets, migration: Migration, source: Source, *, asking: bool) -> bytes:
    """Move keys, or copy them; the raw reply. Raises CommandError.

    `asking`: they may be of a slot that the target, a node of a cluster, is about to take over.
    """
    if targets.find(migration) is None and await source.has_any(migration.keys):
        # Before the keys are locked: who can't be reached holds up nobody.
        targets.keep(await targets.take(migration))
    known = targets.find(migration)
    values = await source.read(migration.keys, known is not None and known.older)
    if not values:
        return NO_KEY
    may_retry = True
    while True:
        target = await targets.take(migration)
        delivery = Delivery(target, migration, source, asking=asking)
        error = b""
        try:
            await delivery.run(values)
        except Broken as broken:
            target.socket.close()
            nothing_heard = not delivery.arrived and not delivery.error
            if may_retry and broken.may_retry and nothing_heard:
                may_retry = False  # an idle connection may have been closed long ago
                continue
            error = BROKEN % broken.doing
        except BaseException:
            target.socket.close()
            raise
        else:
            targets.keep(target)
        if delivery.arrived and not migration.copy:
            await source.delete(delivery.arrived)
        if delivery.error or error:
            raise CommandError(delivery.error or error)
        return OK
