"""Compares the native array code of search with plain Python: sorting, grouping and expressions."""

import math
import random
from array import array
from fractions import Fraction

import pytest
from pyroaring import BitMap

from protocol.errors import CommandError
from protocol.reply import Reply
from shards.modules.search.aggregate.writer import write_rows
from shards.modules.search.arrays.arithmetic import OPERATIONS
from shards.modules.search.arrays.columns import MISSING, Coded, narrowed, take, to_list
from shards.modules.search.arrays.grouping import condense_sums, distinct, distinct_pairs, tally
from shards.modules.search.arrays.selection import leading, quantiles
from shards.modules.search.expressions.budget import Budget
from shards.modules.search.expressions.nodes import Frame, column_of
from shards.modules.search.expressions.parser import Expression
from shards.modules.search.expressions.values import order, text
from shards.modules.search.fields import ordering, string_order
from shards.modules.search.index.index import Index
from shards.modules.search.schema.parser import parse_create
from tests.support.soak import scaled

NUMBERS = [0.0, -0.0, 1.0, 1 + 2**-52, -0.5, -3.0, 1.7e9, 1e308, -math.inf, math.inf, math.nan]
OTHERS = [b"", b"\0", b"2", b"\xff", b"long prefix a", b"long prefix b", None]
OTHERS += [(), (None,), (b"a", math.nan), (b"a",), (1.0,)]
SIMILAR = [b"x" * n + end for n in (6, 7, 14, 200) for end in (b"", b"\0", b"a", b"b")]


@pytest.fixture(params=range(scaled(2, 40)))
def rng(request):
    return random.Random(request.param)


def column(rng, length):
    fractions = [rng.random() for _ in range(900)]
    pool = rng.choice([NUMBERS, OTHERS, NUMBERS + OTHERS, SIMILAR, fractions])
    pool = [*pool, pool[0], MISSING]
    coded = Coded(array("I", rng.choices(range(len(pool)), k=length)), pool)
    return rng.choice([coded, to_list(coded), narrowed(to_list(coded))])


def test_selection_matches_a_stable_sort(rng):
    for _ in range(60):
        length, nulls_last = rng.choice([0, 1, 13, 400]), rng.random() < 0.5
        keys = [(column(rng, length), rng.random() < 0.5) for _ in range(rng.randint(1, 3))]
        rows = list(range(length))
        for values, descends in reversed([(to_list(one), down) for one, down in keys]):
            last = [v is MISSING or (v is None and nulls_last) for v in values]
            ranks = [() if v is None or v is MISSING else order(v) for v in values]
            rows.sort(key=ranks.__getitem__, reverse=descends)
            rows.sort(key=last.__getitem__)
        count, start = rng.choice([0, 1, 10, 150, 999]), rng.choice([0, 0, 5, 140])
        assert list(leading(keys, count, nulls_last, start)) == rows[start:count]


def test_quantiles_are_elements_of_the_sorted_groups(rng):
    for length in 0, 1, 30, 900:
        groups = array("I", rng.choices(range(3), k=length))
        numbers = array("d", [rng.choice([*NUMBERS[:-1], rng.random()]) for _ in groups])
        for fraction in 0, rng.random(), 1:
            for group, found in enumerate(quantiles(groups, 4, numbers, fraction)):
                ordered = sorted(n for g, n in zip(groups, numbers, strict=True) if g == group)
                rank = max(math.ceil(fraction * len(ordered)), 1)
                assert found == ordered[rank - 1] if ordered else math.isnan(found)


def test_replies_show_numbers_as_expressions_do(rng):
    numbers = [*NUMBERS]
    for power in range(-6, 14):
        edges = 1, 1 - 1e-16, 1 - 4e-13, 1 - 6e-13, 1 + 1e-14, 1.000000000005, 1.5
        numbers += [n * 10.0**power for n in (*edges, *(rng.uniform(-9, 9) for _ in range(200)))]
    reply = Reply(2)
    write_rows(reply, len(numbers), {b"n": array("d", numbers)}, None, b"", b"", lambda: None)
    assert reply.take().split(b"\r\n")[4::5] == [*map(text, numbers)]


def test_groups_are_numbered_by_first_appearance(rng):
    def numbering(values):
        firsts = {}
        groups = [firsts.setdefault(v, (len(firsts), row))[0] for row, v in enumerate(values)]
        return array("I", groups), array("I", [row for _, row in firsts.values()])

    for length in [0, 1, 50, 1500] * 5:
        one, other = column(rng, length), column(rng, length)
        assert distinct(one, is_exact=True) == numbering(map(repr, to_list(one)))
        assert distinct(one) == numbering(order(None if v is MISSING else v) for v in to_list(one))
        pair = distinct(one)[0], distinct(other)[0]
        assert distinct_pairs(*pair) == numbering(zip(*pair, strict=True))


