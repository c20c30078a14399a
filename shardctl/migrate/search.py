"""Checks the source's search indexes, and recreates on the target any that the sync missed."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from shardctl.common.client import Client
from shardctl.common.status import parse_skipped_indexes
from shardctl.diagnosis.checks.model import Finding, risk, wrong
from shardctl.migrate.budget import more_memory
from shardctl.migrate.report import Report
from shardctl.migrate.servers import MigrationError, Server
from shardctl.migrate.sync import POLL_SECONDS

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
"""Default values that some versions show in FT.INFO even if FT.CREATE did not set them."""
VECTOR_ATTRIBUTES: Final = {
    "data_type": "TYPE",
    "reduced_dim": "REDUCE",
}  # FT.INFO name -> FT.CREATE name; the other attributes differ only in case
READABLE_VERSION_MIN: Final = 20200  # of RediSearch. valkey-search has lower numbers.
VECTOR_FLAGS: Final = ("INDEXMISSING",)
PHONETIC: Final = "PHONETIC"
SOUND_PROBE: Final = "abracadabra"
SOUND: Final = re.compile(r"<[A-Z]+\(expanded\)")
"""How FT.EXPLAIN shows a term's phonetic code."""


@dataclass(frozen=True, slots=True)
class SearchOptions:
    skipped_indexes: frozenset[str]
    aliases: frozenset[str]  # from --alias, for a source that cannot list its aliases
    drops_phonetic: bool = False
    is_replicated: bool = False  # replication copies the index definitions and aliases


def pairs(words: list[Any]) -> dict[str, Any]:
    return dict(zip(words[::2], words[1::2], strict=False))


def has_readable_indexes(source: Server) -> bool:
    """Return whether the source's RDB files store search indexes in a format that shardis reads."""
    modules = map(pairs, source.optional("MODULE", "LIST") or ())
    return any(
        one.get("name") == "search" and int(one["ver"]) >= READABLE_VERSION_MIN for one in modules
    )


def create_command(reply: list[Any], *, has_phonetic: bool = False) -> list[str]:
    """Build the FT.CREATE command that recreates an index from its RESP2 FT.INFO reply.

    `has_phonetic` gives every TEXT field that option. Raises LookupError for an unknown layout.
    """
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
        words += [PHONETIC, "dm:en"] * (has_phonetic and pairs(attribute[:6])["type"] == "TEXT")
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


def _has_phonetic(source: Client, index: str) -> bool:
    """FT.INFO omits that option, but it shows in a query's plan."""
    return bool(SOUND.search(str(source.optional("FT.EXPLAIN", index, SOUND_PROBE))))


def definitions(
    source: Client, *, drops_phonetic: bool = False
) -> Iterator[tuple[str, list[str] | None]]:
    """Yield (name, FT.CREATE command) for each search index of the source.

    The command is None if FT.INFO is refused or has an unknown layout. One node is enough for a
    cluster, because every node has all indexes.
    """
    for name in sorted(source.optional("FT._LIST") or ()):
        try:
            reply = source.optional("FT.INFO", name) or []
            has_phonetic = not drops_phonetic and _has_phonetic(source, name)
            yield name, create_command(reply, has_phonetic=has_phonetic)
        except LookupError, TypeError:
            yield name, None


def problem_with(command: list[str] | None) -> str:
    """Return why shardis would refuse this FT.CREATE command, or "" if it would accept it.

    `command` is None if FT.INFO did not return the index's definition. That is reported as a
    problem too.
    """
    from protocol.errors import CommandError
    from shards.modules.search.schema.parser import parse_create

    if command is None:
        return "FT.INFO did not return its definition"
    try:
        parse_create([word.encode(errors="surrogateescape") for word in command])
    except CommandError as error:
        return error.message.decode(errors="replace")
    return ""


def _wanted(source: Server, options: SearchOptions) -> dict[str, list[str] | None]:
    found = definitions(source, drops_phonetic=options.drops_phonetic)
    return {name: command for name, command in found if name not in options.skipped_indexes}


def _cannot_recreate(name: str, problem: str) -> tuple[str, str]:
    return (
        f"The search index '{name}' cannot be recreated: {problem}.",
        f"Pass --skip-index {name} to copy only its keys, and create an index afterwards."
        + " Or pass --drop-phonetic, so that queries find less." * (PHONETIC in problem),
    )


def findings(source: Server, options: SearchOptions) -> Iterator[Finding]:
    if source.refusal("FT._LIST").startswith("NOPERM"):
        yield risk(
            "The source does not allow FT._LIST, so search indexes may be missing.",
            "If you use search, allow FT._LIST and FT.INFO.",
        )
    wanted = _wanted(source, options)
    if wanted and not options.is_replicated:
        yield risk(
            "FT.INFO does not show TEMPORARY, EF_RUNTIME or EPSILON, so search indexes "
            "are copied without them. A temporary index and its documents become permanent.",
            "If an index has one of these, pass --skip-index NAME and create it afterwards.",
        )
    for name, command in wanted.items():
        if problem := problem_with(command):
            yield wrong(*_cannot_recreate(name, problem))
        elif not (options.drops_phonetic or options.is_replicated) and source.refusal(
            "FT.EXPLAIN", name, SOUND_PROBE
        ).startswith("NOPERM"):
            yield wrong(
                f"The source does not allow FT.EXPLAIN, so '{name}' may lose PHONETIC options.",
                "Allow it, or pass --drop-phonetic.",
            )
        elif source.refusal("FT.SYNDUMP", name).startswith("NOPERM"):
            yield risk(
                f"The source does not allow FT.SYNDUMP, so '{name}' may lose its synonyms.",
                "If you use synonyms, allow FT.SYNDUMP.",
            )


