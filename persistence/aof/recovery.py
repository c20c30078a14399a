"""Decides how much of each shard's AOF to load, so that the shards restart consistently.

After a power failure, the AOFs may end at different times. Recovery may lose the latest writes, but
it never keeps a write while losing one that was acknowledged before it. It works in three steps:

1. Find the newest header in the AOFs. The shards log a header only when all their earlier writes
   are on disk, so only the writes after it are examined.
2. Truncate each AOF at the first write that depends on a lost one. For this, each write records how
   far the other shards had got. For example, if a client set `a` on shard 0 and then `b` on shard
   1, and `a` was lost, then `b` is dropped too.
3. Resolve each cross-shard transaction that now lacks one shard's writes. Redo those writes if a
   copy of them (a "debt") was saved. Otherwise erase the transaction from the other AOFs.

The files are edited by persistence/aof/repair. See also docs/internals/recovery.md.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from concurrent.futures.thread import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from persistence.aof.annotations import Position, has_header, map_checksum
from persistence.aof.conflicts import (
    Conflict,
    SlotMapFile,
    fitting_maps,
    last_sequence,
    log_conflicts,
    map_conflicts,
    newest_generation,
)
from persistence.aof.manifest import Manifest
from persistence.aof.merge import Merge
from persistence.aof.parts import LogError
from persistence.aof.repair import Repair, apply_repairs, resume_repairs
from persistence.aof.scanned import UNEXPECTED_END, ScannedLog
from persistence.commit.debts import Debt, in_redo_order
from persistence.files import layout
from persistence.files.slot_files import LOGGED_MAP, SLOT_MAP, read_slot_map
from protocol.slots import SLOTS

SCAN_THREADS_MAX: Final = 4
TAIL_BYTES_MIN: Final = 64 << 10
TAIL_BYTES_MAX: Final = 4 << 20
"""The size limit for the tail of each AOF that `_truncate_at_incomplete` rereads in every pass."""

Logs = Sequence[tuple[Path, Manifest]]
"""The directory and manifest of each shard's AOF, in shard order."""


@dataclass(slots=True)
class Plan:
    repairs: list[Repair]  # by shard
    positions: list[Position]  # where each shard's AOF ends after the repairs
    conflicts: list[Conflict]  # the server must not start if there are any
    maps: list[int] = field(default_factory=list)  # the slot map stamps from `fitting_maps`

    @property
    def logs(self) -> list[ScannedLog]:
        return [repair.log for repair in self.repairs]

    def require_consistent(self, root: Path) -> None:
        if self.conflicts:
            raise LogError(
                "The AOF files do not describe one point in time: "
                f"{'; '.join(conflict.text for conflict in self.conflicts)}. Nothing was changed. "
                f"Restore a backup, or run `shardctl recover {root.absolute()}` to see the choices"
            )


def recover(
    root: Path,
    logs: Logs,
    slot_map: SlotMapFile | None,
    *,
    debts: Iterable[Debt] = (),
    allow_torn: bool = True,
) -> Plan:
    """Repair the shards' AOFs so that they are consistent, and return the plan used.

    `slot_map` and `debts` are as in `plan_recovery`. Raises LogError if the plan has conflicts, or
    if an AOF ends in the middle of a write and `allow_torn` is false. Also raises OSError.
    """
    resume_repairs(root, [directory for directory, _ in logs])
    scanned = scan_all(logs)
    plan = plan_recovery(scanned, slot_map, debts=debts)
    plan.require_consistent(root)  # first, because allowing torn writes would not resolve this
    if not allow_torn:
        require_whole(scanned)
    apply_repairs(root, plan.repairs)
    return plan


def require_whole(logs: Iterable[ScannedLog]) -> None:
    """Raise LogError if any AOF is truncated, for `aof-load-truncated no`."""
    for log in logs:
        if log.is_torn:
            raise LogError(f"{log.name} is truncated. {UNEXPECTED_END.format(log.name.name)}")


def scan_all(logs: Logs) -> list[ScannedLog]:
    """Scan all AOFs in parallel. Raises LogError, OSError."""
    with ThreadPoolExecutor(SCAN_THREADS_MAX) as pool:
        return list(pool.map(lambda log: ScannedLog(log[0], log[1], len(logs)), logs))


