"""Decides how much of each shard's AOF to load, so that the shards restart in a consistent state.

After a power failure, the AOFs may end at different times. Recovery may lose the latest writes,
but it never keeps a write while losing one that was acknowledged before it:

1. It examines only the newest generation: the writes after the last header that all AOFs share.
   All writes before that header are known to be on disk.
2. Each write records which writes the other shards had made before it. An AOF is truncated at the
   first write that depends on a lost one.
3. A cross-shard transaction may now lack one shard's writes. They are redone if there is a redo
   record (a "debt") for them. Otherwise the rest of the transaction is erased, by overwriting it
   with blank comments. Truncating at the transaction instead would lose acknowledged writes.

Erasing is safe because no remaining write is based on the transaction. Its keys stayed locked until
it committed, so such a write would also depend on the lost part, and step 2 would have dropped it.

The files are edited by persistence/aof/repair. See docs/internals/recovery.md.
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
from persistence.commit.debts import Debt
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
    """Make the shards' AOFs consistent, as startup does, and return the repair plan used.

    If `slot_map` is given, it must match the AOFs. `debts` are redo records: committed writes that
    a crashed shard may have missed. The redo records in the AOFs themselves are always used.
    Without `allow_torn`, a truncated AOF is an error. Raises LogError, OSError.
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
    is_shortened: bool = False,
) -> Plan:
    """Plan the repairs that make the shards' AOFs consistent. Raises LogError, OSError.

    If `slot_map` is given and does not match the AOFs, the plan lists a conflict.

    Each of `debts` holds one shard's writes in a committed transaction. The plan redoes these
    writes if that shard's AOF lacks them. Such records are also read from the AOFs themselves.

    Pass `is_shortened` if the AOFs may have lost writes even though the machine has not rebooted.
    It matters only for AOF formats older than version 4.

    O(commands logged since the shards last wrote a common AOF header)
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
    """Return the recovery plan for a single-shard server, whose AOF needs no cross-shard repair.

    The AOF in `directory` is checked against the slot map (the record of slot owners) in `root`. If
    other shards owned slots when the AOF was last written, the AOF lacks their keys, and the plan
    reports a conflict. Raises LayoutError, LogError, OSError.
    """
    plan = Plan([], [], [])
    if any(has_header(directory / part.name) for part in manifest.increments):
        logs = [ScannedLog(directory, manifest, 1)]
        stamps = fitting_maps(logs, [logs[0].end])
        plan.conflicts += map_conflicts(logs, stamps, stored_slot_map(root, 1))
    return plan


def plan_rewind(logs: Sequence[ScannedLog], slot_map: SlotMapFile | None = None) -> Plan | None:
    """Plan to drop the newest writes from the shards' AOFs until the AOFs are consistent.

    `slot_map` is the stored assignment of slots to shards. If it is given, the AOFs must match it
    too. Return None if this would require undoing writes that are already in a base file.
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
            if (
                is_in_cut
                and note.shard < len(plan.repairs)
                and not _kept_writing(plan, note.shard, note.assigned)
            ):
                found[note.shard, note.number] = log, note
    return [log.read_debt(note) for log, note in found.values()]


def _kept_writing(plan: Plan, shard: int, sequence: int) -> bool:
    """Return whether `shard` logged more writes after write number `sequence`, without restarting.

    `sequence` numbers the shard's last write before it missed a cross-shard transaction. If the
    shard kept writing, it had not crashed, but only lost a connection. Recovery must then not redo
    the transaction on it, because that would overwrite newer data.
    """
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
        for shard, start, end in parts:
            if end > start:
                plan.repairs[shard].blanks.append((number, start, end))


def _truncate_at_incomplete(plan: Plan, members: dict[int, ScannedLog], merge: Merge) -> None:
    """Update `plan` to truncate each AOF before its first incomplete cross-shard transaction.

    `members` has the AOFs by shard, and `merge` has matched up their transactions. This is for AOF
    format versions before 4, which do not record which writes depend on a lost one.

    Truncating can make more transactions incomplete, so it is repeated until none is left. Each
    pass rereads only the tails of the AOFs.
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
    while shorten(merge):
        if head is None or any(plan.repairs[shard].end < at for shard, at in tails.items()):
            head, tails = merged(firsts, margin, None)
            margin = min(margin * 4, TAIL_BYTES_MAX)
        merge, _ = merged(tails, 0, head)
