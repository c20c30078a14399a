"""Compares search indexes on VECTOR fields with a brute-force model."""

from __future__ import annotations

import ctypes
import mmap
import os
import random
import subprocess
import sys

import numpy as np
import pytest
from pyroaring import BitMap

from protocol.errors import CommandError
from shards.modules.search.vectors import graph, kernels, rows
from shards.modules.search.vectors.field import VectorIndex
from shards.modules.search.vectors.params import ELEMENT_BYTES, METRICS, parse_params
from tests.support.servers import ROOT

pytestmark = pytest.mark.long


class Countdown:
    def __init__(self, checks=10**9):
        self.checks = checks

    def check(self):
        self.checks -= 1
        if self.checks < 0:
            raise TimeoutError


NEVER = Countdown()


def create(algorithm, kind="FLOAT32", dim=4, metric="L2", extra=""):
    pairs = f"TYPE {kind} DIM {dim} DISTANCE_METRIC {metric} {extra}".encode().split()
    params, _ = parse_params([algorithm.encode(), b"%d" % len(pairs), *pairs], 0)
    assert parse_params(params.words(), 0) == (params, len(params.words()))
    return VectorIndex(params)


def blob(field, vector):
    return field.prepare([np.asarray(vector).tolist()])[0]


def distance(metric, a, b):
    a, b = np.asarray(a, float), np.asarray(b, float)
    if metric == "L2":
        return ((a - b) ** 2).sum()
    return 1 - a @ b / (np.sqrt((a @ a) * (b @ b)) if metric == "COSINE" else 1)


def settle(field):
    while field.work():
        pass


@pytest.mark.parametrize("algorithm", ["FLAT", "HNSW"])
@pytest.mark.parametrize("metric", METRICS)
@pytest.mark.parametrize("kind", ELEMENT_BYTES)
def test_distances_follow_their_definitions(algorithm, metric, kind):
    field = create(algorithm, kind, 5, metric)
    vectors = np.random.default_rng(1).integers(1 if kind == "UINT8" else -100, 120, (100, 5))
    for document, vector in enumerate(vectors):
        field.add(document, [blob(field, vector)])
    settle(field)
    found = field.knn(blob(field, vectors[0]), 3, None, NEVER, {"HYBRID_POLICY": b"BATCHES"})
    expected = sorted((distance(metric, v, vectors[0]), d) for d, v in enumerate(vectors))[:3]
    assert found == [(d, pytest.approx(x, abs=1e-6)) for x, d in expected]


@pytest.mark.parametrize("algorithm", ["FLAT", "HNSW"])
@pytest.mark.parametrize("seed", range(3))
def test_random_writes_match_the_model(algorithm, seed, monkeypatch):
    """After random writes, KNN and range queries match a brute-force model exactly.

    Vectors of small integers give exact distances and many ties. An HNSW index this small is
    searched by a full scan, not through its graph.
    """
    monkeypatch.setattr(rows, "PAGE_ROWS_MAX", 7)
    rng = random.Random(seed)
    metric = ("L2", "IP", "L2")[seed]
    field = create(algorithm, "FLOAT32", 3, metric, "EF_CONSTRUCTION 8" * (algorithm == "HNSW"))
    model = {}

    def vector():
        return [rng.randrange(-4, 5) for _ in range(3)]

    for step in range(2000):
        document = rng.randrange(120)
        if model.pop(document, None):
            field.remove(document)
        if rng.random() < (0.9 if step % 1000 < 600 else 0.05):
            model[document] = [vector() for _ in range(rng.choice([1, 1, 1, 2, 9]))]
            field.add(document, field.prepare([model[document]]))
        for _ in range(seed * rng.randrange(3)):
            field.work()
        if step % 25:
            continue
        field.check()
        query, k, radius = vector(), rng.choice([1, 3, 20, 500]), rng.randrange(12)
        allowed = rng.choice([None, BitMap(rng.sample(range(130), rng.choice([0, 4, 90])))])
        exact = {
            document: min(distance(metric, query, v) for v in vectors)
            for document, vectors in model.items()
            if allowed is None or document in allowed
        }
        bound = max(sorted(exact.values())[:k], default=0)
        found = field.knn(blob(field, query), k, allowed, NEVER)
        assert dict(found) == {d: x for d, x in exact.items() if x <= bound}
        assert [x for _, x in found] == sorted(dict(found).values())
        assert field.within(blob(field, query), radius, allowed, NEVER) == {
            d: x for d, x in exact.items() if x <= radius
        }


