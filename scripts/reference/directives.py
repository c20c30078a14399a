"""Generate the reference page for config directives from router/config/directives.py."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from router.config.directives import BY_NAME, LINES_ONLY, NOT_ACTED_ON, OWN, Mark
from scripts.reference.markdown import names, table, title

SOURCE = Path(__file__).parents[2] / "router" / "config" / "directives.py"
COMMENTED = re.compile(
    # A section heading, or a description and the name in the row below it.
    r"^ +#: ## (?P<section>.+)$|"
    r'(?P<comment>(?:^ +#: (?!## ).*\n)+) +(?:Directive\(\s*)?"(?P<name>[\w-]+)"',
    re.MULTILINE,
)
INTRODUCTION = """\
This page lists every directive that shardis recognises.
[Configure and secure](../guide/configure.md) explains how to set them.
Some have [no effect](#directives-without-effect). In the notes, *startup* means that `CONFIG SET`
cannot change the directive, and *protected* that it needs `enable-protected-configs`. In a group,
a change of a *shared* directive [reaches all servers](availability.md#shared-configuration).
*Local* and *startup* directives are set on each."""
SECTIONS = (
    *("Network", "TLS", "General", "Processes", "Dashboard", "Security", "Clients", "Snapshots"),
    *("Append-only file", "Replication", "Cluster", "Memory", "Timers", "Data types", "Filters"),
    *("Search", "Diagnostics", "Repeatable directives"),
)
SECTION_INTRODUCTIONS = {
    "Replication": "See [Replication](replication.md).",
    "Repeatable directives": "These can appear several times in the config file or on the command "
    "line. They are not available through `CONFIG`.",
}


@dataclass(frozen=True)
class Description:
    """A directive's `#:` comment, and the section of the page that it belongs to."""

    name: str
    section: str
    text: str


def descriptions() -> list[Description]:
    """Read the descriptions, in the order of the rows. Raises ValueError if a row has none."""
    found: list[Description] = []
    section = ""
    for match in COMMENTED.finditer(SOURCE.read_text()):
        section = match["section"] or section
        if section not in SECTIONS:
            raise ValueError(f"{SOURCE}: section {section!r} is not one of {', '.join(SECTIONS)}")
        if match["name"]:
            parts = (line.strip().removeprefix("#: ") for line in match["comment"].splitlines())
            found.append(Description(match["name"], section, " ".join(parts)))
    declared = {one.name for one in BY_NAME.values()} | LINES_ONLY
    if missing := declared - {one.name for one in found}:
        raise ValueError(f"{SOURCE}: add a #: comment above {', '.join(sorted(missing))}")
    return found


def cells(description: Description) -> tuple[str, ...]:
    """Return a directive's name, description, default and notes."""
    default, notes = "", []
    if directive := BY_NAME.get(description.name):
        default = f"`{directive.default}`" if directive.default else ""
        applies = {
            "startup": Mark.IMMUTABLE in directive.marks,
            "protected": Mark.PROTECTED in directive.marks,
            "shared": Mark.SHARED in directive.marks,
            "local": Mark.LOCAL in directive.marks,
            "shardis only": directive in OWN,
            f"alias `{directive.alias}`": bool(directive.alias),
        }
        notes = [note for note in applies if applies[note]]
    return f"`{description.name}`", description.text, default, ", ".join(notes)


def lines() -> Iterator[str]:
    yield from (*title("Directives"), INTRODUCTION)
    described = descriptions()
    for section in SECTIONS:
        yield from ("", f"## {section}")
        if section in SECTION_INTRODUCTIONS:
            yield from ("", SECTION_INTRODUCTIONS[section])
        rows = (cells(one) for one in described if one.section == section)
        yield from table(("Directive", "Description", "Default", "Notes"), rows)
    yield from ("", "## Directives without effect")
    for is_accepted, introduction in (
        (False, "These must keep their default, because ignoring them would be unsafe:"),
        (True, "These are accepted and ignored, which is logged at startup:"),
    ):
        by_reason: dict[str, list[str]] = {}
        for name, pending in sorted(NOT_ACTED_ON.items()):
            if pending.taken == is_accepted:
                by_reason.setdefault(pending.reason, []).append(name)
        yield from ("", introduction, "")
        yield from (f"- {names(group)}: {reason}." for reason, group in by_reason.items())
