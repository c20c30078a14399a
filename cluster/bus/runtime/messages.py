"""Defines the control messages between the router and the cluster bus process."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypedDict

from actors.ipc.messages import Deliver, Published

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues


def now_ms() -> int:
    return time.monotonic_ns() // 1_000_000


class Report(TypedDict):
    """The router's periodic report of the server's status. The bus responds with a BusStatus."""

    op: Literal["report"]
    status: list[Any]  # ServerStatus


class BusStatus(NamedTuple):
    # When the bus last renewed the server's lease (its time limit for serving keys). It is 0 if
    # there is no lease that a restarted bus process could continue.
    served_at: int = 0
    connections: int = 0
    buffered_bytes: int = 0


class Configure(TypedDict):
    op: Literal["configure"]
    values: ConfigValues
    reload_tls: bool


class Execute(TypedDict):
    """Asks the bus to run a CLUSTER or DEBUG subcommand.

    The response is a pair: the encoded reply, and an error message (b"" on success).
    """

    op: Literal["execute"]
    call: list[Any]  # Call
    wait_seconds: float  # how long to wait for the server to apply the outcome
    status: list[Any]  # ServerStatus


class Adopt(TypedDict):
    op: Literal["adopt"]
    populated_slots: list[int]


class Follow(TypedDict):
    op: Literal["follow"]
    notices: list[list[bytes]]  # see cluster/bus/commands/replicated.py


class ResetStats(TypedDict):
    op: Literal["reset-stats"]


class Publish(TypedDict):
    op: Literal["publish"]
    messages: list[Published]


class Assign(TypedDict):
    """Asks the router to apply this node's role and slot map, as decided by the cluster bus.

    The router must also delete the keys of any slots that the node has lost. The response is a
    ServerStatus.
    """

    op: Literal["assign"]
    assignment: list[Any]  # Assignment


ToBus = Report | Configure | Execute | Adopt | Follow | ResetStats | Publish
ToRouter = Assign | Deliver