@pytest.mark.parametrize("metric", METRICS)
@pytest.mark.parametrize("kind", ["FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16"])
def test_a_distance_does_not_depend_on_the_row(kind, metric):
    field = create("FLAT", kind, 37, metric)
    stored, query = (blob(field, v) for v in np.random.default_rng(2).standard_normal((2, 37)))
    for document in range(67):
        field.add(document, [stored])
    found = field.knn(query, 1, None, NEVER) + field.knn(query, 1, BitMap([5]), NEVER)
    assert len(found) == 68
    assert len({x for _, x in found}) == 1


def test_the_graph_keeps_its_recall_through_updates(monkeypatch):
    monkeypatch.setattr(graph, "WIDTH_COST", 2)
    rng = np.random.default_rng(3)
    centres = rng.standard_normal((10, 16))
    field, flat = create("HNSW", dim=16, extra="EF_CONSTRUCTION 40"), create("FLAT", dim=16)
    scanned = []
    scan = rows.Rows.scan
    monkeypatch.setattr(rows.Rows, "scan", lambda *a: scanned.append(a[4:]) or scan(*a))

    def vector():
        return blob(field, centres[rng.integers(10)] + 0.4 * rng.standard_normal(16))

    present = set()
    traversed = 0
    for step, document in enumerate([*range(1000), *rng.integers(1000, size=2500).tolist()]):
        stored = vector()
        for index in field, flat:
            if document in present:
                index.remove(document)
            index.add(document, [stored])
        present.add(document)
        field.work()
        if step < 999 or step % 250 != 249:
            continue
        field.check()
        assert field.memory() < 4 * 1000 * (64 + 350)
        hits = wanted = 0
        for allowed in [None, BitMap(range(0, 1000, 2))] * 4:
            query = vector()
            exact = dict(flat.knn(query, 10, allowed, NEVER))
            radius = max(exact.values())
            scanned.clear()
            nearest = dict(field.knn(query, 10, allowed, NEVER))
            traversed += () not in scanned
            near = field.within(query, radius, allowed, NEVER)
            assert len(nearest) == 10
            assert near.items() <= exact.items()
            assert allowed is None or all(document in allowed for document in nearest)
            hits += len(nearest.items() & exact.items()) + len(near)
            wanted += 20
        assert hits >= 0.95 * wanted
    assert traversed > 40


@pytest.mark.parametrize("links_per_write", [0, 1])
def test_overwriting_vectors_needs_no_more_memory(links_per_write):
    field = create("HNSW", extra="EF_CONSTRUCTION 8")
    vectors = iter(np.random.default_rng(4).random((1200, 4), np.float32))
    for document in range(300):
        field.add(document, [next(vectors).tobytes()])
    settle(field)
    before = field.memory()
    for document in [*range(300)] * 3:
        field.remove(document)
        field.add(document, [next(vectors).tobytes()])
        for _ in range(links_per_write):
            field.work()
        assert field.memory() == before
    settle(field)
    field.check()


def test_vectors_find_themselves_after_many_replacements():
    rng, count = np.random.default_rng(0), 1500
    field, vectors = create("HNSW", dim=48, extra="M 8 EF_CONSTRUCTION 64"), {}
    for documents in range(count), *(rng.choice(count, 600, False).tolist() for _ in range(3)):
        for document in documents:
            if document in vectors:
                field.remove(document)
            vectors[document] = rng.standard_normal(48, np.float32).tobytes()
            field.add(document, [vectors[document]])
        settle(field)
    lost = [one for one, blob in vectors.items() if field.knn(blob, 1, None, NEVER)[0][0] != one]
    assert len(lost) < count / 200


@pytest.mark.skipif(not kernels.graph_metric("L2"), reason="the CPU lacks AVX2")
@pytest.mark.parametrize("metric", METRICS)
def test_the_graph_metrics_follow_their_definitions(metric):
    signature = ctypes.CFUNCTYPE(ctypes.c_float, ctypes.c_char_p, ctypes.c_char_p, ctypes.c_size_t)
    function, rng = signature(kernels.graph_metric(metric)), np.random.default_rng(5)
    for dim in range(1, 50):
        for scale in (1, 1e-30, 1e30) if metric == "COSINE" else (1,):
            a, b = (rng.standard_normal((2, dim)) * scale).astype("f4")
            expected = pytest.approx(distance(metric, a, b), abs=1e-4)
            assert function(a.tobytes(), b.tobytes(), dim) == expected


