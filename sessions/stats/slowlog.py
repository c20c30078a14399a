"""Keeps one process's slow log and latency monitor. The router merges the data of all processes.

After each command, the process compares its duration with `Monitor.least_us`, and calls
`Monitor.note` only if it was that slow. So a fast command costs just one comparison.

Slow log entries get their IDs from a counter that all processes share. Sorting the merged log by ID
therefore puts it in time order.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.messages import Slowlog
from protocol.introspection.polling import DASHBOARD_CLIENT_NAME, poll_name
from protocol.version import REPORTED

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues, DirectiveName

ARGUMENTS_MAX = 32
ARGUMENT_BYTES_MAX = 128
SAMPLES_MAX = 160
NEVER_US = 1 << 62
REDACTED = b"(redacted)"
DIRECTIVES: Final[tuple[DirectiveName, ...]] = (
    "slowlog-log-slower-than",
    "slowlog-max-len",
    "latency-monitor-threshold",
)
Entry = list[Any]
"""[id, time (s), microseconds, arguments, client id, address, name]"""


def shown(args: Sequence[bytes], lengths: Sequence[int] | None = None) -> list[bytes]:
    """Return a command's arguments for the slow log: truncated, and with passwords redacted.

    If `args` is already truncated, `lengths` has the full length of every argument. O(shown bytes)
    """
    if lengths is None:
        lengths = [len(argument) for argument in args]
    count = len(lengths)
    kept = count if count <= ARGUMENTS_MAX else ARGUMENTS_MAX - 1
    result = [
        argument
        if argument is REDACTED or length <= ARGUMENT_BYTES_MAX
        else b"%b... (%d more bytes)" % (argument[:ARGUMENT_BYTES_MAX], length - ARGUMENT_BYTES_MAX)
        for argument, length in zip(redacted(args[:kept]), lengths, strict=False)
    ]
    if kept < count:
        result.append(b"... (%d more arguments)" % (count - kept))
    return result


def redacted(args: Sequence[bytes]) -> list[bytes]:
    """Return a copy of a command's arguments with passwords redacted.

    CONFIG SET is not covered, because the router redacts that command's arguments itself.
    """
    result = list(args)
    name = args[0].lower()
    if name == b"auth":
        result[1:] = [REDACTED] * (len(result) - 1)
    elif name == b"hello":
        for index, argument in enumerate(args):
            if index >= 2 and argument.lower() == b"auth":
                result[index + 1 : index + 3] = [REDACTED] * len(args[index + 1 : index + 3])
    elif name == b"migrate":
        for index, argument in enumerate(args):
            if index < 6 or argument.lower() not in (b"auth", b"auth2", b"keys"):
                continue
            if argument.lower() == b"keys":
                break
            end = index + (2 if argument.lower() == b"auth" else 3)
            result[index + 1 : end] = [REDACTED] * len(args[index + 1 : end])
    elif name == b"acl" and len(args) > 2:
        action = args[1].lower()
        if action == b"setuser" or (REPORTED.has_74 and action in (b"getuser", b"deluser")):
            result[2:] = [REDACTED] * (len(result) - 2)
    return result


class Latency:
    """The latest SAMPLES_MAX latency samples of each event, keeping the highest in each second."""

    def __init__(self) -> None:
        self.events: dict[str, deque[tuple[int, int]]] = {}  # (Unix time, latency in ms)
        self.highest: dict[str, int] = {}

    def add(self, event: str, milliseconds: int, now: int | None = None) -> None:
        """Record the duration of an event at the Unix time `now` (default: the present). O(1)"""
        now = int(time.time()) if now is None else now
        samples = self.events.setdefault(event, deque(maxlen=SAMPLES_MAX))
        self.highest[event] = max(self.highest.get(event, 0), milliseconds)
        if samples and samples[-1][0] == now:
            samples[-1] = now, max(samples[-1][1], milliseconds)
        else:
            samples.append((now, milliseconds))

    def figures(self) -> dict[str, Any]:
        """Return {event: [highest ms, [(time, ms), ...] oldest first]}."""
        return {
            event: [self.highest[event], list(samples)] for event, samples in self.events.items()
        }

    def reset(self, events: Sequence[str]) -> None:
        """Reset these events, or all events if none is named."""
        for event in events or list(self.events):
            self.events.pop(event, None)
            self.highest.pop(event, None)


class Monitor:
    """One process's slow log and latency samples.

    `next_id` returns the ID for a new slow log entry, which is unique across processes.
    """

    def __init__(self, next_id: Callable[[], int]) -> None:
        self.next_id = next_id
        self.entries: deque[Entry] = deque(maxlen=128)
        self.latency = Latency()
        self.slower_than_us = -1
        self.threshold_ms = 0

    @property
    def least_us(self) -> int:
        """The lower of the slow log's and the latency monitor's thresholds, in microseconds.

        Faster commands are recorded by neither, and need not be passed to `note`.
        """
        slow = self.slower_than_us if self.slower_than_us >= 0 else NEVER_US
        late = self.threshold_ms * 1000 if self.threshold_ms > 0 else NEVER_US
        return min(slow, late)

    def apply(self, settings: ConfigValues) -> None:
        """Apply the slow log and latency monitor directives from `settings`."""
        self.slower_than_us = int(settings["slowlog-log-slower-than"])
        self.threshold_ms = int(settings["latency-monitor-threshold"])
        length = int(settings["slowlog-max-len"])
        if length != self.entries.maxlen:
            self.entries = deque(self.entries, maxlen=length)

    def answer(self, message: Slowlog) -> Any:
        match message["op"]:
            case "slowlog":
                return {"entries": list(self.entries)}
            case "slowlog-reset":
                self.entries.clear()
            case "latency":
                return self.latency.figures()
            case "latency-reset":
                self.latency.reset(message["events"])
        return None

    def note_wait(self, microseconds: int) -> None:
        """Record how long a cross-shard request has waited for locks and busy shards."""
        if 0 < self.threshold_ms * 1000 <= microseconds:
            self.latency.add("cross-shard-wait", microseconds // 1000)

    def note(
        self,
        args: Sequence[bytes],
        microseconds: int,
        client: int,
        address: str = "",
        name: bytes = b"",
        *,
        fast: bool = False,  # whether the command has the FAST flag
        lengths: Sequence[int] | None = None,  # the original lengths, if `args` is truncated
    ) -> bool:
        """Record a command in the slow log and the latency monitor, if it was slow enough.

        Return whether it entered the slow log. `client`, `address` and `name` identify the client.
        O(logged arguments)
        """
        if name == DASHBOARD_CLIENT_NAME and poll_name(args):
            return False
        if self.threshold_ms > 0 and microseconds >= self.threshold_ms * 1000:
            self.latency.add("fast-command" if fast else "command", microseconds // 1000)
        if self.slower_than_us < 0 or microseconds < self.slower_than_us:
            return False
        if args and args[0].lower() == b"exec":
            return False
        if self.entries.maxlen == 0 and REPORTED.has_74:  # Redis 7.2 uses up an ID even then
            return False
        self.entries.append(
            [
                self.next_id(),
                int(time.time()),
                microseconds,
                shown(args, lengths),
                client,
                address,
                name,
            ]
        )
        return True
