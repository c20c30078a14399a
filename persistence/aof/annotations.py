"""Builds and decodes the infrequent comment lines of AOF format 4 (docs/formats.md).

There are two kinds:

- A generation header is written to every shard's AOF, to mark a common point from which recovery
  can start. A generation is the period from one header to the next.
- A redo record (a "debt") holds one shard's part of a cross-shard transaction, so that the part can
  be replayed if that shard missed it.

All other comment lines are written by persistence/aof/log and read by persistence/aof/scanner.
"""

from __future__ import annotations

import binascii
import os
import zlib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from persistence.commit.debts import Debt

FORMAT_GUARD: Final = b"#ERA format 4 needs a newer version of shardis"
"""Makes older versions refuse the AOF. They skip unknown comments, but not an invalid #ERA line."""
UNSEQUENCED: Final = b"#ERA 0 - -"
"""Ends format 4 in the AOF of a server that is down to one shard."""
DATA_BYTES_MAX: Final = 720
"""The most bytes encoded in one #DATA line, so that the line stays under 1,024 bytes in base64."""
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
HEAD_BYTES: Final = 64
PARTICIPANT_BITS: Final = 12
FIRST_RANDOM_ID: Final = 1 << 62


class Position(NamedTuple):
    """A position in one shard's AOF."""

    generation: int  # the generation's ID, or 0 for none; its number in formats before 4
    sequence: int

    @property
    def is_sequenced(self) -> bool:
        return self.generation >= FIRST_RANDOM_ID


class Generation(NamedTuple):
    """A period in the AOFs' history. Every shard marks its start with the same AOF header.

    When a generation begins, all earlier writes are durable, and every earlier cross-shard
    transaction has been either committed or aborted.
    """

    number: int
    id: int
    is_start: bool  # True if a server start began it, False if the shards were already running
    # How far each shard's AOF was durable. Empty if shardctl accepted earlier writes unchecked.
    checkpoint: tuple[Position, ...]

    @classmethod
    def after(
        cls, number: int, positions: Iterable[Sequence[int] | None], *, is_start: bool
    ) -> Generation:
        """Create the generation that follows generation `number`, with a new random ID.

        A generation is a period of writes in the shards' AOFs. `positions` says where each shard's
        AOF currently ends, as (generation ID, sequence number). It has None for a shard whose AOF
        begins with the new generation. `is_start` means that the server is starting up.
        """
        id = FIRST_RANDOM_ID | int.from_bytes(os.urandom(7))
        checkpoint = (
            Position(*position) if position else Position(id, 0) for position in positions
        )
        return cls(number + 1, id, is_start, tuple(checkpoint))

    @classmethod
    def decode(cls, fields: Sequence[Any] | None) -> Generation | None:
        """Rebuild a Generation that was sent between processes as a list. Return None for None."""
        if fields is None:
            return None
        number, id, is_start, checkpoint = fields
        return cls(number, id, is_start, tuple(Position(*position) for position in checkpoint))

    def header(self, sequence: int, stamps: tuple[int, int]) -> Iterator[bytes]:
        """Yield the AOF comment lines that mark where this generation's writes start or resume.

        A generation is a period of writes, and `sequence` is the AOF's current sequence number.
        `stamps` identifies two slot maps: the current one, and a new one that the router is about
        to commit. Each stamp combines a map's version and checksum, or is 0 if there is no such
        map.
        """
        for shard, position in enumerate(self.checkpoint):
            yield b"#CHECKPOINT %d %d %d" % (shard, *position)
        yield b"#MAP %d %d" % stamps
        yield b"#LOG 4 %d %d %d %d" % (self.number, self.id, sequence, self.is_start)


def has_header(path: Path) -> bool:
    """Return whether an incr file starts with the header of a multi-shard AOF. Raises OSError."""
    with path.open("rb") as file:
        head = file.read(HEAD_BYTES)
    return head.startswith(b"#") and b"#CHECKPOINT 0 " in head


def debt_lines(tag: bytes, debt: Debt, assigned: int = 0) -> Iterator[bytes]:
    """Yield the AOF comment lines for `debt`, a transaction's writes that one shard missed.

    That shard is `debt.shard`. Pass b"#REDO" as `tag` if the lines go into its own AOF, or b"#OWE"
    if they go into another shard's.

    With b"#OWE", `assigned` is the sequence number of the last write on `debt.shard`. If recovery
    finds later writes there, it skips the redo, which would overwrite newer data.
    """
    size = 0
    for at in range(0, len(debt.commands), DATA_BYTES_MAX):
        piece = debt.commands[at : at + DATA_BYTES_MAX]
        line = b"#DATA " + binascii.b2a_base64(piece, newline=False)
        size += len(line) + 2
        yield line
    yield b"%b %d %d %d %d %d %d" % (tag, *debt[:4], assigned, size)


def decode_data(lines: bytes) -> bytes:
    """Decode the commands stored in an AOF's base64 #DATA lines. Raises ValueError.

    These lines hold one shard's writes in a transaction, so that recovery can redo them.
    """
    pieces = (line.removeprefix(b"#DATA ") for line in lines.splitlines())
    return b"".join(binascii.a2b_base64(piece, strict_mode=True) for piece in pieces)


def joined(lines: Iterable[bytes]) -> bytes:
    return b"".join(line + b"\r\n" for line in lines)


def standalone(number: int) -> int:
    """Turn a cross-shard transaction's `number` into that of a single-shard transaction.

    The number's low bits count the participating shards, and are set to 1. A restarted shard needs
    this to redo its part of a transaction on its own. That happens when the other shards logged
    their parts in an earlier AOF generation (the period between two #ERA lines).
    """
    return number >> PARTICIPANT_BITS << PARTICIPANT_BITS | 1


def map_checksum(slots: Iterable[Sequence[int]]) -> int:
    """Return a nonzero checksum of a slot map, given as (first, last, shard) ranges."""
    owners = (
        shard.to_bytes(2) * (last + 1 - first) for first, last, shard in sorted(map(tuple, slots))
    )
    return zlib.crc32(b"".join(owners)) or 1


def boot_id() -> bytes:
    """Return the kernel's boot ID, or b"unknown".

    Older AOF formats record it to tell a process crash from a reboot.
    """
    try:
        return BOOT_ID.read_bytes().strip()
    except OSError:
        return b"unknown"
