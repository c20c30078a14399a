"""Reads a migration source's module options, such as the retention of new time series.

Redis 8 has directives for them. Older servers show them in MODULE LIST and FT.CONFIG GET.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from protocol.settings.timeseries import default_rules
from router.config.directives import BY_NAME
from router.config.module_options import (
    BLOOM_OPTIONS,
    MODULE_DIRECTIVES_WITHOUT_EFFECT,
    RESULTS_UNLIMITED,
    TIME_SERIES_OPTIONS,
    search_directive,
)
from router.config.scopes import SHARED
from shardctl.diagnosis.checks.model import Finding, risk
from shardctl.migrate.search import pairs
from shardctl.migrate.servers import Server

NAMES: Final = tuple(
    sorted(
        name for name in SHARED if name.startswith(("ts-", "bf-", "cf-", "search-", "stream-idmp-"))
    )
)
FIXED: Final = {
    name: one for name, one in MODULE_DIRECTIVES_WITHOUT_EFFECT.items() if not one.taken
}
"""Options that change behaviour, but have only one value in shardis."""
ARGUMENTS: Final = {
    "timeseries": (TIME_SERIES_OPTIONS, ("ts-",), "TS.ADD"),
    "bf": (BLOOM_OPTIONS, ("bf-", "cf-"), "BF.ADD"),
}
"""By module: its `loadmodule` options, the prefixes of its directives, and one of its commands."""
STRICTER_DEFAULTS: Final = {
    "search-max-prefix-expansions": "200",
    "search-min-prefix": "2",
    "search-on-timeout": "return",
    "search-timeout": "500",
}
"""RediSearch's defaults that refuse or truncate more than ours. They are not worth copying."""


def visible(source: Server) -> dict[str, str]:
    """Return the source's value for each option in NAMES or FIXED that it reveals and uses."""
    values = _from_arguments(source)
    for option, value in source.optional("FT.CONFIG", "GET", "*") or ():
        if name := search_directive(option):
            values[name] = str(RESULTS_UNLIMITED) if value == "unlimited" else value or ""
    for name in (*NAMES, *FIXED):
        if reply := source.optional("CONFIG", "GET", name):
            values[name] = reply[-1] or ""
    has_indexes = source.optional("FT._LIST") != []
    return {
        name: value
        for name, value in values.items()
        if (name in NAMES or name in FIXED)
        and (has_indexes or not name.startswith("search-"))
        and value.lower() != STRICTER_DEFAULTS.get(name)
    }


def _from_arguments(source: Server) -> dict[str, str]:
    values: dict[str, str] = {}
    for module in map(pairs, source.optional("MODULE", "LIST") or ()):
        if module.get("name") in ARGUMENTS and "args" in module:  # Redis 6 has no "args"
            options, prefixes, _ = ARGUMENTS[module["name"]]
            values |= {name: BY_NAME[name].default for name in NAMES if name.startswith(prefixes)}
            for option, value in zip(module["args"], module["args"][1:], strict=False):
                if option.upper() in options:
                    values[options[option.upper()]] = value
    return values


def meaning(name: str, value: str) -> object:
    """Return a form of an option's value that is equal for all ways to write it."""
    with suppress(ValueError):
        return default_rules(value) if name == "ts-compaction-policy" else float(value)
    return value.lower()


def findings(source: Server) -> Iterator[Finding]:
    """Warn of module options that cannot be read, or that the target cannot have."""
    values = visible(source)
    for module, (_, prefixes, command) in ARGUMENTS.items():
        is_loaded = any(source.optional("COMMAND", "INFO", command) or ())
        if is_loaded and not any(name.startswith(prefixes) for name in values):
            yield risk(
                f"The options of the source's module {module} were not compared: it hides them.",
                f"If it has any, set the {' and '.join(f'{one}*' for one in prefixes)} directives "
                "on the target before you migrate.",
            )
    for name in sorted(values.keys() & FIXED):
        if values[name] not in FIXED[name].allowed:
            yield risk(
                f"{name} is '{values[name]}' on the source, which cannot be copied: "
                f"{FIXED[name].reason}.",
                "Check the results of your queries on the target.",
            )
