"""The benchmark results in the documentation match the published benchmark run."""

from __future__ import annotations

from bench import capacity_report
from bench.macro import publish
from tests.meta.sources import ROOT


def test_the_pages_match_the_published_result() -> None:
    for path, text in publish.pages(ROOT).items():
        assert path.read_text() == text, f"run: python -m bench.macro publish {publish.RESULT}"


def test_the_capacity_table_matches_its_result() -> None:
    assert (ROOT / capacity_report.PAGE).read_text() == capacity_report.page(ROOT)


def test_no_other_result_is_kept() -> None:
    result = ROOT / publish.RESULT
    assert set(result.parent.glob("*")) <= {result, ROOT / capacity_report.RESULT}
