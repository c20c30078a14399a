"""Predicting the keys that a counter numbers."""

import pytest

from router.worker.batching.sequences import Sequences, successors


def after(*batches, pattern=b"q1:%d:lock"):
    sequences = Sequences()
    for numbers in batches:
        keys = [pattern % number for number in numbers]
        sequences.learn({1}, keys[:1], [b"wait", b"declared:%d" % len(keys), *keys])
    assert sequences.predict({2}) == []
    return sorted(sequences.predict({1}))


def test_a_sequence_is_continued_with_a_margin():
    assert after([1, 2], [3, 4]) == [b"q1:5:lock", b"q1:6:lock", b"q1:7:lock"]


def test_one_small_batch_does_not_shrink_the_next_prediction_to_its_size():
    assert len(after([1], range(2, 18), [18])) == 21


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