def require_recreatable(source: Server, target: Server, options: SearchOptions) -> None:
    """Raise MigrationError for an index that the sync missed, and that cannot be recreated.

    Unlike `findings`, this sees new indexes, and why the target has skipped one.
    """
    reasons = dict(parse_skipped_indexes(target.info("search")))
    existing = target.optional("FT._LIST") or ()
    for name, command in _wanted(source, options).items():
        problem = "" if name in existing else problem_with(command)
        if PHONETIC in reasons.get(name, "") and not options.drops_phonetic:
            problem = reasons[name]
        if problem:
            raise MigrationError(" Nothing was cut over.\n".join(_cannot_recreate(name, problem)))


def recreate_indexes(
    source: Server, target: Server, report: Report, options: SearchOptions
) -> None:
    """Create the source's search indexes that the target lacks, and wait until all are built.

    Synonyms are copied too. The indexes that `options` skips are not created, and are dropped if
    the target has them. Raises MigrationError if an index cannot be built.
    """
    wanted = _wanted(source, options)
    target.select(0)
    target.pipeline([("FT._DROPINDEXIFX", name) for name in options.skipped_indexes])
    if not wanted:
        return
    for name, reason in parse_skipped_indexes(target.info("search")):
        report.say(f"The sync skipped the search index '{name}': {reason}. Using FT.INFO instead.")
    existing = target.call("FT._LIST")
    problems = {
        name: problem_with(command) or target.refusal(*command or ())
        for name, command in wanted.items()
        if name not in existing
    }
    created = [name for name, problem in problems.items() if not problem]
    if created:
        report.say(f"Created the search indexes {', '.join(created)}.")
    for name in wanted:
        problems[name] = (
            problems.get(name)
            or _copy_synonyms(name, source, target, report)
            or _await_build(name, source, target, report)
        )
    refused = {name: problem for name, problem in problems.items() if problem}
    report.fields |= {"created_indexes": created, "refused_indexes": refused}
    if refused:
        lines = (
            f"Could not build the search index '{name}': {why}" for name, why in refused.items()
        )
        raise MigrationError("\n".join(lines))


def _copy_synonyms(name: str, source: Server, target: Server, report: Report) -> str:
    """Copy the synonyms of the search index `name`. Return the target's error, or "" on success."""
    groups: dict[str, list[str]] = {}
    for term, its_groups in pairs(source.optional("FT.SYNDUMP", name) or []).items():
        for group in its_groups:
            groups.setdefault(str(group), []).append(term)
    for group, terms in groups.items():
        if problem := target.refusal("FT.SYNUPDATE", name, group, "SKIPINITIALSCAN", *terms):
            return problem
    if groups:
        report.say(f"Copied the synonyms of the search index {name}.")
    return ""


def _await_build(name: str, source: Server, target: Server, report: Report) -> str:
    """Wait until the target has built the search index `name`, then compare it with the source's.

    Return an error message if the target's index lacks fields or documents, otherwise "".
    """
    if _is_stopped(ours := _final_info(name, target, report)):
        return f"its build ran out of memory. {more_memory(target.info('memory'))}"
    theirs = pairs(source.call("FT.INFO", name))
    if missing := _field_names(theirs) - _field_names(ours):
        return f"the target's index of that name lacks {', '.join(sorted(missing))}. Drop it."
    failures = int(ours["hash_indexing_failures"]) - int(theirs.get("hash_indexing_failures", 0))
    if failures > 0 and int(ours["num_docs"]) < int(theirs.get("num_docs", 0)):
        return f"it has {ours['num_docs']} of {theirs['num_docs']} documents. See FT.INFO."
    return ""


def stopped_index(target: Server, report: Report, skipped: frozenset[str]) -> str | None:
    """Wait for the builds of the target's indexes, and name one that ran out of memory."""
    names = sorted(set(target.optional("FT._LIST") or ()) - skipped)
    return next((name for name in names if _is_stopped(_final_info(name, target, report))), None)


def _final_info(name: str, target: Server, report: Report) -> dict[str, Any]:
    """Return the FT.INFO of an index once its build has ended."""
    with report.progress_bar() as progress:
        while int((info := pairs(target.call("FT.INFO", name)))["indexing"]):
            progress("Building search indexes", int(100 * float(info["percent_indexed"])), 100)
            time.sleep(POLL_SECONDS)
    return info


def _is_stopped(info: dict[str, Any]) -> bool:
    return float(info.get("percent_indexed", 1)) < 1


def _field_names(info: dict[str, Any]) -> set[str]:
    return {pairs(attribute[:6])["attribute"] for attribute in info["attributes"]}
