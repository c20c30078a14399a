"""Maps the `loadmodule` and FT.CONFIG options of Redis's modules to directives.

It also lists the module directives that have no effect here.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from router.config.kinds import ValueRefused
from router.config.no_effect import NOT_NEEDED, Pending, harmless, refuses

RESULTS_UNLIMITED: Final = 1 << 31

SEARCH_TUNING: Final = """
    _bg-index-mem-pct-thr _bg-index-oom-pause-time _fork-gc-clean-numeric-empty-nodes
    _free-resource-on-thread _max-foreground-timeout-limit _max-trim-delay-ms _min-trim-delay-ms
    _numeric-compress _numeric-ranges-parents _print-profile-clock
    _prioritize-intersect-union-children _trimming-state-check-delay-ms bg-index-sleep-duration-us
    bg-index-sleep-gap conn-per-shard connect-timeout cursor-reply-threshold
    enable-unstable-features fork-gc-clean-threshold fork-gc-retry-interval fork-gc-run-interval
    fork-gc-sleep-before-exit friso-ini gc-policy gc-scan-size indexer-yield-every-ops io-threads
    max-aggregate-groups max-doctablesize min-operation-workers min-phonetic-term-len
    monitor-expiration mt-mode no-gc no-mem-pools on-oom partial-indexed-docs raw-docid-encoding
    threads tiered-hnsw-buffer-limit topology-validation-timeout union-iterator-heap vss-max-resize
    worker-threads workers-priority-bias-threshold
"""
MODULE_DIRECTIVES_WITHOUT_EFFECT: Final[dict[str, Pending]] = {
    **{f"search-{name}": harmless(NOT_NEEDED) for name in SEARCH_TUNING.split()},
    "ts-num-threads": harmless(NOT_NEEDED),
    "search-ext-load": refuses("search extensions are not supported", ""),
    "search-min-stem-len": refuses("stemming is not configurable", "4"),
    "search-multi-text-slop": refuses("array elements are always 100 positions apart", "100"),
}

SEARCH_OPTIONS: Final = {
    "BM25STD_TANH_FACTOR": "search-bm25std-tanh-factor",
    "CURSOR_MAX_IDLE": "search-cursor-max-idle",
    "DEFAULT_DIALECT": "search-default-dialect",
    "DEFAULT_SCORER": "search-default-scorer",
    "INDEX_CURSOR_LIMIT": "search-index-cursor-limit",
    "MAXAGGREGATERESULTS": "search-max-aggregate-results",
    "MAXEXPANSIONS": "search-max-prefix-expansions",
    "MAXPREFIXEXPANSIONS": "search-max-prefix-expansions",
    "MAXSEARCHRESULTS": "search-max-search-results",
    "MINPREFIX": "search-min-prefix",
    "ON_TIMEOUT": "search-on-timeout",
    "TIMEOUT": "search-timeout",
    "WORKERS": "search-workers",
}
"""The options that FT.CONFIG GET reports, and their directives."""
BLOOM_OPTIONS: Final = {
    "CF_MAX_EXPANSIONS": "cf-max-expansions",
    "CF-MAX-EXPANSIONS": "cf-max-expansions",
    "ERROR_RATE": "bf-error-rate",
    "BF-ERROR-RATE": "bf-error-rate",
    "INITIAL_SIZE": "bf-initial-size",
    "BF-INITIAL-SIZE": "bf-initial-size",
}
TIME_SERIES: Final = """
    CHUNK_SIZE_BYTES COMPACTION_POLICY DUPLICATE_POLICY ENCODING IGNORE_MAX_TIME_DIFF
    IGNORE_MAX_VAL_DIFF NUM_THREADS RETENTION_POLICY
"""
TIME_SERIES_OPTIONS: Final = {
    **{option: "ts-" + option.lower().replace("_", "-") for option in TIME_SERIES.split()},
    "CHUNK_TYPE": "ts-encoding",
}
FLAGS: Final = ("search-no-gc", "search-no-mem-pools")  # take no value in a `loadmodule` line


def _letters(name: str) -> str:
    return name.lower().replace("-", "").replace("_", "")


def search_directive(option: str) -> str | None:
    """Return the directive that corresponds to a RediSearch option, or None if there is none."""
    letters = "search" + _letters(option).removeprefix("search")
    others = (name for name in MODULE_DIRECTIVES_WITHOUT_EFFECT if _letters(name) == letters)
    return SEARCH_OPTIONS.get(option.upper()) or next(others, None)


def directive_value(directive: str, value: str) -> str:
    """Convert the value of a `loadmodule` or FT.CONFIG option to a value for `directive`.

    A result limit of -1 becomes RESULTS_UNLIMITED. All other values are returned unchanged.
    """
    return str(RESULTS_UNLIMITED) if directive.endswith("-results") and value == "-1" else value


def directives_in(module: str, arguments: list[str]) -> Iterator[tuple[str, str]]:
    """Yield (directive, value) for each option in a `loadmodule` line. Raises ValueRefused."""
    rest = iter(arguments)
    for option in rest:
        names = {
            "search": search_directive(option),
            "bf": BLOOM_OPTIONS.get(option.upper()),
            "timeseries": TIME_SERIES_OPTIONS.get(option.upper()),
        }
        if (name := names.get(module)) is None:
            raise ValueRefused(f"unknown module argument '{option}'")
        if (value := "yes" if name in FLAGS else next(rest, None)) is None:
            raise ValueRefused(f"the module argument '{option}' needs a value")
        yield name, directive_value(name, value)
