"""Copies the aliases of search indexes from a migration's source to its target.

Redis can list aliases from 8.10 on. For an older source, the operator names them with --alias.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from shardctl.diagnosis.checks.model import Finding, risk, wrong
from shardctl.migrate.report import Report
from shardctl.migrate.search import SearchOptions, pairs
from shardctl.migrate.servers import MigrationError, Server

UNLISTED: Final = "The source cannot list its search aliases, so some may be missing on the target."


@dataclass(slots=True)
class Aliases:
    indexes: dict[str, str] = field(default_factory=dict)  # alias -> index name
    unknown: list[str] = field(default_factory=list)  # named by the operator, but not found
    is_complete: bool = True


def find_aliases(source: Server, options: SearchOptions) -> Aliases:
    found = Aliases()
    indexes = set(source.optional("FT._LIST") or ()) - options.skipped_indexes
    for index in sorted(indexes):
        listed = source.optional("FT.ALIASLIST", index)
        found.is_complete &= listed is not None or options.is_replicated
        found.indexes |= dict.fromkeys(listed or (), index)
    for alias in sorted(options.aliases):
        index = pairs(source.optional("FT.INFO", alias) or []).get("index_name", alias)
        if index == alias:
            found.unknown.append(alias)
        elif index in indexes:
            found.indexes[alias] = index
    return found


def alias_findings(source: Server, options: SearchOptions) -> Iterator[Finding]:
    found = find_aliases(source, options)
    for alias in found.unknown:
        yield wrong(f"The source has no search alias '{alias}'.", "Correct the --alias option.")
    if not (found.is_complete or options.aliases):
        yield risk(UNLISTED, "Pass --alias NAME for each alias that your clients use.")


def copy_aliases(source: Server, target: Server, report: Report, options: SearchOptions) -> None:
    """Copy the search aliases. The target must already have the indexes."""
    found = find_aliases(source, options)
    for alias, index in found.indexes.items():
        if problem := target.refusal("FT.ALIASUPDATE", alias, index):
            raise MigrationError(f"Could not copy the search alias '{alias}': {problem}")
    if found.indexes:
        report.fields["copied_aliases"] = found.indexes
        report.say(f"Copied the search aliases {', '.join(found.indexes)}.")
    if not (found.is_complete or options.aliases):
        report.say(f"{UNLISTED} Add any that you use with FT.ALIASADD.")
