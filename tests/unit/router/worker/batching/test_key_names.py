"""What is learnt of the keys that a script has not declared."""

from __future__ import annotations

import pytest

from router.worker.batching.key_names import LESSONS_MAX, TEMPLATES_MAX, Wanted, template_of

HEAD = [b"EVAL", b"script", b"1"]


@pytest.mark.parametrize(
    ("key", "words", "template"),
    [
        (b"job:17:lock", [b"job:17"], (3, b":lock")),
        (b"job:17:lock", [b"job:", b"17"], (3, 4, b":lock")),
        (b"lock:{job:17}", [b"job:17"], (b"lock:{", 3, b"}")),
        (b"job:17", [b"x", b"job:17"], (4,)),
        (b"totals", [b"job:17"], (b"totals",)),
        (b"job:18:lock", [b"job:17"], None),
        (b"job:17", [b"job:", b"1"], None),
    ],
)
def test_a_name_is_made_of_the_longest_words_and_text_without_digits(
    key: bytes, words: list[bytes], template: object
) -> None:
    assert template_of(key, HEAD + words) == template


def test_what_was_needed_twice_is_expected() -> None:
    wanted = Wanted()
    for number in (1, 2):
        assert not wanted.keys([*HEAD, b"job:30"])
        words = [*HEAD, b"job:%d0" % number]
        wanted.learn(words, [b"job:%d0:lock" % number, b"next:%d:lock" % number])
    assert wanted.keys([*HEAD, b"job:30"]) == [b"job:30:lock"]
    assert wanted.keys(HEAD) == []


def test_a_script_whose_keys_have_no_order_is_not_learnt_for_ever() -> None:
    wanted = Wanted()
    names = [bytes([97 + number]) * 3 for number in range(TEMPLATES_MAX + 1)]
    for _ in range(LESSONS_MAX + 1):
        wanted.learn(HEAD, names)
    assert wanted.keys(HEAD) == []
    assert wanted.lessons == LESSONS_MAX


def test_of_calls_that_ran_together_a_name_counts_by_the_words_of_its_call() -> None:
    wanted = Wanted()
    for _ in range(3):
        wanted.learn([*HEAD, b"cart:alice"], [b"cart:alice:lock", b"cart:bob:lock"], alone=False)
    assert wanted.keys([*HEAD, b"cart:eve"]) == [b"cart:eve:lock"]
