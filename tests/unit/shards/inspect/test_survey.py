"""Estimates of memory and operation rates per slot and key, checked on a small known keyspace."""

from __future__ import annotations

import re

import pytest

from protocol.introspection.key_names import listed_slot
from protocol.slots import key_slot
from shards.inspect.survey import Survey
from shards.keyspace.keyspace import Keyspace
from tests.probes import methods

WHOLE_ROUND_US = 10_000_000
"""A time budget that is enough to scan all keys. The scan stops after one full pass."""


LINE = re.compile(rb"slot_(\d+):keys=(\d+),memory=(\d+),ops_per_sec=([\d.]+),ops=[\d.]+\r\n")


def slot_figures(survey: Survey) -> list[tuple[int, int, int, float]]:
    """Return (slot, keys, bytes, operations per second) for each line of INFO slotstats."""
    lines = survey.slot_lines()
    found = LINE.findall(lines)
    assert len(found) == lines.count(b"\n")
    return [(int(slot), int(keys), int(size), float(rate)) for slot, keys, size, rate in found]


@pytest.fixture
def keyspace() -> Keyspace:
    keyspace = Keyspace()
    for number in range(1000):
        keyspace.set_string(0, b"key:%d" % number, b"x" * (number % 50))
    keyspace.set_string(3, b"large", b"x" * 5000)
    return keyspace


def test_a_whole_walk_knows_what_each_slot_takes(keyspace: Keyspace) -> None:
    survey = Survey(keyspace)
    survey.walk(WHOLE_ROUND_US)
    found = {slot: (keys, size) for slot, keys, size, _ in slot_figures(survey)}
    expected: dict[int, list[int]] = {}
    for database in (0, 3):
        for key in keyspace.keys(database):
            figures = expected.setdefault(key_slot(key), [0, 0])
            figures[0] += 1
            figures[1] += keyspace.memory_usage(database, key) or 0
    assert found == {slot: (keys, size) for slot, (keys, size) in expected.items()}


def test_the_largest_keys_come_first(keyspace: Keyspace) -> None:
    survey = Survey(keyspace)
    survey.walk(WHOLE_ROUND_US)
    largest = survey.largest_keys()
    assert largest[0][1:] == (5000, b"string", 3, b"large")
    assert largest == sorted(largest, reverse=True)
    assert len(largest) == 20
    keyspace.delete(3, b"large")
    survey.walk(WHOLE_ROUND_US)
    assert survey.largest_keys()[0][4] != b"large", "the next round has forgotten it"


@pytest.mark.parametrize("length", [512, 513, 100_000])
def test_a_long_name_is_listed_with_its_slot(keyspace: Keyspace, length: int) -> None:
    key = b"k" * length
    keyspace.set_string(0, key, b"x" * 9000)
    survey = Survey(keyspace)
    survey.walk(WHOLE_ROUND_US)
    methods.survey_note_key(survey, 0, key)
    survey.fold(1, 1.0)
    rest = b"... (%d more bytes, slot %d)" % (length - 512, key_slot(key))
    name = key[:512] + rest * (length > 512)
    assert survey.largest_keys()[0][4] == survey.busiest_keys()[0][2] == name
    assert listed_slot(name, key_slot) == key_slot(key)


def test_slots_that_were_not_looked_at_are_like_the_others(keyspace: Keyspace) -> None:
    survey = Survey(keyspace)
    survey.walk(WHOLE_ROUND_US)
    new = next(
        b"new:%d" % n for n in range(100) if not keyspace.slot_size(0, key_slot(b"new:%d" % n))
    )
    keyspace.set_string(0, new, b"x")
    (size,) = [size for slot, _, size, _ in slot_figures(survey) if slot == key_slot(new)]
    assert size > 0


def test_rates_are_those_of_the_last_seconds(keyspace: Keyspace) -> None:
    survey = Survey(keyspace)
    for _ in range(100):  # ten seconds at 50 operations per second
        for _ in range(5):
            assert methods.survey_note_key(survey, 0, b"busy")
        survey.fold(5, 0.1)
    (rate, database, key) = survey.busiest_keys()[0]
    assert (database, key) == (0, b"busy")
    assert rate == pytest.approx(50 * 0.632, rel=0.02), "two thirds of the way"
    rates = {slot: rate for slot, _, _, rate in slot_figures(survey) if rate}
    assert rates == {key_slot(b"busy"): pytest.approx(rate, rel=0.01)}
    survey.fold(0, 1000.0)
    survey.fold(0, 1.0)
    assert survey.busiest_keys() == []


def test_a_key_of_two_databases_is_two_keys(keyspace: Keyspace) -> None:
    """Regression: in the hot key statistics, same-named keys in adjacent databases were merged."""
    survey = Survey(keyspace)
    expected = {(database, b"key:%d" % number) for database in range(3) for number in range(6)}
    for database, key in sorted(expected):
        methods.survey_note_key(survey, database, key)
    survey.fold(len(expected), 1.0)
    assert {(database, key) for _, database, key in survey.busiest_keys()} == expected


def test_too_many_operations_are_estimated(keyspace: Keyspace) -> None:
    survey = Survey(keyspace)
    taken = 0
    while methods.survey_note_key(survey, 0, b"key:%d" % (taken % 2)):
        taken += 1
    survey.fold(100_000, 100.0)
    total = sum(rate for _, _, _, rate in slot_figures(survey))
    assert total == pytest.approx(1000, rel=0.01)
