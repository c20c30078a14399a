"""Which transactions over several shards count after a crash: each is everywhere or nowhere.

Each participant of a transaction has a part of it in its log, maybe an empty one, with the
transaction's number and how many parts there are (persistence/aof/log). Before any shard serves,
all report what their logs have of the last *era*, and `verdicts` says what goes:

    nothing written was lost    the processes were killed, but the machine has gone on; or all was
                                synced before anybody heard of it (appendfsync always). Locks are
                                held until all parts are written, so nobody has seen anything of a
                                transaction that lacks one: its parts go, and all else stays.
    ends of logs were lost      by a power failure. A log that lacks a part may lack more, on which
                                later changes in other logs depend. So each log is cut before its
                                first incomplete transaction. This may make others incomplete, and
                                so on.

What goes in the middle of a log is written over by lines that nobody reads: so each log stays one
that redis-server can load.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

BLANK_BYTES_MAX: Final = 1000
"""Of a line; redis-server passes over those of less than 1,024 bytes."""
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")

PARTICIPANTS_MASK: Final = 0xFFF
"""The bits of a transaction's number that say how many shards have a part of it."""

Era = tuple[int, bytes, bytes]
"""A stretch of all logs, which begins when all before it is settled: at a start of the server, and
at the cut of a rewrite. Number, boot id, appendfsync."""
LoggedPart = tuple[int, int, int, int, int]
"""Of a transaction: number, participants, offset of its annotation; offset and length of itself."""


@dataclass(slots=True)
class Report:
    """What the log of one shard has of the last era."""

    era: int = 0  # 0: none
    intact: bool = True  # nothing that was written can have been lost since
    parts: list[tuple[int, int]] = field(default_factory=list)
    """(transaction, how many participants it has), in the order of the log."""


@dataclass(slots=True)
class Verdict:
    """What a shard does with its log: parts are named by their place in the report."""

    drop: list[int] = field(default_factory=list)
    cut: int | None = None  # from this part on nothing counts


def verdicts(reports: Sequence[Report]) -> list[Verdict]:
    """What becomes of each log. O(parts), times the rounds that cuts take.

    Only shards that have begun the newest era can have a part of a transaction in it, and the
    earlier ones were settled before it began.
    """
    newest = max((report.era for report in reports), default=0)
    current = [report for report in reports if report.era == newest]
    if all(report.intact for report in current):
        found = Counter(id for report in current for id, _ in report.parts)
        return [
            Verdict()
            if report.era != newest
            else Verdict([at for at, (id, count) in enumerate(report.parts) if found[id] < count])
            for report in reports
        ]
    ends = [len(report.parts) for report in current]
    found = Counter(id for report in current for id, _ in report.parts)
    changed = True
    while changed:
        changed = False
        for number, report in enumerate(current):
            for at, (id, count) in enumerate(report.parts[: ends[number]]):
                if found[id] < count:
                    found.subtract(id for id, _ in report.parts[at : ends[number]])
                    ends[number] = at
                    changed = True
                    break
    cuts = iter(ends)
    result = []
    for report in reports:
        end = next(cuts) if report.era == newest else len(report.parts)
        result.append(Verdict(cut=end if end < len(report.parts) else None))
    return result


def blank(length: int) -> bytes:
    """Lines of so many bytes that no server reads. At least 3, but for nothing at all."""
    assert length == 0 or length >= 3, "a line has at least three bytes"
    lines = []
    while length:
        size = min(length, BLANK_BYTES_MAX)
        if 0 < length - size < 3:
            size -= 3
        lines.append(b"#" + b" " * (size - 3) + b"\r\n")
        length -= size
    return b"".join(lines)


def boot_id() -> str:
    """What tells this start of the machine from others."""
    try:
        return BOOT_ID.read_text().strip()
    except OSError:
        return "unknown"
