"""Tests knobs, which are internal thresholds that a test run can lower with SHARDIS_KNOBS.

A knob can also report whether it was compared with smaller values, larger values, or both.
"""

import pytest

from protocol import knobs
from protocol.knobs import Setting, knob
from scripts.knobs import declarations


def test_without_the_setting_a_knob_is_its_default_as_a_plain_int(monkeypatch):
    monkeypatch.setattr(knobs, "SETTING", Setting(""))
    value = knob("size", 1000, lowest=4)
    assert (type(value), value) == (int, 1000)


def test_seeds_draw_repeatable_values_that_include_both_extremes():
    def draw():
        return [Setting(f"seed={seed}").value("size", 1000, 4) for seed in range(50)]

    assert draw() == draw()
    assert (min(draw()), max(draw())) == (4, 1000)
    assert Setting("seed=1,size=77").value("size", 1000, 4) == 77


@pytest.mark.parametrize("text", ["size", "size=x", "size=-1", "size=3", "size=1001"])
def test_a_bad_value_is_refused(text):
    with pytest.raises(ValueError, match=r"SHARDIS_KNOBS: .*size"):
        Setting(text).value("size", 1000, 4)


@pytest.mark.parametrize("compare", [min, lambda a, b: a <= b, lambda a, b: a >= b, max])
def test_comparisons_report_their_side(compare, monkeypatch, tmp_path):
    monkeypatch.setattr(knobs, "SETTING", Setting(f"report={tmp_path}"))
    threshold = knob("size", 10, lowest=1)
    both = {"size.below", "size.above"}
    for size, taken in ((9, {"size.below"}), (11, both), (10, both)):
        assert compare(size, threshold) == compare(size, 10)
        assert {path.name for path in tmp_path.iterdir()} == taken


def test_knobs_have_distinct_names():
    names = [declaration.name for declaration in declarations()]
    assert "bulk-request-bytes" in names
    assert len(names) == len(set(names))
