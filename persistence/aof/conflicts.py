"""Detects whether the shards' AOFs and the slot map file were copied at different times.

A crash also leaves AOFs that end at different times, and that must not count as a conflict. The
difference is that a crash cannot lose an fsynced write. Each AOF records how far the other shards'
AOFs had been fsynced. If one of those lacks even one such write, it must be an older copy.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from actors.ipc.aof_board import CHECKSUM_MASK
from persistence.aof.annotations import Generation
from persistence.aof.scanned import Header, ScannedLog


class Conflict(NamedTuple):
    text: str
    limits: Mapping[int, int]
    """{shard: offset at which to truncate its AOF to avoid the conflict}.

    Empty if the truncation that recovery plans anyway is enough.
    """


class SlotMapFile(NamedTuple):
    path: Path
    checksum: int  # the default map's checksum if the file is missing


def newest_generation(logs: Sequence[ScannedLog]) -> Generation:
    return max(log.generation for log in logs)


def log_conflicts(logs: Sequence[ScannedLog]) -> Iterator[Conflict]:
    for shard, log in enumerate(logs):
        yield from _gaps(shard, log)
    newest = newest_generation(logs)
    members = {shard: log for shard, log in enumerate(logs) if log.generation.id == newest.id}
    witness = next(iter(members.values()))
    if not witness.position.is_sequenced:
        return
    before_newest = {shard: log.first_header.start for shard, log in members.items()}
    for shard, log in enumerate(logs):
        if shard not in members and (problem := _checkpoint_problem(shard, log, newest)):
            yield Conflict(f"{log.name} {problem} {witness.name}", before_newest)
            continue
        fsynced, name = max((other.fsynced[shard], other.name) for other in members.values())
        if fsynced > (sequence := last_sequence(shard, log, newest)):
            yield Conflict(
                f"{log.name} ends at write {sequence}, but {name} shows that it was fsynced up to "
                f"write {fsynced}",
                {},
            )


def belongs_to(shard: int, log: ScannedLog, generation: Generation) -> bool:
    """Return whether `log`, the AOF of a restarting shard, fits the running shards' AOFs.

    It fits if it has no gaps and reaches `generation`, the period of writes that they are in.
    """
    # If a crash lost the generation's header, it is enough that `log` has the writes before it.
    is_member = log.generation.id == generation.id
    return (is_member or not _checkpoint_problem(shard, log, generation)) and not any(
        _gaps(shard, log)
    )


def last_sequence(shard: int, log: ScannedLog, newest: Generation) -> int:
    """Return the sequence number of the last write in `log`, the AOF of `shard`.

    If that AOF does not number its writes, use the number recorded for it in `newest`, the latest
    header in any AOF.
    """
    if log.position.is_sequenced or shard >= len(newest.checkpoint):
        return log.position.sequence
    return newest.checkpoint[shard].sequence


def _checkpoint_problem(shard: int, log: ScannedLog, newest: Generation) -> str:
    """Check whether a crash can explain why `log` lacks `newest`, the latest AOF header.

    That header records each shard's last durable write, so `log` must reach that write. Return ""
    if all is well, or else a phrase for the error message.
    """
    if shard >= len(newest.checkpoint) or newest.checkpoint[shard].generation != log.generation.id:
        return "is from an earlier time or another history than"
    found, wanted = last_sequence(shard, log, newest), newest.checkpoint[shard].sequence
    # If the header was written at server startup, `log` cannot have later writes without it.
    if found < wanted or (found > wanted and newest.is_start):
        return f"ends at write {found}, but write {wanted} is its checkpoint in"
    return ""


def _gaps(shard: int, log: ScannedLog) -> Iterator[Conflict]:
    for header in reversed(log.headers):
        if not header.generation.checkpoint:
            return
        if _follows_gap(shard, header):
            path, offset = log.locate(header.start)
            yield Conflict(
                f"{log.locate(header.start - 1)[0]} lacks the writes between write "
                f"{header.before.sequence} and offset {offset} of {path.name}",
                {shard: header.start},
            )


def _follows_gap(shard: int, header: Header) -> bool:
    found, wanted = header.before, header.position
    if found.generation != wanted.generation and shard < len(header.generation.checkpoint):
        wanted = header.generation.checkpoint[shard]
    if not (found.is_sequenced and wanted.is_sequenced):
        return False
    return found.generation != wanted.generation or found.sequence < wanted.sequence


def fitting_maps(logs: Sequence[ScannedLog], ends: Sequence[int]) -> list[int]:
    """Return the IDs of the slot maps with which the AOFs can safely be loaded.

    Each AOF counts only up to its offset in `ends`. The result has the map in use at that point,
    then a newer one if all AOFs record it as proposed. It is empty if the AOFs record no map.
    """
    newest = newest_generation(logs)
    in_force, proposals = 0, set()
    for log, end in zip(logs, ends, strict=True):
        note = next((note for note in reversed(log.maps) if note.start < end), None)
        proposals.add(note.proposed if note else 0)
        if note and log.generation.id == newest.id and log.position.is_sequenced:
            in_force = max(in_force, note.in_force)
    if not in_force:
        return []
    # A new map is logged first as proposed, then as in use. If every AOF ends with the proposal,
    # the change may have happened. Either map is safe then, because no command touches the moved
    # slots between the two records.
    return [in_force, *(stamp for stamp in proposals if len(proposals) == 1 and stamp > in_force)]


def map_conflicts(
    logs: Sequence[ScannedLog], stamps: Sequence[int], slot_map: SlotMapFile
) -> Iterator[Conflict]:
    if not stamps or slot_map.checksum in {stamp & CHECKSUM_MASK for stamp in stamps}:
        return
    limits = {
        shard: note.start
        for shard, log in enumerate(logs)
        for note in reversed(log.maps)
        if note.in_force == stamps[0]
    }
    name = logs[min(limits)].name
    if slot_map.path.exists():
        yield Conflict(f"{slot_map.path} is not the slot map that {name} was written with", limits)
    else:
        text = (
            f"{name} was written after slots had moved, and the slot map {slot_map.path} is missing"
        )
        yield Conflict(text, limits)
