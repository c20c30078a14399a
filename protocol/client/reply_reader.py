"""An incremental RESP2 reply parser for our own clients. It needs no compiled extension."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from protocol.client.redaction import without_arguments

LINE_BYTES_MAX: Final = 64 * 1024
NOT_RESP: Final = "the reply is not RESP"


@dataclass(slots=True)
class ReplyReader:
    """Parses RESP2 replies incrementally. Null strings and null arrays become None.

    The `string` and `error` callbacks convert the bytes of string and error replies. An error
    loses the arguments that it quotes, since they may be secrets.
    """

    string: Callable[[bytes], Any]
    error: Callable[[bytes], Any]
    reply_bytes_max: int
    depth_max: int
    _buffer: bytearray = field(default_factory=bytearray)
    _arrays: list[tuple[list[Any], int]] = field(default_factory=list)  # open arrays, with lengths
    _reply_bytes: int = 0  # bytes consumed so far by the incomplete reply

    def feed(self, data: bytes) -> list[Any]:
        """Buffer `data`, and return the replies that are now complete.

        Raises ValueError for invalid or oversized input, after which the reader is unusable.
        """
        buffer, arrays, replies = self._buffer, self._arrays, []
        buffer += data
        while buffer:
            kind, end = chr(buffer[0]), buffer.find(b"\r\n", 0, LINE_BYTES_MAX)
            if kind not in "+-:$*" or (end < 0 and len(buffer) >= LINE_BYTES_MAX):
                raise ValueError(NOT_RESP)
            if end < 0:
                break
            line = bytes(buffer[1:end])
            if kind in ":$*" and not line.removeprefix(b"-").isdigit():
                raise ValueError(NOT_RESP)
            length = int(line) if kind in "$*" else -1
            size = end + 2 + (length + 2 if kind == "$" and length >= 0 else 0)
            if self._reply_bytes + max(size, length) > self.reply_bytes_max:
                raise ValueError("the reply is too large")
            if size > len(buffer):
                break
            value: Any = None
            if kind == "$" and length >= 0:
                if not buffer.startswith(b"\r\n", size - 2):
                    raise ValueError(NOT_RESP)
                value = self.string(bytes(memoryview(buffer)[end + 2 : size - 2]))
            elif kind == "*" and length >= 0:
                value = []
            elif kind == ":":
                value = int(line)
            elif kind == "+":
                value = self.string(line)
            elif kind == "-":
                value = self.error(without_arguments(line))
            del buffer[:size]
            self._reply_bytes += size
            if kind == "*" and length > 0:
                if len(arrays) >= self.depth_max:
                    raise ValueError("the reply is nested too deeply")
                arrays.append((value, length))
                continue
            while arrays:
                items, wanted = arrays[-1]
                items.append(value)
                if len(items) < wanted:
                    break
                value = arrays.pop()[0]
            else:
                replies.append(value)
                self._reply_bytes = 0
        return replies
