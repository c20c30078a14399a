"""Encode and decode the messages between workers and shards, independently of the code under test.

A worker's request message contains `Run`s, each with one client's consecutive commands. A shard's
reply message contains `Part`s, each with a chunk of the replies to one `Run`. The binary layout is
defined in protocol/envelope.pxd.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

MESSAGE_RUNS = 1
MESSAGE_REPLIES = 2
MESSAGE_READ = 3
MESSAGE_CANCEL = 4
MESSAGE_SUBSCRIBE = 7
MESSAGE_FORWARD = 8
PART_DONE, PART_PARKED, PART_BLOCKED = range(3)
PART_UNBLOCKED = 4
CANCEL_GONE, CANCEL_ENDED, CANCEL_TIMEOUT, CANCEL_ERROR = range(4)
RUN_BULK, RUN_NO_TOUCH, RUN_INTERNAL, RUN_REPLY_OFF = 1, 2, 4, 8
RUN_TRANSACTION, RUN_LOCKS, RUN_PREPARE, RUN_COMMIT, RUN_RELEASE = 16, 32, 64, 128, 256
RUN_AT_ONCE = RUN_LOCKS | RUN_COMMIT | RUN_RELEASE
RUN_ATOMIC, RUN_KEYS, RUN_WAIT = 1024, 2048, 4096
RUN_MULTI, RUN_UNDO = 8192, 16384
PART_BULK, PART_ELSEWHERE = 1, 8
BULK_BYTES_MIN = 65536
FORWARDS = 0xFFFFFFFF
INVALIDATIONS = 0xFFFFFFFE
INVALID_ALL = 2
COUNTER_START = 2**32 - 3  # the IDs of large payloads start here, and soon wrap around

REQUEST_HEADER = struct.Struct("=B3xII12x")  # kind, epoch, runs
RUN = struct.Struct("=IIIIIQIHHBB2x6x")
TRANSACTION = struct.Struct("=QQq")  # id, number, time
COMMAND = struct.Struct("=IIIHH")
REPLY_HEADER = struct.Struct("=BxHIIQq")  # kind, messages answered, epoch, parts, durable, position
CANCEL = struct.Struct("=BB2xIII")  # kind, action, epoch, client, sequence
READ = struct.Struct("=B3xIQ")  # kind, epoch, bytes
PART = struct.Struct("=IIIIIBB2x")
INVALIDATION = struct.Struct("=QQIIB7x")  # changed by, transaction, length, clients, kind
FORWARD_HEADER = struct.Struct("=B3xI")  # kind, epoch
FORWARD = struct.Struct("=qIIIB3x")  # time, length of the channel, of the message, number, kind


def bulk_number(ordinal):
    """Return the wire ID of a connection's `ordinal`th large payload, counting from 1.

    An `ordinal` of 0 means that there is no payload, and returns 0.
    """
    return (COUNTER_START + ordinal) % 2**32 if ordinal else 0


def bulk_ordinal(number, has_bulk):
    return (number - COUNTER_START) % 2**32 if has_bulk else 0


@dataclass(slots=True)
class Run:
    """One client's consecutive commands for one shard: their headers and raw bytes."""

    client: int = 0
    sequence: int = 0
    commands: list[tuple[int, int, int, int, int]] = field(default_factory=list)
    raw: bytes = b""
    bulk: int = 0
    client_id: int = 0
    database: int = 0
    resp: int = 2
    flags: int = 0
    transaction: tuple[int, int, int] | None = None
    watches: int = 0

    def packed(self) -> bytes:
        head = RUN.pack(
            self.client, self.sequence, len(self.raw), bulk_number(self.bulk), 0, self.client_id,
            len(self.commands), self.database, self.flags, self.resp, self.watches,
        )  # fmt: skip
        if self.transaction is not None:
            head += TRANSACTION.pack(*self.transaction)
        return head + b"".join(COMMAND.pack(*command) for command in self.commands) + self.raw


@dataclass(slots=True)
class Part:
    """One chunk of a shard's replies to a batch of consecutive commands from one client."""

    client: int
    sequence: int
    data: bytes
    commands: int
    status: int = PART_DONE
    bulk: int = 0
    unblocked: bool = False  # by CLIENT UNBLOCK
    elsewhere: bool = False  # returned unexecuted, for the worker to run

    def packed(self) -> bytes:
        head = PART.pack(
            self.client, self.sequence, len(self.data), bulk_number(self.bulk), self.commands,
            self.status,
            (PART_BULK if self.bulk else 0) | (PART_UNBLOCKED if self.unblocked else 0)
            | (PART_ELSEWHERE if self.elsewhere else 0),
        )  # fmt: skip
        return head + self.data


