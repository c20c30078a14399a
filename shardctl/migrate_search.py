"""Recreates the source's search indexes, which Redis stores in a format that shardis skips."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from shardctl.doctor import Finding, risk
from shardctl.migrate_report import Report
from shardctl.migrate_servers import MigrationError, Server

INDEX_OPTIONS: Final = {
    "default_language": "LANGUAGE",
    "default_score": "SCORE",
    "filter": "FILTER",
    "language_field": "LANGUAGE_FIELD",
    "score_field": "SCORE_FIELD",
    "payload_field": "PAYLOAD_FIELD",
}
DEFAULTS: Final = {
    "language_field": "__language",
    "score_field": "__score",
    "payload_field": "__payload",
}
"""Some versions report these for an index that did not ask for them."""
VECTOR_ATTRIBUTES: Final = {"data_type": "TYPE"}  # the others only differ in case
VECTOR_FLAGS: Final = ("INDEXMISSING",)


def pairs(words: list[Any]) -> dict[str, Any]:
    return dict(zip(words[::2], words[1::2], strict=False))


def create_command(reply: list[Any]) -> list[str]:
    """The FT.CREATE for a RESP2 reply of FT.INFO. Raises LookupError for an unknown layout."""
    info = pairs(reply)
    definition = pairs(info["index_definition"])
    prefixes = definition.get("prefixes") or [""]
    words = ["FT.CREATE", info["index_name"], "ON", definition["key_type"]]
    words += ["PREFIX", len(prefixes), *prefixes, *info["index_options"]]
    for name, option in INDEX_OPTIONS.items():
        if definition.get(name) not in (None, "", DEFAULTS.get(name)):
            words += [option, definition[name]]
    if definition.get("indexes_all") == "true":
        words += ["INDEXALL", "ENABLE"]
    if "stopwords_list" in info:
        words += ["STOPWORDS", len(info["stopwords_list"]), *info["stopwords_list"]]
    words.append("SCHEMA")
    for attribute in info["attributes"]:
        words += field_arguments(attribute)
    return [*map(str, words)]


def field_arguments(attribute: list[Any]) -> list[Any]:
    head, options = pairs(attribute[:6]), attribute[6:]
    if head["type"] == "VECTOR":
        flags = [word for word in options if word in VECTOR_FLAGS]
        attributes = pairs([word for word in options if word not in VECTOR_FLAGS])
        options = [attributes.pop("algorithm"), 2 * len(attributes)]
        for name, value in attributes.items():
            options += [VECTOR_ATTRIBUTES.get(name, name.upper()), value]
        options += flags
    elif options[:2] == ["SEPARATOR", ""]:
        options = options[2:]
    return [head["identifier"], "AS", head["attribute"], head["type"], *options]


def definitions(source: Server) -> Iterator[tuple[str, list[str] | None]]:
    """Each index with its FT.CREATE, or None if that is unknown. All nodes have all indexes."""
    for name in sorted(source.optional("FT._LIST") or ()):
        try:
            yield name, create_command(source.optional("FT.INFO", name) or [])
        except (LookupError, TypeError):
            yield name, None


def problem_with(command: list[str] | None) -> str:
    """Why this server would refuse a definition; empty if it would not."""
    from protocol.errors import CommandError
    from shards.modules.search.schema.parser import parse_create

    if command is None:
        return "FT.INFO did not return its definition"
    try:
        parse_create([word.encode(errors="surrogateescape") for word in command])
    except CommandError as error:
        return error.message.decode(errors="replace")
    return ""


def findings(source: Server) -> Iterator[Finding]:
    for name, command in definitions(source):
        if problem := problem_with(command):
            yield risk(
                f"The search index '{name}' cannot be recreated: {problem}.",
                "Its keys are copied. Create an index for them on the target yourself.",
            )


def recreate_indexes(source: Server, target: Server, report: Report) -> None:
    """Create those that the target lacks. The data has moved by now, so failures are only told."""
    try:
        wanted = dict(definitions(source))
    except MigrationError as error:
        report.say(f"Could not list the source's search indexes: {error}")
        return
    if not wanted:
        return
    target.select(0)
    existing = target.optional("FT._LIST") or ()
    problems = {
        name: problem_with(command) or target.refusal(*command or ())
        for name, command in wanted.items()
        if name not in existing
    }
    created = [name for name, problem in problems.items() if not problem]
    refused = {name: problem for name, problem in problems.items() if problem}
    report.fields |= {"created_indexes": created, "refused_indexes": refused}
    for name, problem in refused.items():
        report.say(f"Could not create the search index '{name}': {problem}")
    if created:
        report.say(
            f"Created the search indexes {', '.join(created)}. FT.INFO does not show aliases, "
            "so add any that you use with FT.ALIASADD."
        )
