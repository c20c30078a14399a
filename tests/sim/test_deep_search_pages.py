"""FT.SEARCH returns the right page at a large offset, where it takes extra round trips."""

from shards.modules.search.query.survey import SURVEYED_OFFSET_MIN
from tests.sim.sharers import calm_world
from tests.sim.test_batching import CALM, together
from tests.support.resp_client import parse


def test_pages_on_both_sides_of_the_threshold_are_slices_of_the_whole():
    world, count = calm_world(1, CALM), SURVEYED_OFFSET_MIN + 30
    together(
        world, ("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC", "g", "TAG", "SORTABLE", "t", "TEXT")
    )
    for at in range(count):
        sorted_by = ("n", at % 7, "g", at % 11) if at % 6 else ()
        together(world, ("HSET", f"k{at}", "t", "red " * (1 + at % 5), *sorted_by))

    def page(order, start, size):
        query = "FT.SEARCH", "i", "red", "NOCONTENT", "WITHSCORES", *order.split()
        total, *rows = parse(
            bytes(together(world, (*query, "LIMIT", start, size))[0].replies)
        ).value
        assert int(total.value) == count
        return [row.value for row in rows]

    for order in "", "SORTBY n", "SORTBY g DESC", "SORTBY t":
        whole = page(order, 0, count)
        for start in SURVEYED_OFFSET_MIN - 1, SURVEYED_OFFSET_MIN, count - 3, count + 1:
            assert page(order, start, 12) == whole[2 * start : 2 * (start + 12)], order

    for query in "red WITHSCORES", "red SORTBY t HIGHLIGHT", "red SORTBY n", "* SCORER TFIDF":
        words = "FT.SEARCH", "i", *query.split(), "LIMIT"
        first, deep = (
            bytes(together(world, (*words, start, count))[0].replies)
            for start in (0, SURVEYED_OFFSET_MIN)
        )
        assert len(parse(deep).value) > 60
        assert first.endswith(deep.split(b"\r\n", 2)[2]), query


def test_tfidf_pages_neither_repeat_nor_skip_documents_without_text():
    world = calm_world(1, CALM)
    together(world, ("FT.CREATE", "i", "SCHEMA", "t", "TEXT", "u", "TEXT", "WEIGHT", 0.5))
    for at in range(45):
        together(world, ("HSET", f"k{at}", "tux"[at % 3], "red"))

    def keys(*options):
        query = "FT.SEARCH", "i", "*", "NOCONTENT", "SCORER", *options
        return [row.value for row in parse(bytes(together(world, query)[0].replies)).value[1:]]

    for scorer in "TFIDF", "TFIDF.DOCNORM":
        pages = [key for start in range(0, 45, 3) for key in keys(scorer, "LIMIT", start, 3)]
        assert pages == keys(scorer, "LIMIT", 0, 45)
