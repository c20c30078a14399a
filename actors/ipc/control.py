"""Implements the control link: the connection between the router and a child process.

The link is a socket pair that carries the server's internal requests, such as a config change.
Clients' data commands travel separately, over ZeroMQ. The link does not need ZeroMQ, so it also
works during startup and shutdown. End-of-file on it means that the other process has died.

Either end can send a request, or a notification that gets no reply. The format is:

    frame   = length (4 bytes, big endian, of what follows) message
    message = msgpack [kind, number, body]
    kind    = REQUEST, ANSWER (a reply), FAILURE (an error reply) or NOTICE (a notification)
    number  = the request's ID, which its reply repeats; 0 in a notification
"""

from __future__ import annotations

import asyncio
import errno
import inspect
import logging
import os
import select
import socket
import struct
import time
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, cast

import msgpack

from actors.system.redaction import redacted

FRAME_BYTES_MAX: Final = 64 * 1024 * 1024
"""The message size limit. It is about 1,000 times the size of a process's full command stats.

A larger message indicates a bug.
"""
PART_BYTES: Final = 8 * 1024 * 1024
"""The chunk size for data that may exceed FRAME_BYTES_MAX."""
READ_BYTES: Final = 256 * 1024

REQUEST: Final = 0
ANSWER: Final = 1
FAILURE: Final = 2
NOTICE: Final = 3

_LENGTH: Final = struct.Struct(">I")

DISK_ERRORS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EROFS)
"""These errors are not bugs, so a request that fails with one is logged without a traceback."""

_log = logging.getLogger("shardis")

"""The type of the messages that a link sends. See messages.py."""
OnRequest = Callable[[Any], "Any | Awaitable[Any]"]


class ControlClosed(ConnectionError):
    """The peer process has exited or cannot be reached. It may have received the request."""


class ControlFailure(Exception):
    """The peer failed to handle a request. The message is that of the peer's exception."""


class FrameError(ValueError):
    """A message on the control link is malformed, or is larger than FRAME_BYTES_MAX."""


def split_chunks(data: bytes, bytes_max: int = PART_BYTES) -> deque[bytes]:
    """Split data into chunks that each fit in a message. Returns at least one chunk. O(bytes)"""
    return deque(data[at : at + bytes_max] for at in range(0, len(data) or 1, bytes_max))


class Frames:
    """Encodes frames, and decodes them incrementally from a byte stream. Does no I/O."""

    __slots__ = ("_buffer",)

    def __init__(self) -> None:
        self._buffer = bytearray()

    @staticmethod
    def encode(kind: int, number: int, body: Any) -> bytes:
        """Encode a message as length-prefixed msgpack. Raises ValueError if it is too long.

        `kind` is the message type, such as REQUEST. `number` is the request ID, or 0 if none.
        """
        payload: bytes = msgpack.packb(
            (kind, number, body), use_bin_type=True, unicode_errors="surrogateescape"
        )
        if len(payload) > FRAME_BYTES_MAX:
            raise FrameError(f"control message too large ({len(payload)} bytes)")
        return _LENGTH.pack(len(payload)) + payload

    @classmethod
    def encode_answer(cls, number: int, answer: Any) -> bytes:
        """Encode the reply to request `number`, or a failure frame if the reply is too long."""
        try:
            return cls.encode(ANSWER, number, answer)
        except ValueError as error:
            _log.error("Cannot reply to a control request: %s", error)
            return cls.encode(FAILURE, number, str(error))

    def feed(self, data: bytes | bytearray | memoryview) -> list[tuple[int, int, Any]]:
        """Buffer `data`, and return each message that is now complete as (kind, number, body).

        `kind` is the message type, and `number` matches a reply to its request (0 for a
        notification). O(bytes). Raises FrameError.
        """
        buffer = self._buffer
        buffer += data
        messages: list[tuple[int, int, Any]] = []
        start = 0
        while len(buffer) - start >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer, start)
            if length > FRAME_BYTES_MAX:
                raise FrameError(f"control frame too large ({length} bytes)")
            end = start + _LENGTH.size + length
            if len(buffer) < end:
                break
            messages.append(_decode(bytes(buffer[start + _LENGTH.size : end])))
            start = end
        del buffer[:start]
        return messages


def _await_socket(end: int, event: int, deadline: float) -> None:
    waiting = select.poll()
    waiting.register(end, event)
    if not waiting.poll(max(0.0, deadline - time.monotonic()) * 1000):
        raise ControlClosed("the peer process is not responding")


def _write_now(end: int, data: bytes, deadline: float) -> None:
    rest = memoryview(data)
    while rest:
        _await_socket(end, select.POLLOUT, deadline)
        rest = rest[os.write(end, rest) :]


