"""Reads module options from the replies of sources that have no directives for them."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from shardctl.migrate import module_settings, settings
from shardctl.migrate.module_settings import meaning

SERIES = ["RETENTION_POLICY", "5000", "NUM_THREADS", "2", "compaction_policy", "max:1M:1d"]
STACK = {
    "MODULE LIST": [
        ["name", "timeseries", "ver", 11202, "path", "", "args", SERIES],
        ["name", "bf", "ver", 20802, "path", "", "args", ["ERROR_RATE", "0.010"]],
    ],
    "FT.CONFIG GET *": [
        *(["EXTLOAD", None], ["TIMEOUT", "500"], ["MAXAGGREGATERESULTS", "unlimited"]),
        *(["DEFAULT_DIALECT", "2"], ["MINSTEMLEN", "6"], ["GCSCANSIZE", "7"]),
    ],
    "FT._LIST": ["index"],
    "COMMAND INFO TS.ADD": [["ts.add"]],
    "COMMAND INFO BF.ADD": [None],
}


def server(replies):
    return Mock(
        optional=lambda *words: replies.get(" ".join(words)), info=dict, optional_info=lambda _: {}
    )


def target(**changed):
    values = {name: one.default for name, one in module_settings.BY_NAME.items()}
    values |= {name.replace("_", "-"): value for name, value in changed.items()}
    found = server({f"CONFIG GET {name}": [name, value] for name, value in values.items()})
    found.settings = lambda *names: {name: values[name] for name in names}
    return found


def test_the_arguments_of_modules_count_as_directives():
    assert settings.differences([server(STACK)], target(ts_duplicate_policy="last")) == {
        "ts-retention-policy": ("5000", "0"),
        "ts-compaction-policy": ("max:1M:1d", ""),
        "ts-duplicate-policy": ("block", "last"),
        "search-default-dialect": ("2", "1"),
    }


def test_search_options_do_not_matter_without_indexes():
    assert "search-default-dialect" not in module_settings.visible(server(STACK | {"FT._LIST": []}))


def test_options_that_cannot_be_read_or_copied_are_risks():
    hidden, fixed = module_settings.findings(server(STACK | {"MODULE LIST": None}))
    assert "module timeseries were not compared" in str(hidden)
    assert "search-min-stem-len is '6'" in str(fixed)


@pytest.mark.parametrize(
    ("name", "one", "other", "is_same"),
    [
        ("ts-compaction-policy", "MAX:60s:1d", "max:1M:24h", True),
        ("ts-compaction-policy", "max:1m:1d", "max:1M:1d", False),
        ("ts-compaction-policy", "max:1s:0:500m", "max:1s:0d:500m", True),
        ("ts-ignore-max-val-diff", "0.000000", "0", True),
        ("search-default-scorer", "BM25STD", "bm25std", True),
    ],
)
def test_values_are_compared_by_meaning(name, one, other, is_same):
    assert (meaning(name, one) == meaning(name, other)) == is_same


@pytest.mark.parametrize("is_source_automatic", [False, True])
def test_cache_settings_are_copied_but_no_number_overrides_an_automatic_limit(is_source_automatic):
    source = server({"CONFIG GET maxmemory": ["maxmemory", "1000"]})
    source.info = lambda: {
        "maxmemory_auto": str(int(is_source_automatic)),
        "eviction_policy": "allkeys-density",
        "cache_databases": "1 2",
    }
    ours = target(maxmemory_auto="no" if is_source_automatic else "yes")
    ours.optional_info = lambda _: {"maxmemory_auto": str(int(not is_source_automatic))}
    assert settings.differences([source], ours) == {
        "cache-databases": ("allkeys-density 1 2", ""),
        **({"maxmemory-auto": ("yes", "no")} if is_source_automatic else {}),
    }
