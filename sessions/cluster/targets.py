"""Implements the sending side of MIGRATE: connects to target servers and transfers the keys.

`migrate` runs the whole command:

1. It reads the keys from a `Source`, which stops other clients from changing them.
2. It sends them to the target with RESTORE, over a connection that no other command is using.
3. It returns the connection to a pool, which keeps up to IDLE_MAX of them for IDLE_SECONDS.
4. Unless COPY was given, it deletes exactly the keys that the target has acknowledged.

All socket I/O goes through a `Waits` object. Normally that is `LoopWaits`, which lets the process
serve other clients meanwhile. A script that runs in a shard uses `BlockingWaits` instead. The
coroutines here then never suspend, so `finish_now` can run them without an event loop.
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
from typing import Any, Final, Protocol

from protocol.client.redaction import login_error
from protocol.client.requests import encode
from protocol.errors import NOT_INTEGER, SYNTAX, CommandError
from protocol.numbers import parse_int64
from sessions.cluster.tunnel import Tunnel

IDLE_SECONDS: Final = 10.0
IDLE_MAX: Final = 64
TIMEOUT_MS: Final = 1000  # the default, if the given timeout is not positive
TIMEOUT_MS_MAX: Final = 1 << 40
PIECE_BYTES: Final = 64 * 1024
"""Data is sent in chunks of this size. MIGRATE's timeout applies to each chunk and each read."""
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
"""The error from a target that is too old for the payload's RDB version."""


@dataclass(frozen=True, slots=True)
class Migration:
    """The parsed arguments of MIGRATE."""

    host: bytes
    port: bytes
    keys: Sequence[bytes]
    database: int
    timeout_ms: int
    copy: bool
    replace: bool
    credentials: tuple[bytes, ...]  # AUTH's arguments, or empty

    @classmethod
    def parse(cls, args: Sequence[bytes]) -> Migration:
        """Parse a whole MIGRATE command, including its name.

        Raises CommandError, with the same checks and messages as Redis, in the same order.
        """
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
        """Return the commands to send first: AUTH, if there are credentials."""
        return [encode([b"AUTH", *self.credentials])] if self.credentials else []


@dataclass(frozen=True, slots=True)
class Value:
    """A key with its expiry time and serialized value, for MIGRATE to send to another server."""

    key: bytes
    expire_ms: int  # Unix time in milliseconds, or 0 if the key has no TTL
    payload: bytes | memoryview  # in DUMP's format

    @classmethod
    def of(cls, key: bytes, dumped: bytes) -> Value:
        """Build a Value from `dumped`: an 8-byte expiry time, followed by the DUMP payload. O(1)

        This is the format of `dump_to_send` in persistence/rdb/dump.
        """
        return cls(key, int.from_bytes(dumped[:8], "little"), memoryview(dumped)[8:])


class Source(Protocol):
    """Provides the keys that MIGRATE sends."""

    async def has_any(self, keys: Sequence[bytes]) -> bool:
        """Whether any of the keys exists on this server. This does not count as an access."""

    async def read(self, keys: Sequence[bytes], older: bool) -> list[Value]:
        """Serialize those of `keys` that exist. With `older`, use a format that Redis 7.0 reads.

        Other clients must then be unable to change the keys until MIGRATE ends, unless it has the
        COPY option.
        """

    async def delete(self, keys: Sequence[bytes]) -> None:
        """Delete `keys` from this server, after MIGRATE's target has acknowledged them.

        This is a single write, which is propagated as DEL.
        """


class Waits(Protocol):
    """Socket I/O with timeouts. All methods raise OSError, which includes TimeoutError."""

    async def connect(self, host: bytes, port: int, timeout_ms: int) -> socket.socket: ...
    async def send(self, target: socket.socket, data: Any, timeout_ms: int) -> None: ...
    async def receive(self, target: socket.socket, timeout_ms: int) -> bytes: ...


