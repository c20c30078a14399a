"""Defines the I/O interface of the sentinel state machine, for the runtime and the simulation."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Protocol

NEVER: Final = -(2**80)
"""The time of an event that has never happened. Every configurable period has elapsed since."""


@dataclass(frozen=True, slots=True)
class ErrorReply:
    text: str


type Value = str | int | ErrorReply | list[Value] | None


class Connection(Protocol):
    def send(self, words: Sequence[str]) -> None: ...

    def close(self) -> None:
        """Drop the connection. Its receiver gets no further calls."""


class Receiver(Protocol):
    def opened(self, local_ip: str) -> None: ...

    def received(self, value: Value) -> None: ...

    def lost(self) -> None:
        """Handle a connection that broke or could not be established."""


class Environment(Protocol):
    """The interface through which the sentinel state machine does all its I/O.

    No method calls back into the state machine before it returns.
    """

    def now(self) -> int: ...

    def connect(self, ip: str, port: int, receiver: Receiver) -> Connection: ...

    def resolve(self, host: str) -> str:
        """Return the last known IP address of `host`, or "", and refresh it in the background."""

    def save(self) -> bool:
        """Write and fsync the persistent state, and return whether that succeeded."""

    def log(self, level: int, text: str) -> None: ...

    def publish(self, channel: str, text: str) -> None: ...

    def run_script(self, argv: Sequence[str]) -> None: ...

    def crash(self) -> None:
        """Exit immediately, for SENTINEL SIMULATE-FAILURE."""
