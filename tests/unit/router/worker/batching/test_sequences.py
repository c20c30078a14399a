"""Predicting the keys that a counter numbers."""

import pytest

from router.worker.batching.sequences import Sequences, successors


def after(*batches, calls=1, pattern=b"q1:%d:lock"):
    """The prediction for so many calls, after batches of one call each."""
    sequences = Sequences()
    for numbers in batches:
        keys = [pattern % number for number in numbers]
        written = [(key, 1) for key in (b"wait", b"declared:%d" % len(keys), *keys)]
        sequences.learn({1}, 1, keys[:1], written)
    assert sequences.predict({2}, calls) == []
    return sorted(sequences.predict({1}, calls))


def test_a_sequence_is_continued_in_proportion_to_the_calls():
    assert after([1, 2], [3, 4], calls=2) == [b"q1:%d:lock" % number for number in (5, 6, 7, 8)]


def test_numbers_that_other_workers_take_are_allowed_for():
    assert after([1], [4]) == [b"q1:%d:lock" % number for number in (5, 6, 7, 8)]


def test_one_narrow_gap_does_not_shrink_the_next_prediction_to_its_size():
    assert len(after([1], [18], [19])) == 22


def test_a_prediction_is_bounded():
    assert len(after([1], range(2, 500), calls=100)) == 1024


def test_both_ends_of_a_short_queue_are_followed():
    sequences = Sequences()
    for added, taken in (([3, 4], [1, 2]), ([5, 6], [3, 4])):
        written = [(b"job:%d" % n, id) for id, some in enumerate((added, taken)) for n in some]
        sequences.learn({1}, 4, [b"job:1"], written)
    assert sequences.predict({1}, 3) == [b"job:%d" % number for number in range(5, 10)]


def test_both_ends_of_a_long_queue_are_followed():
    assert after([1, 9000], [2, 9001]) == [b"q1:3:lock", b"q1:9002:lock"]


@pytest.mark.parametrize(
    "batches",
    [
        [[1]],
        [[5], [5]],
        [[9], [8]],
        [[1], [90_000]],
        [[1], [2], []],
        [range(0, 20, 2), range(20, 40, 2)],
        [[2**63 - 2], [2**63 - 1]],
    ],
)
def test_other_numbers_predict_nothing(batches):
    assert after(*batches) == []


def test_successors_follow_both_ends_of_each_pattern():
    keys = [b"job:7", b"meta", b"job:20", b"job:9", b"job:7:lock"]
    assert successors(keys, 1) == [b"job:8", b"job:21", b"job:8:lock"]


def test_successors_are_bounded():
    assert len(successors([b"job:1", b"job:1000000"], 10**6)) == 1024