class LoopWaits:
    """Connects to, writes to and reads from MIGRATE targets without blocking the event loop."""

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
        with contextlib.suppress(socket.gaierror):  # a hostname, which needs a thread to resolve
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
    """Does MIGRATE's socket I/O with blocking calls, for a script that runs in a shard.

    The methods are coroutines, but never suspend: they block the whole process.
    """

    async def connect(self, host: bytes, port: int, timeout_ms: int) -> socket.socket:
        return socket.create_connection((host.decode("latin-1"), port), timeout_ms / 1000)

    async def send(self, target: socket.socket, data: Any, timeout_ms: int) -> None:
        target.settimeout(timeout_ms / 1000)
        target.sendall(data)

    async def receive(self, target: socket.socket, timeout_ms: int) -> bytes:
        target.settimeout(timeout_ms / 1000)
        return target.recv(PIECE_BYTES)


def finish_now[T](command: Coroutine[Any, Any, T]) -> T:
    """Run the coroutine `command` to completion without an event loop, and return its result.

    It must never suspend, so its I/O must use `BlockingWaits`.
    """
    try:
        command.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    command.close()
    raise AssertionError("a synchronous command awaited the event loop")


class Broken(Exception):
    """The connection to MIGRATE's target server has failed, and must be closed."""

    def __init__(self, doing: bytes, problem: OSError) -> None:
        super().__init__(doing)
        self.doing = doing
        self.may_retry = not isinstance(problem, TimeoutError)


class Target:
    """A connection to a MIGRATE target."""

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
        self.database = -1  # the selected database, or -1 if unknown
        self.older = False  # the target needs Redis 7.0's payload format
        self.idle_since = 0.0
        self.received = bytearray()
        self.node: bytes | None = None  # the cached result of `identify`

    async def send(self, requests: Sequence[bytes | memoryview], timeout_ms: int) -> None:
        """Send requests to the target server. Raises Broken on a socket error or timeout."""
        try:
            for piece in pieces(requests):
                await self._send(piece, timeout_ms)
        except OSError as error:
            raise Broken(b"writing", error) from error

    async def line(self, timeout_ms: int) -> bytes:
        """Read a one-line reply, without its line ending. Raises Broken."""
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
        """Return the cluster node ID of MIGRATE's target server, or b"" if it refuses CLUSTER MYID.

        `migration` supplies the credentials and the timeout. Raises Broken if the connection fails.
        """
        if self.node is None:
            timeout_ms = migration.timeout_ms
            await self.send([*migration.greetings(), encode([b"CLUSTER", b"MYID"])], timeout_ms)
            for _ in migration.greetings():
                await self.line(timeout_ms)
            is_node = (await self.line(timeout_ms)).startswith(b"$")
            self.node = await self.line(timeout_ms) if is_node else b""
        return self.node