def test_deleted_neighbours_do_not_shorten_the_result():
    field = create("HNSW", dim=1, extra="EF_CONSTRUCTION 16")
    for document in range(3000):
        field.add(document, [blob(field, [document])])
    settle(field)
    for document in range(100):
        field.remove(document)
    assert [d for d, _ in field.knn(blob(field, [0]), 3, None, NEVER)] == [100, 101, 102]
    far = BitMap(range(1500, 3000))
    assert [d for d, _ in field.knn(blob(field, [0]), 2, far, NEVER)] == [1500, 1501]


@pytest.mark.parametrize("algorithm", ["FLAT", "HNSW"])
def test_memory_returns_after_deletes_without_idle_time(algorithm):
    field = create(algorithm)
    stored = [blob(field, [1, 2, 3, 4])]
    for document in range(5000):
        field.add(document, stored)
    full = field.memory()
    for document in range(5000):
        field.remove(document)
    field.check()
    assert field.memory() < full / 25


@pytest.mark.parametrize("algorithm", ["FLAT", "HNSW"])
def test_a_scan_stops_at_its_deadline(algorithm, monkeypatch):
    monkeypatch.setattr(rows, "PAGE_ROWS_MAX", 8)
    field = create(algorithm)
    stored = blob(field, [1, 2, 3, 4])
    for document in range(100):
        field.add(document, [stored])
    with pytest.raises(TimeoutError):
        field.knn(stored, 1, None, Countdown(5))
    with pytest.raises(TimeoutError):
        field.within(stored, 1, BitMap([1]), Countdown(0))


@pytest.mark.parametrize("metric", METRICS)
def test_extreme_vectors_have_ordered_distances(metric):
    field = create("HNSW", dim=2, metric=metric)
    for document, vector in enumerate([[0, 0], [3e38, -3e38], [3e38, 3e38], [1e-45, 0]]):
        field.add(document, [blob(field, vector)])
    settle(field)
    distances = [x for _, x in field.knn(blob(field, [3e38, 3e38]), 4, None, NEVER)]
    assert len(distances) == 4
    assert not np.isnan(distances).any()


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("FLOAT32", b"1234"),
        ("FLOAT32", b""),
        ("FLOAT32", np.array([1, np.nan], "f4").tobytes()),
        ("FLOAT64", np.array([1, -np.inf]).tobytes()),
        ("FLOAT16", np.array([1, np.inf], "f2").tobytes()),
        ("BFLOAT16", b"\0\0\xc0\x7f"),
        ("FLOAT32", [1]),
        ("FLOAT32", []),
        ("FLOAT32", [1, True]),
        ("FLOAT32", [1, "2"]),
        ("FLOAT32", [1, None]),
        ("FLOAT32", [[1, 2], [1]]),
        ("FLOAT32", "12345678"),
        ("FLOAT32", [1, 1e39]),
        ("BFLOAT16", [1, -1e39]),
        ("FLOAT16", [1, 70000]),
        ("INT8", [1, 128]),
        ("INT8", [1, 0.5]),
        ("UINT8", [1, -1]),
    ],
)
def test_a_bad_vector_is_rejected(kind, value):
    field = create("FLAT", kind, 2)
    with pytest.raises(ValueError, match="vector"):
        field.prepare([value])
    if isinstance(value, bytes):
        with pytest.raises(CommandError, match="query vector"):
            field.knn(value, 1, None, NEVER)


@pytest.mark.parametrize(
    ("words", "named"),
    [
        ("IVF 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2", "IVF"),
        ("SVS-VAMANA 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 COMPRESSION ZIP", "COMPRESSION"),
        ("FLAT 6 TYPE INT32 DIM 2 DISTANCE_METRIC L2", "INT32"),
        ("FLAT 6 TYPE FLOAT32 DIM 32769 DISTANCE_METRIC L2", "DIM"),
        ("FLAT 6 TYPE FLOAT32 DIM 0 DISTANCE_METRIC L2", "DIM"),
        ("FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L1", "L1"),
        ("FLAT 4 TYPE FLOAT32 DIM 2", "DISTANCE_METRIC"),
        ("FLAT 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 4", "'M'"),
        ("HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 1", " M:"),
        ("HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 EPSILON nan", "EPSILON"),
        ("FLAT 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2", "number of arguments"),
        ("FLAT", "count"),
    ],
)
def test_a_bad_declaration_is_refused_by_name(words, named):
    with pytest.raises(CommandError, match=named):
        parse_params(words.encode().split(), 0)


