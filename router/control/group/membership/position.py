"""Defines the position of a server's data, which tells which server has the newest. No I/O.

Replication offsets alone cannot be compared across different replication IDs. So each new ID in a
sentinel group gets a number, its epoch, that is higher than those of all earlier IDs. A position is
an epoch and an offset, compared in that order.

Each server keeps its position on disk (`Record`) and shows it in INFO, so that the servers can
compare their data even after they have all restarted.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Final

from replication.election.ballot import NONE
from router.config import Config

HISTORIES_MAX: Final = 16
PENDING: Final = "pending"
"""What INFO shows instead of a position while the dataset is loading."""
SHOWN: Final = re.compile(r"epoch=(\d{1,20}),offset=(\d{1,20}),confirmed=(\d{1,20}),replid=(\w+)")
AOF_FILE: Final = re.compile(r"(?P<stem>.*)\.(?P<sequence>\d+)\.(?P<kind>base|incr)\.\w+")

Sizes = Mapping[str, int]
"""The sizes of the AOF files, keyed by their path in the data directory."""


@dataclass(frozen=True, slots=True)
class Position:
    """How recent a server's data is: a replication offset, and the epoch that it belongs to.

    Each new replication ID in a sentinel group gets a higher epoch.
    """

    epoch: int
    # Written to disk only once a second, so it may be too low after a crash. A crashed primary can
    # therefore report a lower offset than its replica, although it has more data.
    offset: int
    # The smaller of `offset` and the last offset that the primary is known to have written to disk.
    # If the primary reports less than this, it really has lost writes.
    confirmed: int
    replid: str

    @classmethod
    def parse(cls, text: str) -> Position | None:
        found = SHOWN.fullmatch(text)
        return cls(int(found[1]), int(found[2]), int(found[3]), found[4]) if found else None

    def __str__(self) -> str:
        return ",".join(f"{name}={value}" for name, value in asdict(self).items())

    @property
    def rank(self) -> tuple[int, int]:
        return self.epoch, self.offset

    def is_ahead_of(self, other: Position) -> bool:
        """Whether this position certainly includes writes that `other` lacks."""
        return (self.epoch, self.confirmed) > other.rank


@dataclass(frozen=True, slots=True)
class Record:
    """The state that a server in a sentinel group keeps on disk across restarts.

    After a restart, it tells the server how recent its data is compared to the other servers'.
    """

    id: str = field(default_factory=lambda: os.urandom(20).hex())  # unique to this server
    epochs: Mapping[str, int] = field(default_factory=dict)  # by replication ID, oldest first
    # The last recorded position of the AOF. None if the AOF is off: an RDB file has its own offset.
    checkpoint: Position | None = None
    files: Sizes = field(default_factory=dict)  # the AOF's file sizes at the checkpoint
    monitors: Sequence[str] = ()  # "GROUP at ADDRESS" for each sentinel and server
    led: int = 0  # the last epoch in which this member was the primary
    boot: str = ""  # the machine's boot ID during epoch `led`, or "" if the AOF was off
    fsynced: bool = False  # whether every write was fsynced during epoch `led`
    group: str = ""  # the group ID; see replication/election/identity.py
    promised: int = NONE  # the latest election that it has joined, or NONE if that is unknown

    def encode(self) -> str:
        return json.dumps({**asdict(self), "checkpoint": str(self.checkpoint or "")}) + "\n"

    @classmethod
    def decode(cls, data: bytes) -> Record:
        """Parse a stored record. Raises ValueError."""
        match json.loads(data):
            case {
                "id": str(id),
                "epochs": dict(epochs),
                "checkpoint": str(at),
                "files": dict(files),
                "monitors": list(monitors),
                **rest,
            }:
                led, boot = rest.get("led", 0), str(rest.get("boot", ""))
                are_numbers = all(isinstance(x, int) for x in (*epochs.values(), *files.values()))
                group, promised = str(rest.get("group", "")), rest.get("promised", NONE)
                are_valid = are_numbers and f"{id}{group}".isalnum() and bool(id)
                if are_valid and isinstance(led, int) and isinstance(promised, int):
                    names = tuple(map(str, monitors))
                    later = led, boot, rest.get("fsynced") is True, group, promised
                    return cls(id, epochs, Position.parse(at), files, names, *later)
        raise ValueError("unexpected contents")

    def next_epoch(self, now_seconds: float) -> int:
        """Return the epoch (sequence number) for a new replication ID.

        It is higher than all epochs in this record, and at least the Unix time `now_seconds`.
        """
        # The time also exceeds any epochs that this server never saw, or lost with its disk.
        return max(max(self.epochs.values(), default=0) + 1, int(now_seconds))

    def with_epoch(self, replid: str, epoch: int) -> Record:
        epochs = [*{**self.epochs, replid: epoch}.items()][-HISTORIES_MAX:]
        return replace(self, epochs=dict(epochs))

    def of_snapshot(self, replid: str, offset: int) -> Position | None:
        epoch = self.epochs.get(replid)
        return None if epoch is None else Position(epoch, offset, offset, replid)

    def of_aof(self, files: Sizes, end: int, *, has_keys: bool) -> Position | None:
        """Return the replication position of the AOF loaded at startup, or None if it is unknown.

        This is the stored `checkpoint`, moved back by any bytes that the AOF has lost since.
        `files` has the AOF's file sizes at startup, and `has_keys` says whether it held any keys.
        `end` is the replication offset saved by a clean shutdown, or 0.
        """
        position, missing = self.checkpoint, _missing_bytes(self.files, files)
        if position is None or missing is None or (missing and not has_keys):
            return None
        if missing > position.offset:  # AOF bytes correspond roughly to stream bytes
            return Position(max(position.epoch - 1, 0), 0, 0, position.replid)
        # `end` can be higher, because an older release may have run without updating the
        # checkpoint. Offsets continue through failovers, so the two are comparable even if the
        # replication ID has changed.
        offset = position.offset - missing if missing else max(position.offset, end)
        return replace(position, offset=offset, confirmed=min(position.confirmed, offset))


def monitors_of(config: Config) -> list[str]:
    """Return the names that tell whether a stored record belongs to the configured group."""
    addresses = f"{config['sentinel-addresses']} {config['sentinel-servers']}".lower().split()
    return [f"{config['sentinel-group']} at {one}" for one in addresses]


def _missing_bytes(recorded: Sizes, found: Sizes) -> int | None:
    """Return how many bytes the AOF has lost from its end, or None if it was deleted or replaced.

    `recorded` has the earlier sizes of the AOF's files, and `found` has their current sizes.
    """
    parts = [part for name in found if (part := AOF_FILE.fullmatch(name))]
    missing = 0
    for name, size in recorded.items():
        if not (old := AOF_FILE.fullmatch(name)):
            continue
        is_rewritten = any(
            (new["stem"], new["kind"]) == (old["stem"], old["kind"])
            and int(new["sequence"]) > int(old["sequence"])
            for new in parts
        )
        if is_rewritten and name not in found:
            continue
        if old["kind"] == "base" and found.get(name) != size:
            return None
        missing += max(size - found.get(name, 0), 0)
    return missing if parts else None