def pieces(parts: Sequence[bytes | memoryview]) -> Iterator[bytes | bytearray | memoryview]:
    """Regroup data into chunks of at most PIECE_BYTES, without copying large parts."""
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
    """One process's pool of connections to MIGRATE targets.

    `call_later` is the event loop's method of that name. It schedules the closing of idle
    connections.
    """

    def __init__(
        self, waits: Waits, call_later: Callable[[float, Callable[[], None]], Any]
    ) -> None:
        self.waits = waits
        self.call_later = call_later
        self.tls: Callable[[], ssl.SSLContext | None] = lambda: None  # None means plain TCP
        self.idle: list[Target] = []  # least recently used first

    def find(self, migration: Migration) -> Target | None:
        """Return an idle connection to the target, or None. It stays in the pool. O(connections)"""
        address = migration.host, migration.port
        return next((one for one in reversed(self.idle) if one.address == address), None)

    async def take(self, migration: Migration) -> Target:
        """Take an idle connection to the target, or open a new one. Raises CommandError."""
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
        except ConnectionError:  # redis-server detects this only when it writes
            raise CommandError(BROKEN % b"writing") from None
        except OSError, UnicodeError, OverflowError, ValueError:
            raise CommandError(UNREACHABLE) from None
        return Target((migration.host, migration.port), opened, self.waits, tls)

    async def node_of(self, migration: Migration) -> bytes:
        """Return the cluster node ID of the server that a MIGRATE sends its keys to.

        Return b"" if that server rejects CLUSTER MYID. Raises CommandError.
        """
        while True:
            is_idle = self.find(migration) is not None
            target = await self.take(migration)
            try:
                node = await target.identify(migration)
            except Broken as broken:
                target.socket.close()
                if not (is_idle and broken.may_retry):  # an idle connection may be stale
                    raise CommandError(BROKEN % broken.doing) from None
            except BaseException:
                target.socket.close()
                raise
            else:
                self.keep(target)
                return node

    def keep(self, target: Target) -> None:
        """Return a connection to the pool."""
        target.idle_since = time.monotonic()
        if not self.idle:
            self.call_later(IDLE_SECONDS, self._sweep)
        self.idle.append(target)
        if len(self.idle) > IDLE_MAX:
            self.idle.pop(0).socket.close()

    def close(self) -> None:
        """Close all idle connections."""
        while self.idle:
            self.idle.pop().socket.close()

    def _sweep(self) -> None:
        """Close connections idle for IDLE_SECONDS, and reschedule while any remain."""
        now = time.monotonic()
        while self.idle and now - self.idle[0].idle_since >= IDLE_SECONDS:
            self.idle.pop(0).socket.close()
        if self.idle:
            self.call_later(self.idle[0].idle_since + IDLE_SECONDS - now, self._sweep)


def port_number(text: bytes) -> int:
    """Parse the leading digits of `text` as a port, like C's atoi. Return 0 if there are none."""
    digits = text.strip()
    end = 0
    while end < len(digits) and digits[end : end + 1].isdigit():
        end += 1
    return int(digits[:end] or b"0")


class Delivery:
    """One attempt by MIGRATE to send keys to the target server, and its outcome."""

    def __init__(
        self, target: Target, migration: Migration, source: Source, *, asking: bool
    ) -> None:
        self.target = target
        self.migration = migration
        self.source = source
        self.asking = asking
        self.arrived: list[bytes] = []
        self.error = b""  # the first error that the target returned

    async def run(self, values: Sequence[Value]) -> None:
        """Send the keys, and record the outcome in `arrived` and `error`.

        Keys whose DUMP payload is too new for the target are sent again in Redis 7.0's format.
        Raises Broken if the connection fails.
        """
        target = self.target
        too_new = await self._exchange(values)
        if too_new:
            target.older = True
            await self._exchange(await self.source.read(too_new, True))
        target.database = -1 if self.error else self.migration.database

    async def _exchange(self, values: Sequence[Value]) -> list[bytes]:
        """Send a RESTORE to the target server for each unexpired value, and read the replies.

        Return the keys that must be sent again in an older RDB format.
        """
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
        if migration.credentials and answers[0].startswith(b"-"):
            answers[0] = login_error(answers[0], migration.credentials[-1])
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
        """Encode the RESTORE command for a value, without copying its payload."""
        name = b"RESTORE-ASKING" if self.asking else b"RESTORE"
        ttl = b"%d" % (max(value.expire_ms - now_ms, 1) if value.expire_ms else 0)
        replace = b"$7\r\nREPLACE\r\n" if self.migration.replace else b""
        head = b"*%d\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$%d\r\n" % (
            *(5 if replace else 4, len(name), name, len(value.key), value.key),
            *(len(ttl), ttl, len(value.payload)),
        )
        return [head, value.payload, b"\r\n" + replace]


async def migrate(targets: Targets, migration: Migration, source: Source, *, asking: bool) -> bytes:
    """Run MIGRATE and return its raw reply. Raises CommandError.

    `asking` selects RESTORE-ASKING, for a cluster node that is importing the keys' slot.
    """
    if targets.find(migration) is None and await source.has_any(migration.keys):
        # Connect before locking the keys, so that an unreachable target blocks no other client.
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