@pytest.mark.parametrize("exponents", [(0, 20), (-1074, 1023), (1020, 1023)])
def test_condensed_sums_are_exact(rng, exponents):
    def sums(groups, terms):
        pairs = list(zip(groups, map(Fraction, terms), strict=True))
        return [sum(term for group, term in pairs if group == one) for one in range(4)]

    groups = array("I", rng.choices(range(3), k=300))
    terms = array("d", [math.ldexp(rng.uniform(-2, 2), rng.randint(*exponents)) for _ in groups])
    owners, fewer, weights = condense_sums(groups, 4, terms)
    assert sums(owners, fewer) == sums(groups, terms)
    assert tally(owners, 4, weights) == tally(groups, 4)
    assert len(fewer) <= 12 or exponents != (0, 20)


def test_kernels_refuse_arrays_that_do_not_fit():
    with pytest.raises(IndexError):
        take([b"a"], array("I", [1]))
    with pytest.raises(IndexError):
        tally(array("I", [3]), 3)
    with pytest.raises(ValueError, match="length"):
        leading([([b"a"], False), ([], False)], 1)
    with pytest.raises(ValueError, match="numbers"):
        to_list(array("I", [1]))


def test_a_column_gets_the_values_that_its_rows_get_alone(rng):
    sources = [b"exists(@a) && @a || @b", b"case(exists(@a), @a, @b)", b"format('%s%s', @a, @b)"]
    for name in OPERATIONS:
        is_unary = name[:1].isalpha() or name == b"!"
        forms = [b"%b(@a)"] if is_unary else [b"@a %b @b", b"@a %b '2'", b"-3 %b @b"]
        sources += [form % name for form in forms]
    times = [rng.uniform(0, 2.5e11) for _ in range(4)]
    for expression in (Expression(source, {}) for source in sources):
        for pool in NUMBERS, times, [MISSING, *rng.sample(NUMBERS + OTHERS, 5)]:
            rows, expected = [], []
            for row in ({b"a": a, b"b": b} for a in pool for b in pool):
                try:
                    expected.append(expression.evaluate(row))
                except CommandError:
                    continue
                rows.append(row)
            table = {name: narrowed([row[name] for row in rows]) for name in (b"a", b"b")}
            frame = Frame(len(rows), table.get, Budget(1 << 20, lambda: None))
            assert repr(to_list(column_of(expression.root, frame))) == repr(expected)


def test_a_lenient_expression_tolerates_missing_operands():
    for source, value in (b"@x != 1", 0), (b"@x || @a == 1", 1), (b"!(@a && @x)", 1):
        assert Expression(source, {}, lenient=True).evaluate({b"a": 1.0}) == value
    with pytest.raises(CommandError, match="EXISTS"):
        Expression(b"@x + 1 > 0", {}, lenient=True).evaluate({})


def test_documents_stay_ordered_under_writes(rng, monkeypatch):
    monkeypatch.setattr(string_order, "BLOCK_MAX", 8)
    index, model = Index(parse_create(b"FT.CREATE i SCHEMA t TAG SORTABLE n NUMERIC".split())), {}
    for chance in 0.9, 0.5, 0.05, 0.9:
        for key in (b"%d" % rng.randrange(200) for _ in range(400)):
            if rng.random() < chance:
                names = rng.choices([b"t", b"n"], k=2)
                model[key] = {name: [b"%d" % rng.randrange(10, 50)] for name in names}
                index.put(key, model[key])
            elif model.pop(key, None):
                index.delete(key)
        index.check()
        index.fields[b"t"].sort_keys.check()
        for keys in [], sorted(model), sorted(model)[::9], sorted(model)[60:]:
            ids = BitMap(map(index.ids.get, keys))
            for count, after in (3, None), (3, b"15"), (5, b"97"), (500, b"4"), (0, None):
                expected = [key for key in keys if key > (after or b"")][:count]
                assert take(index.keys, index.key_order.first(ids, count, after)) == expected
            for name, field in index.fields.items():
                down, values = rng.random() < 0.5, {k: model[k].get(name) for k in keys}
                expected = sorted(filter(values.get, keys), key=values.get, reverse=down)
                expected += [key for key in keys if not values[key]]
                halves = BitMap(list(ids)[::2]), BitMap(list(ids)[1::2])
                parts = [ordering.leaders(field, index.keys, half, 30, down) for half in halves]
                assert ordering.page_keys(parts, 7, 30, down) == expected[7:30]
