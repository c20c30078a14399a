"""shardctl recover: shows why a server rejects its AOF files, and applies the chosen repair."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from shardctl.common.options import print_result, refuse
from shardctl.storage.running import stopped

if TYPE_CHECKING:
    from persistence.aof.choices import Choice


@click.command()
@click.argument(
    "directory", metavar="DIR", type=click.Path(exists=True, file_okay=False, path_type=Path)
)
@click.option("--rewind", is_flag=True, help="Go back to the latest point that all files have.")
@click.option("--keep-all", is_flag=True, help="Keep every write, even if the shards disagree.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def recover(directory: Path, rewind: bool, keep_all: bool, as_json: bool) -> None:
    """Show the choices for AOF files that disagree.

    DIR is the data directory of a stopped server. Its files disagree if they were copied or
    restored at different times. Nothing is changed without --rewind or --keep-all, and whatever
    those discard is saved in DIR first.
    """
    from persistence.aof import choices
    from persistence.aof.backup import BackupError, logs_in, prepare_for_start
    from persistence.aof.log_layout import place_of
    from persistence.aof.parts import LogError
    from persistence.aof.recovery import plan_recovery, plan_sole, scan_all, stored_slot_map
    from persistence.aof.repair import resume_repairs
    from persistence.files.layout import LayoutError

    if rewind and keep_all:
        raise click.UsageError("--rewind and --keep-all exclude each other.")
    context = click.get_current_context()
    context.with_resource(stopped(directory))
    report: dict[str, Any] = {"conflicts": [], "applied": None}
    try:
        if (place := place_of(directory)) != directory:
            context.with_resource(stopped(directory := place))
        found = logs_in(directory)
        if rewind or keep_all:
            prepare_for_start(directory)
            found = logs_in(directory)
            resume_repairs(directory, [log for log, _ in found])
        logs = scan_all(found)
        if len(logs) > 1:
            plan = plan_recovery(logs, stored_slot_map(directory, len(logs)))
        else:
            plan = plan_sole(directory, *found[0])
        report["conflicts"] = [conflict.text for conflict in plan.conflicts]
        if report["conflicts"]:
            offered = {
                "rewind": choices.rewind(directory, logs),
                "keep-all": choices.keep_all(directory, logs),
            }
            report["choices"] = {name: _effects(one) for name, one in offered.items() if one}
            if rewind or keep_all:
                report["applied"] = "rewind" if rewind else "keep-all"
                chosen = offered[report["applied"]]
                if chosen is None:
                    refuse("Cannot rewind: the files have no point in time in common.")
                report["saved_in"] = str(chosen.apply(directory))
    except (BackupError, LayoutError, LogError, OSError) as error:
        refuse(f"Recovery failed: {error}")
    print_result(as_json, report, "\n".join(_lines(directory, report)))


def _effects(choice: Choice) -> list[str]:
    effects = [
        f"Discards {repair.discarded_bytes:,} bytes in {repair.log.directory}."
        for repair in choice.repairs
        if repair.discarded_bytes
    ]
    if choice.slots is not None:
        effects.append("Restores the slot map that the AOF files were written with.")
    if not choice.has_map:
        effects.append("No known slot map fits, so the keys of slots that had moved are dropped.")
    return effects


def _lines(directory: Path, report: dict[str, Any]) -> list[str]:
    if not report["conflicts"]:
        return ["The AOF files agree. There is nothing to choose."]
    if report["applied"]:
        return [f"Done. What was discarded is in {report['saved_in']}. Start the server now."]
    summaries = {
        "rewind": "Goes back to the latest point in time that all files have.",
        "keep-all": "Keeps every write. Shards may disagree, and transactions be partial.",
    }
    lines = [
        "These files disagree:",
        *(f"  {text}" for text in report["conflicts"]),
        "",
        "Choices:",
    ]
    lines.append("  Put back the files that belong together, or restore a backup.")
    for name, effects in report["choices"].items():
        lines.append(f"  shardctl recover {directory} --{name}")
        lines += (f"      {line}" for line in (summaries[name], *effects))
    return lines