def stored_slot_map(root: Path, shards: int) -> SlotMapFile:
    """Return the path and checksum of the slot map that startup would use with `shards` shards.

    Raises LayoutError, OSError.
    """
    path = root / LOGGED_MAP  # if it exists, startup replaces SLOT_MAP with it
    if path.exists():
        text = path.read_text("utf-8", "replace")
        stored = layout.Manifest.parse(text, LOGGED_MAP).shards if text else None
    else:
        path, stored = root / SLOT_MAP, read_slot_map(root)
    if stored is None or len(stored) != shards:
        slots = even_slots(shards)
    else:
        slots = [(*span, shard) for shard, spans in enumerate(stored) for span in spans]
    return SlotMapFile(path, map_checksum(slots))


def even_slots(shards: int) -> list[tuple[int, int, int]]:
    """Return the default slot map: an equal (first, last, shard) range for each shard."""
    return [(at * SLOTS // shards, (at + 1) * SLOTS // shards - 1, at) for at in range(shards)]


def plan_recovery(
    logs: Sequence[ScannedLog],
    slot_map: SlotMapFile | None = None,
    *,
    debts: Iterable[Debt] = (),
    # For AOF formats before 4: whether writes may have been lost even without a reboot.
    is_shortened: bool = False,
) -> Plan:
    """Plan the repairs that make the shards' AOFs consistent, without changing any file.

    The plan lists a conflict if the AOFs were copied at different times, or do not match
    `slot_map`. `debts` are committed writes that a crashed shard may have missed, besides those
    recorded in the AOFs. The plan redoes any that are missing.

    O(commands since the newest AOF header). Raises LogError, OSError.
    """
    plan = Plan([Repair(log, log.end) for log in logs], [log.position for log in logs], [])
    plan.conflicts += log_conflicts(logs)
    newest = newest_generation(logs)
    if not newest.id or any(conflict.limits for conflict in plan.conflicts):
        return plan
    members = {shard: log for shard, log in enumerate(logs) if log.generation.id == newest.id}
    scanners = {
        shard: log.scanner(log.first_header.offset, log.end) for shard, log in members.items()
    }
    sequences = [
        0 if at in members else last_sequence(at, log, newest) for at, log in enumerate(logs)
    ]
    merge = Merge(map(scanners.get, range(len(logs))), sequences)
    merge.run()
    for shard, scanner in scanners.items():
        plan.repairs[shard].end = scanner.end
        plan.positions[shard] = Position(newest.id, scanner.sequence)
    if all(
        log.position.is_sequenced or (log.is_intact and not is_shortened)
        for log in members.values()
    ):
        _resolve_transactions(plan, merge, [*debts, *_logged_debts(plan, members)])
    else:
        _truncate_at_incomplete(plan, members, merge)
    plan.maps = fitting_maps(logs, [repair.end for repair in plan.repairs])
    if slot_map is not None:
        plan.conflicts += map_conflicts(logs, plan.maps, slot_map)
    return plan


def plan_sole(root: Path, directory: Path, manifest: Manifest) -> Plan:
    """Check that the AOF in `directory` has all the data of a single-shard server.

    Return a plan without repairs. It has a conflict if the AOF was written with a different slot
    map than the one in `root`, since other shards then had some of the keys. Raises LayoutError,
    LogError, OSError.
    """
    plan = Plan([], [], [])
    if any(has_header(directory / part.name) for part in manifest.increments):
        logs = [ScannedLog(directory, manifest, 1)]
        stamps = fitting_maps(logs, [logs[0].end])
        plan.conflicts += map_conflicts(logs, stamps, stored_slot_map(root, 1))
    return plan


def plan_rewind(logs: Sequence[ScannedLog], slot_map: SlotMapFile | None = None) -> Plan | None:
    """Plan to drop the newest writes until the AOFs agree with each other and any `slot_map`.

    Return None if that would require undoing writes that are already in a base file.
    """
    logs = list(logs)
    while True:
        plan = plan_recovery(logs, slot_map, is_shortened=True)
        limits = next((conflict.limits for conflict in plan.conflicts if conflict.limits), None)
        if limits is None:
            return plan
        for shard, limit in limits.items():
            if limit <= logs[shard].headers[0].start:
                return None
            logs[shard] = logs[shard].until(limit)


def _logged_debts(plan: Plan, members: dict[int, ScannedLog]) -> list[Debt]:
    found = {}
    for shard, log in members.items():
        for note in log.debts:
            is_in_cut = log.first_header.offset < note.offset < plan.repairs[shard].end
            # A shard that kept writing had only lost a connection, not crashed. Redoing the
            # transaction there would overwrite newer data.
            if (
                is_in_cut
                and note.shard < len(plan.repairs)
                and not _kept_writing(plan, note.shard, note.assigned)
            ):
                found[note.shard, note.number] = log, note
    return [log.read_debt(note) for log, note in found.values()]


def _kept_writing(plan: Plan, shard: int, sequence: int) -> bool:
    """Return whether `shard` logged writes after write number `sequence`, without restarting."""
    has_restarted = any(
        header.before.generation == header.generation.id and header.sequence >= sequence
        for header in plan.repairs[shard].log.headers[-1:]
    )
    return plan.positions[shard].sequence > sequence and not has_restarted


def _resolve_transactions(plan: Plan, merge: Merge, debts: Iterable[Debt]) -> None:
    owed: dict[int, dict[int, Debt | None]] = defaultdict(dict)
    for debt in debts:
        owed[debt.number][debt.shard] = debt
    for shard, repair in enumerate(plan.repairs):
        for note in repair.log.unpaid(repair.end):
            owed[note.number][shard] = None  # an earlier recovery already appended its #REDO
    incomplete: dict[tuple[int, int], list[tuple[int, int, int]]] = defaultdict(list)
    for shard, start, end, number, participants in merge.unmatched():
        incomplete[number, participants].append((shard, start, end))
    for (number, participants), parts in sorted(incomplete.items()):
        missing = owed[number].keys() - {shard for shard, _, _ in parts}
        if len(parts) + len(missing) >= participants:
            for shard in missing:
                plan.repairs[shard].redo += filter(None, [owed[number][shard]])
            continue
        # Overwrite the transaction with blank comments; truncating would lose acknowledged writes.
        # No remaining write is based on it. Its keys stayed locked until it committed, so such a
        # write would also depend on the lost part, and has already been dropped.
        for shard, start, end in parts:
            if end > start:
                plan.repairs[shard].blanks.append((number, start, end))
    for repair in plan.repairs:
        repair.redo = in_redo_order(repair.redo)


def _truncate_at_incomplete(plan: Plan, members: dict[int, ScannedLog], merge: Merge) -> None:
    """Update `plan` to truncate each AOF at its first incomplete cross-shard transaction.

    This is for AOF formats before 4, which do not record dependencies between writes. `members` has
    the AOFs by shard, and `merge` has matched up their transactions.
    """
    shards = range(len(plan.repairs))

    def merged(
        starts: dict[int, int], margin: int, earlier: Merge | None
    ) -> tuple[Merge, dict[int, int]]:
        scanners = {
            at: log.scanner(starts[at], plan.repairs[at].end - margin)
            for at, log in members.items()
        }
        result = Merge(map(scanners.get, shards), [0 for _ in shards])
        result.add(earlier.unmatched() if earlier else ())
        result.run()
        return result, {at: scanner.end for at, scanner in scanners.items()}

    def shorten(result: Merge) -> bool:
        before = [repair.end for repair in plan.repairs]
        for shard, start, end, _, _ in result.unmatched():
            if end > start:
                plan.repairs[shard].end = min(plan.repairs[shard].end, start)
        return before != [repair.end for repair in plan.repairs]

    firsts = {shard: log.first_header.offset for shard, log in members.items()}
    head, tails, margin = None, firsts, TAIL_BYTES_MIN
    # Truncating can make more transactions incomplete, so repeat until none is left. To save time,
    # a pass normally rereads only the tails of the AOFs.
    while shorten(merge):
        if head is None or any(plan.repairs[shard].end < at for shard, at in tails.items()):
            head, tails = merged(firsts, margin, None)
            margin = min(margin * 4, TAIL_BYTES_MAX)
        merge, _ = merged(tails, 0, head)
