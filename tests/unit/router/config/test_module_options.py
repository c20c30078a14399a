"""Tests loading and rewriting config files that have options for Redis 8's modules."""

from __future__ import annotations

from dataclasses import replace

from router.config import Config
from router.config.directives import SCORERS
from shards.modules.search.index.settings import SearchSettings
from shards.modules.search.query import scoring

FULL = """
search-default-dialect 3
loadmodule ./redisbloom.so ERROR_RATE 0.02 cf-max-expansions 9
loadmodule ./redisearch.so NOGC timeout 7 DEFAULT_DIALECT 2 MAXSEARCHRESULTS -1 GCSCANSIZE 5
loadmodule ./redistimeseries.so NUM_THREADS 3 DUPLICATE_POLICY LAST
search-_numeric-compress no
search-ext-load ""
search-max-aggregate-results 2147483648
search-default-scorer TFIDF
ts-compaction-policy ""
"""


def test_module_arguments_set_the_directives_that_the_file_does_not():
    config, settings = Config(), SearchSettings()
    config.load(FULL)
    assert (config.show("bf-error-rate"), config["cf-max-expansions"]) == ("0.02", 9)
    assert {"search-no-gc", "search-gc-scan-size", "ts-num-threads"} < {*config.accepted}
    assert config["ts-duplicate-policy"] == "last"
    settings.update(config.values)
    expected = SearchSettings(
        timeout=7, default_dialect=3, default_scorer="TFIDF", max_search_results=1 << 31
    )
    assert replace(settings, version=0) == expected


def test_a_rewritten_default_overrides_a_module_argument(tmp_path):
    (path := tmp_path / "redis.conf").write_text(FULL)
    config, restarted = Config(file=str(path)), Config()
    config.load(FULL)
    config.commit(config.prepare([(b"search-timeout", b"5000")]))
    config.rewrite()
    restarted.load(path.read_text())
    assert restarted["search-timeout"] == 5000


def test_every_scorer_can_be_the_default():
    assert {word.upper() for word in SCORERS.words} == set(scoring.SCORERS)