def read_run(data: bytes, at: int) -> tuple[Run, int]:
    """Decode the Run (one client's consecutive commands for a shard) at offset `at`.

    Return it with the offset of its end.
    """
    client, sequence, size, bulk, _, client_id, count, database, flags, resp, watches = (
        RUN.unpack_from(data, at)
    )
    at += RUN.size
    bulk = bulk_ordinal(bulk, flags & RUN_BULK)
    transaction = None
    if flags & RUN_TRANSACTION:
        transaction = TRANSACTION.unpack_from(data, at)
        at += TRANSACTION.size
    commands = [COMMAND.unpack_from(data, at + i * COMMAND.size) for i in range(count)]
    at += count * COMMAND.size
    raw = data[at : at + size]
    run = Run(
        client, sequence, commands, raw, bulk, client_id, database, resp, flags,
        transaction, watches,
    )  # fmt: skip
    return run, at + size


def read_requests(data: bytes) -> tuple[int, list[Run]]:
    """Decode a worker's request message, and return (shard epoch, runs).

    The epoch identifies the shard process that the message is meant for. A run is one client's
    consecutive commands.
    """
    kind, epoch, count = REQUEST_HEADER.unpack_from(data)
    assert kind == MESSAGE_RUNS
    at = REQUEST_HEADER.size
    runs = []
    for _ in range(count):
        run, at = read_run(data, at)
        runs.append(run)
    assert at == len(data)
    return epoch, runs


def requests(epoch: int, runs: Sequence[Run]) -> bytes:
    """Encode a worker's message to a shard. Each of `runs` is a batch of one client's commands.

    `epoch` is the shard's start count. A shard drops messages that are meant for another epoch.
    """
    head = REQUEST_HEADER.pack(MESSAGE_RUNS, epoch, len(runs))
    return head + b"".join(run.packed() for run in runs)


def bytes_read(data: bytes) -> int | None:
    """Return how many reply bytes a MESSAGE_READ acknowledges, or None for other messages."""
    return READ.unpack(data)[2] if data[0] == MESSAGE_READ else None


def have_read(epoch: int, size: int) -> bytes:
    """Encode a worker's acknowledgment that it has read another `size` bytes of replies.

    `epoch` is the shard's restart number, which lets it ignore messages for an earlier process.
    """
    return READ.pack(MESSAGE_READ, epoch, size)


def read_replies(data: bytes) -> tuple[int, list[Part]]:
    """Decode a shard's reply message, and return (epoch, reply chunks).

    The epoch identifies the shard process, and changes when the shard restarts.
    """
    kind, _, epoch, count, _, _ = REPLY_HEADER.unpack_from(data)
    assert kind == MESSAGE_REPLIES
    at = REPLY_HEADER.size
    parts = []
    for _ in range(count):
        client, sequence, size, bulk, commands, status, flags = PART.unpack_from(data, at)
        at += PART.size
        bulk = bulk_ordinal(bulk, flags & PART_BULK)
        unblocked, elsewhere = flags & PART_UNBLOCKED != 0, flags & PART_ELSEWHERE != 0
        part = Part(
            client, sequence, data[at : at + size], commands, status, bulk, unblocked, elsewhere
        )
        at += size
        parts.append(part)
    assert at == len(data)
    return epoch, parts


def replies(epoch: int, parts: Iterable[Part], durable: int = 0) -> bytes:
    """Encode the message in which a shard sends the replies `parts` to a worker.

    `epoch` identifies this run of the shard process. `durable` is the fsynced position of the
    shard's AOF, or 0 without an AOF.
    """
    packed = [part.packed() for part in parts]
    return REPLY_HEADER.pack(MESSAGE_REPLIES, 1, epoch, len(packed), durable, 0) + b"".join(packed)


def cancelled(data: bytes) -> int | None:
    """Return the client that a MESSAGE_CANCEL refers to, or None for other messages."""
    return CANCEL.unpack(data)[3] if data[0] == MESSAGE_CANCEL else None


def cancel(epoch: int, client: int, action: int = CANCEL_GONE, sequence: int = 0) -> bytes:
    """Encode a worker's message that tells a shard to cancel a client's waiting commands.

    `epoch` is the shard's restart number. `action` is the reason, which by default is a disconnect.
    Any other reason cancels only one blocked request, the one numbered `sequence`.
    """
    return CANCEL.pack(MESSAGE_CANCEL, action, epoch, client, sequence)


def flushed(transaction: int) -> Part:
    """Return the invalidate-all notice that a shard sends when `transaction` flushes all shards."""
    return Part(INVALIDATIONS, 0, INVALIDATION.pack(0, transaction, 0, 0, INVALID_ALL), 0)


def forward(epoch: int, channel: bytes, message: bytes) -> bytes:
    """Encode the message by which a shard forwards a pub/sub message to a worker.

    `epoch` identifies the shard process that sends it, and changes when the shard restarts.
    """
    entry = FORWARD.pack(0, len(channel), len(message), 0, 0)
    return FORWARD_HEADER.pack(MESSAGE_FORWARD, epoch) + entry + channel + message
