"""Compares FT.SUGGET with a brute-force model that scores every dictionary entry."""

from __future__ import annotations

from ctypes import c_float
from functools import cache
from math import exp, sqrt
from random import Random

import pytest

from tests.support.datasets import ask
from tests.support.shard import Shard
from tests.support.soak import scaled


@cache
def edits(prefix, text):
    if not prefix or not text:
        return len(prefix)
    replaced = edits(prefix[1:], text[1:]) + (prefix[0] != text[0])
    return min(replaced, edits(prefix[1:], text) + 1, edits(prefix, text[1:]) + 1)


def completions(scores, prefix, edits_max):
    found = []
    for text, score in scores.items():
        if (distance := edits(prefix.lower(), text.lower())) <= edits_max:
            weighted = c_float((2**31 if text == prefix.lower() else score) * exp(-2 * distance))
            divisor = sqrt(1 + abs(len(text) - len(prefix.encode())))
            found.append((-c_float(weighted.value / divisor).value, text.lower(), text.encode()))
    return [(text, -score) for score, _, text in sorted(found)]


@pytest.mark.parametrize("seed", range(scaled(2, 20)))
def test_the_best_completions_are_those_of_the_model(seed):
    draw, shard, scores = Random(seed), Shard(), {}
    for _ in range(500):
        text = "".join(draw.choices("abAéÉ😀" if seed % 2 else "abc", k=draw.randint(1, 5)))
        score, increments = draw.choice([1, 1, 1, 0, -2, draw.randrange(99)]), draw.randrange(2)
        if draw.random() < 0.25:
            assert int(ask(shard, "FT.SUGDEL", "key", text)) == (scores.pop(text, None) is not None)
        else:
            scores[text] = score + increments * scores.get(text, 0)
            size = ask(shard, "FT.SUGADD", "key", text, score, *["INCR"] * increments)
            assert int(size) == len(scores)
        prefix, count, fuzzy = text[draw.randrange(4) :], draw.choice([1, 2, 9]), draw.randrange(2)
        reply = ask(
            shard, "FT.SUGGET", "key", prefix, "WITHSCORES", "MAX", count, *["FUZZY"] * fuzzy
        )
        found = list(zip(reply[::2], map(float, reply[1::2]), strict=True))
        assert found == completions(scores, prefix, fuzzy)[:count]
    shard.keyspace.check()
    for text in scores:
        ask(shard, "FT.SUGDEL", "key", text)
    assert shard.call("EXISTS", "key") == b":0\r\n"


def test_an_update_keeps_the_payload_and_trim_drops_unlikely_results():
    shard = Shard()
    for words in ("ab", 1, "PAYLOAD", "p"), ("ab", 50), ("ac", 6), ("ad", 4):
        ask(shard, "FT.SUGADD", "key", *words)
    assert ask(shard, "FT.SUGGET", "key", "A", "TRIM", "WITHPAYLOADS") == [b"ab", b"p", b"ac", None]


def test_the_length_limits():
    shard = Shard()
    for text, size in ("", 0), ("a" * 256, 0), ("€" * 171, 0), ("a" * 255, 1), ("€" * 170, 2):
        assert int(ask(shard, "FT.SUGADD", "key", text, 1)) == size
    assert ask(shard, "FT.SUGGET", "key", "a" * 99 + "b", "FUZZY") == [b"a" * 255]
    assert shard.call("FT.SUGGET", "key", "a" * 101) == b"-Invalid query\r\n"
