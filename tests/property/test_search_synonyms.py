"""Compares the Cython synonym table with a model: a list of (group, term) pairs."""

from random import Random

import pytest

from protocol.errors import CommandError
from shards.modules.search.index.synonyms import Synonyms
from shards.modules.search.schema import synonyms as schema


@pytest.mark.parametrize("seed", range(10))
def test_it_matches_the_model(seed):
    draw, synonyms, pairs = Random(seed), Synonyms(), {}
    names = [draw.randbytes(draw.choice((0, 1, 11, 12, 200))) for _ in range(60)]
    for _ in range(100):
        name = draw.choice(names)
        assert synonyms.groups_of(name) == sorted(group for group, term in pairs if term == name)
        assert synonyms.terms_of(name) == [term for group, term in pairs if group == name]
        terms = draw.choices(names, k=draw.randrange(8))
        length, before = len(synonyms), synonyms.by_term()
        synonyms.update(name, terms)
        assert synonyms.as_of(length).by_term() == before
        pairs |= dict.fromkeys((name, term) for term in terms)
        synonyms.check()
    assert {(words[2], term) for words in synonyms.commands(b"i") for term in words[4:]} == {*pairs}


def test_an_update_beyond_the_limit_changes_nothing(monkeypatch):
    monkeypatch.setattr(schema, "MEMBERSHIPS_MAX", 3)
    synonyms = Synonyms()
    synonyms.update(b"1", [b"a", b"b"])
    with pytest.raises(CommandError, match="at most 3"):
        synonyms.update(b"2", [b"a", b"c"])
    synonyms.update(b"1", [b"a", b"b", b"c"])
    assert synonyms.by_term() == {b"a": [b"1"], b"b": [b"1"], b"c": [b"1"]}
    synonyms.check()