@pytest.mark.parametrize("name", ["EF_RUNTIME", "EPSILON", "SEARCH_WINDOW_SIZE", "HYBRID_POLICY"])
def test_a_bad_query_attribute_is_refused_by_name(name):
    with pytest.raises(CommandError, match=name):
        create("FLAT").knn(bytes(16), 1, None, NEVER, {name: b"10"})


def test_the_libraries_start_no_threads():
    program = """
import os, types
from shards.modules.search.vectors.field import VectorIndex, VectorParams
for kind in "FLOAT32", "FLOAT16":
    field = VectorIndex(VectorParams("HNSW", kind, 64, "L2", ef_construction=8))
    for document in range(2000):
        field.add(document, field.prepare([[document] * 64]))
        field.work()
    for k in 1, 2000:
        field.knn(field.prepare([[0] * 64])[0], k, None, types.SimpleNamespace(check=int))
print(len(os.listdir("/proc/self/task")))
"""
    environment = {name: value for name, value in os.environ.items() if "THREADS" not in name}
    threads = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=environment)
    assert threads == b"1\n"


def test_selection_kernels_agree_with_sorting():
    rng = np.random.default_rng(7)
    for count in [*range(40), 1000]:
        owners = rng.integers(rows.DEAD, 30, count)
        distances = rng.choice([*range(-3, 40), np.inf], count)
        pairs = sorted(zip(distances.tolist(), owners.tolist(), strict=True))
        for limit in (0, 1, 2, count // 2, count, count + 1):
            for radius in (5, np.inf):
                bound = min(radius, pairs[limit - 1][0]) if 0 < limit < count else radius
                found = kernels.nearest_owners(owners, distances, limit, radius)
                assert found == {owner: far for far, owner in reversed(pairs) if far <= bound}
                assert list(found.values()) == sorted(found.values())
        for allowed in (BitMap(), BitMap([0]), BitMap([3, 17]), BitMap(range(0, 900, 2))):
            expected = np.isin(owners, list(allowed)).nonzero()[0].tolist()
            assert rows.allowed_positions(owners, allowed).tolist() == expected


def test_a_small_index_counts_its_page_and_builds_no_graph():
    field = create("HNSW")
    for document in [*range(8)] * 2:
        field.add(document, [blob(field, [1, 2, 3, document])])
        assert not field.work()
        assert 0 < field.memory() - mmap.PAGESIZE < 4096
        field.remove(document)
    for document in range(graph.WIDTH_MIN):
        field.add(document, [blob(field, [1, 2, 3, document])])
    assert field.backlog == graph.WIDTH_MIN
    assert field.memory() > 64 << 10
    settle(field)
    field.check()


def test_zero_vectors_do_not_hide_the_others():
    vectors = np.random.default_rng(1).standard_normal((1300, 64), np.float32)
    vectors[::10] = 0
    field, flat = create("HNSW", dim=64, extra="EF_CONSTRUCTION 40"), create("FLAT", dim=64)
    for index in field, flat:
        for document, vector in enumerate(vectors):
            index.add(document, [vector.tobytes()])
        index.add(2000, [vectors[0].tobytes(), (-vectors[1]).tobytes()])
        index.add(2001, [vectors[0].tobytes(), vectors[2].tobytes()])
        index.remove(10)
        index.remove(2001)
    settle(field)
    field.check()
    for query in map(bytes, [*vectors[:30], -vectors[1]]):
        for allowed in None, BitMap(range(25)):
            assert field.knn(query, 1, allowed, NEVER) == flat.knn(query, 1, allowed, NEVER)
        assert field.within(query, 1, None, NEVER) == flat.within(query, 1, None, NEVER)


@pytest.mark.parametrize("algorithm", ["FLAT", "HNSW"])
@pytest.mark.parametrize("copies", [1, 3])
def test_many_ties_are_cut_by_key(algorithm, copies):
    field, keys = create(algorithm, dim=1), [b"%03d" % (500 - n) for n in range(500)]
    for document in range(500):
        field.add(document, [blob(field, [1 if document < 2 else 2])] * copies)
    found = dict(field.knn(blob(field, [0]), 5, None, NEVER, keys=keys))
    assert found.keys() >= {0, 1, 497, 498, 499}
    assert len(found) < 20