def _read_now(end: int, deadline: float) -> bytes:
    _await_socket(end, select.POLLIN, deadline)
    data = os.read(end, READ_BYTES)
    if not data:
        raise ControlClosed("the peer process has exited")
    return data


def _decode(payload: bytes) -> tuple[int, int, Any]:
    try:
        message = msgpack.unpackb(
            payload, raw=False, strict_map_key=False, unicode_errors="surrogateescape"
        )
    except Exception as error:
        raise FrameError("control frame is not valid msgpack") from error
    match message:
        case [int(kind), int(number), body] if REQUEST <= kind <= NOTICE:
            return kind, number, body
    raise FrameError("malformed control frame")


def _failed(error: Exception) -> asyncio.Future[Any]:
    """Return a future that has already failed, for a request that could not be sent."""
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    future.set_exception(error)
    future.exception()  # suppress asyncio's "never retrieved" warning
    return future


class ControlLink[M: Mapping[str, object]](asyncio.Protocol):
    """One end of the request/reply connection between the router and a child process.

    `on_request` is called with each incoming request or notification, in arrival order. It returns
    the reply, or an awaitable of it. Later messages do not wait for that awaitable. `on_close` is
    called once, when the link closes.
    """

    def __init__(
        self, on_request: OnRequest | None = None, on_close: Callable[[], None] | None = None
    ) -> None:
        self._on_request = on_request
        self._on_close = on_close
        # Called before each frame is sent, so that the owner can update shared memory first.
        # `request_now` does not call it, nor does a request for stats, which reveals nothing.
        self.before_send: Callable[[], None] = lambda: None
        self._frames = Frames()
        # Messages received but not yet handled. `request_now` can leave some here, and the next
        # read must not overtake them.
        self._arrived: deque[tuple[int, int, Any]] = deque()
        self._transport: asyncio.Transport | None = None
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._number = 0
        self._tasks: set[asyncio.Future[Any]] = set()
        self._closed = False
        self._ended = asyncio.Event()

    @classmethod
    async def connect(
        cls,
        end: socket.socket,
        on_request: OnRequest | None = None,
        on_close: Callable[[], None] | None = None,
    ) -> ControlLink[M]:
        """Return a new link over `end`, one end of a socket pair. The link owns the socket."""
        end.setblocking(False)
        loop = asyncio.get_running_loop()
        _, link = await loop.create_connection(lambda: cls(on_request, on_close), sock=end)
        return link

    @property
    def closed(self) -> bool:
        return self._closed

    def start_request(self, message: M) -> asyncio.Future[Any]:
        """Send a request at once, and return a future for its reply.

        The future can fail with ControlFailure or ControlClosed.
        """
        if self._closed or self._transport is None:
            return _failed(ControlClosed("the control link is closed"))
        try:
            number, frame = self._next_request(message)
        except ControlFailure as error:
            return _failed(error)
        if message.get("op") == "stats":
            self._transport.write(frame)
        else:
            self._write(frame)
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._waiting[number] = future
        future.add_done_callback(lambda _: self._waiting.pop(number, None))
        return future

    def _next_request(self, message: M) -> tuple[int, bytes]:
        """Assign a request the next number, and return that number and the encoded frame.

        Raises ControlFailure if the message is too long.
        """
        self._number += 1
        try:
            return self._number, Frames.encode(REQUEST, self._number, message)
        except ValueError as error:
            raise ControlFailure(str(error)) from None

    async def request(self, message: M, timeout: float | None = None) -> Any:  # noqa: ASYNC109
        """Send a request and return its reply.

        Raises ControlClosed, ControlFailure, TimeoutError.
        """
        if timeout is None:
            return await self.start_request(message)
        async with asyncio.timeout(timeout):
            return await self.start_request(message)

    def request_now(self, message: M, on_request: OnRequest, seconds_max: float) -> Any:
        """Send a request and block until its reply arrives, for callers that cannot await.

        The peer may send its own requests meanwhile. `on_request` must return the reply to each, or
        NotImplemented to leave it for the link's usual handler after this call.

        Raises ControlFailure if the request fails, and ControlClosed if the link is unavailable or
        `seconds_max` passes.
        """
        if self._closed or self._transport is None or self._transport.get_write_buffer_size():
            raise ControlClosed("the control link is not available for a synchronous request")
        end = self._transport.get_extra_info("socket").fileno()
        deadline = time.monotonic() + seconds_max
        wanted, frame = self._next_request(message)
        try:
            _write_now(end, frame, deadline)
            while True:
                messages = self._frames.feed(_read_now(end, deadline))
                for at, (kind, number, body) in enumerate(messages):
                    if kind in (ANSWER, FAILURE) and number == wanted:
                        self._arrived.extend(messages[at + 1 :])
                        if kind == FAILURE:
                            raise ControlFailure(str(body))
                        return body
                    answer = on_request(body) if kind == REQUEST else NotImplemented
                    if answer is NotImplemented:  # notifications also wait until after this call
                        self._arrived.append((kind, number, body))
                    else:
                        _write_now(end, Frames.encode_answer(number, answer), deadline)
        finally:
            if self._arrived:
                asyncio.get_event_loop().call_soon(self._receive_all)

    def notify(self, message: M) -> None:
        """Send a notification. It is silently dropped if the peer has exited."""
        try:
            self._write(Frames.encode(NOTICE, 0, message))
        except ValueError as error:
            _log.error("Cannot send control message %r: %s", message["op"], error)

    def close(self) -> None:
        """Start closing the link. The `on_close` callback runs once it is closed."""
        if self._transport is not None:
            self._transport.close()

    async def wait_closed(self) -> None:
        """Wait until the link is closed, by either end."""
        await self._ended.wait()

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not instances of asyncio's classes.
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        try:
            self._arrived.extend(self._frames.feed(data))
        except FrameError:
            _log.exception("The control link is broken")
            assert self._transport is not None
            self._transport.abort()
            return
        self._receive_all()

    def connection_lost(self, exc: Exception | None) -> None:
        self._closed = True
        self._ended.set()
        waiting, self._waiting = self._waiting, {}
        for future in waiting.values():
            if not future.done():
                future.set_exception(ControlClosed("the peer process has exited"))
                future.exception()  # suppress the warning if the request is no longer awaited
        for task in self._tasks:
            task.cancel()
        if self._on_close is not None:
            self._on_close()

    def _receive_all(self) -> None:
        while self._arrived:
            self._receive(*self._arrived.popleft())

    def _receive(self, kind: int, number: int, body: Any) -> None:
        if kind in (ANSWER, FAILURE):
            future = self._waiting.pop(number, None)
            if future is None or future.done():
                return  # the request timed out or was cancelled
            if kind == ANSWER:
                future.set_result(body)
            else:
                future.set_exception(ControlFailure(str(body)))
            return
        if self._on_request is None:
            self._write_failure(kind, number, "this control link has no request handler")
            return
        try:
            result = self._on_request(body)
        except Exception as error:
            self._fail(kind, number, body, error)
            return
        if isinstance(result, asyncio.Future):  # a callback will do, which saves a task
            self._tasks.add(result)
            result.add_done_callback(partial(self._finished, kind, number, body))
        elif inspect.isawaitable(result):
            task = asyncio.ensure_future(self._finish(kind, number, body, result))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        else:
            self._write_answer(kind, number, result)

    async def _finish(self, kind: int, number: int, body: Any, result: Awaitable[Any]) -> None:
        try:
            answer = await result
        except asyncio.CancelledError:
            self._write_failure(kind, number, "cancelled")
            raise
        except Exception as error:
            self._fail(kind, number, body, error)
        else:
            self._write_answer(kind, number, answer)

    def _finished(self, kind: int, number: int, body: Any, result: asyncio.Future[Any]) -> None:
        """Reply to request `number` with the value or exception of the finished future `result`."""
        self._tasks.discard(result)
        try:
            answer = result.result()
        except asyncio.CancelledError:
            self._write_failure(kind, number, "cancelled")
        except Exception as error:
            self._fail(kind, number, body, error)
        else:
            self._write_answer(kind, number, answer)

    def _fail(self, kind: int, number: int, body: Any, error: Exception) -> None:
        operation = body.get("op") if isinstance(body, dict) else None
        text = str(error)
        if isinstance(error, ControlClosed):
            _log.debug("Control request %r aborted: %s", operation, error)
        elif isinstance(error, OSError) and error.errno in DISK_ERRORS:
            _log.warning("Control request %r failed: %s", operation, error)
        else:
            _log.error("Control request %r failed", operation, exc_info=error)
            text = redacted(text)  # the requester may log it
        self._write_failure(kind, number, f"{type(error).__name__}: {text}")

    def _write_answer(self, kind: int, number: int, answer: Any) -> None:
        if kind == REQUEST:
            self._write(Frames.encode_answer(number, answer))

    def _write_failure(self, kind: int, number: int, text: str) -> None:
        if kind == REQUEST:
            self._write(Frames.encode(FAILURE, number, text))

    def _write(self, frame: bytes) -> None:
        if not self._closed and self._transport is not None:
            self.before_send()
            self._transport.write(frame)
