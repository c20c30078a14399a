"""Compares and copies the settings of a migration's source that change what clients see.

Replication does not carry settings over to the target.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from protocol.settings.words import bytes_of
from router.config import Config, SetError
from shardctl.diagnosis.checks.model import Finding, risk, wrong
from shardctl.migrate import module_settings
from shardctl.migrate.group import has_sentinels
from shardctl.migrate.servers import MigrationError, Server

COMPRESSION: Final = "compress-strings"
EVENTS: Final = "notify-keyspace-events"
NAMES: Final = ("appendonly", "maxmemory", "maxmemory-policy", EVENTS)
WITHOUT_COPY: Final = (
    "Change it on the source, or configure the target yourself and pass --no-copy-config."
)

Differences = dict[str, tuple[str, str]]
"""The source's and the target's value of each setting that differs."""


def differences(sources: Sequence[Server], target: Server) -> Differences:
    """Return the settings in NAMES and the module options that differ on the target.

    For a cluster, maxmemory is the sum over the primaries in `sources`. The other settings come
    from the first primary.
    """
    nodes = [_visible(source) for source in sources]
    theirs, ours = nodes[0], target.settings(*NAMES)
    if "maxmemory" in theirs:
        limits = [int(node.get("maxmemory", 0)) for node in nodes]
        theirs["maxmemory"] = str(sum(limits) if all(limits) else 0)
    if ours["appendonly"] == "yes":  # never turn it off: a restart would load a stale AOF
        theirs.pop("appendonly", None)
    source, memory = sources[0].info(), target.optional_info("memory")
    if "maxmemory_auto" in memory:  # a shardis server that has these directives
        ours |= target.settings("maxmemory-auto", "cache-databases")
        if source.get("maxmemory_auto") == "1":
            theirs["maxmemory-auto"] = "yes"
        caches = source.get("cache_databases")
        theirs["cache-databases"] = f"{source['eviction_policy']} {caches}" if caches else ""
        if "1" in (source.get("maxmemory_auto"), memory["maxmemory_auto"]):
            theirs.pop("maxmemory", None)  # a number would override the container's limit
    if "compressed_strings" in source and "compressed_strings" in memory:
        ours |= target.settings(COMPRESSION)
        if pair := sources[0].optional("CONFIG", "GET", COMPRESSION):
            theirs[COMPRESSION] = pair[-1]
    if sorted(theirs.get(EVENTS, "")) == sorted(ours[EVENTS]):
        theirs.pop(EVENTS, None)
    found = {name: (value, ours[name]) for name, value in theirs.items() if value != ours[name]}
    for name, value in module_settings.visible(sources[0]).items():
        own = name in module_settings.NAMES and target.optional("CONFIG", "GET", name)
        if own and module_settings.meaning(name, value) != module_settings.meaning(name, own[-1]):
            found[name] = value, own[-1]
    return found


def invalid(found: Differences, target: Server) -> dict[str, str]:
    """Return {directive: error} for the source's values that shardis lacks. Nothing is changed."""
    config, errors = (
        Config(values={"databases": int(target.settings("databases")["databases"])}),
        {},
    )
    for name, (theirs, _) in found.items():
        try:
            config.prepare([(name.encode(), bytes_of(theirs))])
        except SetError as error:
            errors[name] = str(error)
    return errors


def findings(found: Differences, target: Server, *, will_copy: bool) -> Iterator[Finding]:
    errors = invalid(found, target)
    for name, (theirs, ours) in found.items():
        problem = f"{name} is '{theirs}' on the source, but '{ours}' on the target."
        if name in errors:
            grade = wrong if will_copy else risk
            yield grade(f"{problem} It cannot be copied: {errors[name]}", WITHOUT_COPY)
        elif will_copy:
            yield risk(problem, "The target will get the source's value.")
        else:
            yield risk(problem, "Use --copy-config to give the target the source's value.")


def require_copied(errors: Mapping[str, str]) -> None:
    """Raise MigrationError if there are `errors` from `invalid` or `copy`."""
    if errors:
        lines = "".join(f"Could not copy {name}: {error}\n" for name, error in errors.items())
        raise MigrationError(f"{lines}Nothing was cut over. {WITHOUT_COPY}")


def copy(found: Differences, target: Server) -> dict[str, str]:
    """CONFIG SET each differing setting on the target to the source's value.

    Return {directive: error} for those that the target refused.
    """
    # An evicting maxmemory-policy is refused until cache-databases has been cleared.
    ordered = sorted(found.items(), key=lambda one: (one[0], one[1][0]) != ("cache-databases", ""))
    errors = {name: target.refusal("CONFIG", "SET", name, one[0]) for name, one in ordered}
    return {name: error for name, error in errors.items() if error}


def how_to_keep(copied: Mapping[str, str], target: Server) -> str:
    if has_sentinels(target):
        if "shared_config" in target.optional_info("replication") and "appendonly" not in copied:
            return "All members of the group now have these values, and keep them."
        return "To keep the values through a failover, add them to every server's config file."
    if target.info("server").get("config_file"):
        return "Run CONFIG REWRITE to keep the values, and remove them from the command line."
    options = " ".join(f"--{name} {shlex.quote(value)}" for name, value in copied.items())
    return f"To keep the values, add {options} to the target's command line."


def _visible(source: Server) -> dict[str, str]:
    """Return the source server's value for each setting in NAMES, omitting any it does not reveal.

    Managed services disable CONFIG, so the values come from INFO. Only notify-keyspace-events needs
    CONFIG GET.
    """
    info: Mapping[str, str] = source.info()
    values = {
        "appendonly": {"0": "no", "1": "yes"}.get(info.get("aof_enabled", "")),
        "maxmemory": info.get("maxmemory"),
        "maxmemory-policy": info.get("maxmemory_policy"),
        EVENTS: (source.optional("CONFIG", "GET", EVENTS) or [None])[-1],
    }
    return {name: value for name, value in values.items() if value is not None}
