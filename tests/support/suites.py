"""A pytest plugin for the markers by which the Makefile selects tests.

A test names its suite with a marker in its own file (see docs/internals/testing.md). This plugin
exempts samples from their file's suite, marks the users of a reference server, and speeds up
collection.
"""

from __future__ import annotations

import functools
import itertools
import re
from pathlib import Path

import pytest

SUITES = ("long", "extended", "distributed", "safety")
ORACLE_FIXTURES = frozenset({"oracle_server", "newer_oracle"})


@functools.cache
def may_contain(path: Path, marker: str) -> bool:
    """Whether a file can have tests with this marker, judged without importing it."""
    return marker not in SUITES or f"mark.{marker}" in path.read_text()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip test files that cannot contain the marker that `-m` selects, such as "extended".

    Every pytest process would otherwise import them. Return True to skip, or None to let pytest
    decide.
    """
    required, _, rest = config.option.markexpr.partition(" and ")
    if not re.fullmatch(r"not (\w+|\([\w ]+\))", rest):
        return None
    is_foreign = collection_path.match("test_*.py") and not may_contain(collection_path, required)
    return is_foreign or None


def is_sample(item: pytest.Item) -> bool:
    """Whether a test is marked `sample`, and has the parameter values that the marker names."""
    marker = item.get_closest_marker("sample")
    return marker is not None and all(
        item.callspec.params[name] == value for name, value in marker.kwargs.items()
    )


def exempt_samples(items: list[pytest.Item]) -> None:
    """Move the suite markers of each file that has samples to its other tests.

    pytest has no way to remove an inherited marker from a single test.
    """
    moved = {}
    for module in {item.getparent(pytest.Module) for item in items if is_sample(item)}:
        moved[module] = [marker.name for marker in module.own_markers if marker.name in SUITES]
        module.own_markers = [marker for marker in module.own_markers if marker.name not in SUITES]
    for item in itertools.filterfalse(is_sample, items):
        for name in moved.get(item.getparent(pytest.Module), ()):
            item.add_marker(name)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    exempt_samples(items)
    for item in items:
        if not ORACLE_FIXTURES.isdisjoint(getattr(item, "fixturenames", ())):
            item.add_marker("oracle")
        suites = set(filter(item.get_closest_marker, SUITES))
        if "safety" in suites and suites.isdisjoint(("extended", "distributed")):
            raise pytest.UsageError(
                f"{item.nodeid} is marked safety, so it must also be extended or distributed"
            )
        for suite in suites:
            if not may_contain(item.path, suite):
                raise pytest.UsageError(f"make test-{suite} would not collect {item.nodeid}")
