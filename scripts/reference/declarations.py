"""Generate the reference page for commands from their declarations."""

from collections.abc import Iterator

from protocol.commands import Command, F
from protocol.introspection.command_docs import Docs, docs_of
from router.table import full_table
from scripts.reference.markdown import title

TITLES = {
    "bloom": "Bloom filter",
    "cms": "Count-min sketch",
    "cuckoo": "Cuckoo filter",
    "hyperloglog": "HyperLogLog",
    "json": "JSON",
    "pubsub": "Pub/sub",
    "search_config": "Search",
    "tdigest": "t-digest",
    "timeseries": "Time series",
    "topk": "Top-K",
    "vectorset": "Vector set",
}


def documented_commands() -> list[tuple[Command, Docs]]:
    """Return the commands and subcommands that clients can use, with their documentation."""
    found = ((command, docs_of(command.name)) for command in full_table())
    return [(command, docs) for command, docs in found if docs and F.INTERNAL not in command.flags]


def command_lines() -> Iterator[str]:
    yield from title("Commands")
    yield "Every command that the server runs, by group. `COMMAND DOCS name` shows its arguments."
    yield "See also the [differences from Redis](../develop/differences.md)."
    groups: dict[str, list[str]] = {}
    for command, docs in sorted(documented_commands(), key=lambda pair: pair[0].name.split("|")):
        name, summary = command.name.replace("|", " "), docs.summary.replace("|", r"\|")
        heading = TITLES.get(docs.group, docs.group.replace("-", " ").capitalize())
        groups.setdefault(heading, []).append(f"| `{name}` | {summary} |")
    for heading, rows in sorted(groups.items()):
        yield from ("", f"## {heading}", "")
        yield from ("| Command | Description |", "| --- | --- |", *rows)
