"""Synonyms, languages and word positions, as FT.SEARCH shows them."""

import json

import pytest

from tests.support.resp_client import parse
from tests.support.shard import Shard


def create(definition, **documents):
    shard = Shard()
    assert shard.call("FT.CREATE", "index", *definition.split()) == b"+OK\r\n"
    for key, fields in documents.items():
        if "JSON" in definition:
            shard.call("JSON.SET", key, "$", json.dumps(fields))
        else:
            shard.call("HSET", key, *sum(fields.items(), ()))
    return shard


def found(shard, query, *options):
    """Return the matching one-letter keys as a string, best match first."""
    reply = parse(shard.call("FT.SEARCH", "index", query, "NOCONTENT", "DIALECT", 2, *options))
    return "".join(node.value.decode() for node in reply.value[1:])


def test_a_word_finds_its_synonyms_and_ranks_itself_first():
    texts = dict(a="small boy", b="small child", c="small goat", d="small kid", e="small boys")
    shard = create("SCHEMA t TEXT", **{key: {"t": text} for key, text in texts.items()})
    assert found(shard, "child") == "b"
    shard.call("FT.SYNUPDATE", "index", "young", "BOY", "child", "kid")
    shard.call("FT.SYNUPDATE", "index", "animal", "kid", "goat")
    assert found(shard, "child") == found(shard, "small child", "SLOP", 0) == "bad"
    assert found(shard, "kid") == "dcab"
    assert found(shard, "-child") == "ce"
    assert found(shard, "child", "VERBATIM") == found(shard, '"small child"') == "b"
    for expander, keys in ("DEFAULT", "abde"), ("SYNONYM", "abd"), ("SBSTEM", "ae"):
        assert sorted(found(shard, "boy", "EXPANDER", expander)) == list(keys)
    assert b"not supported" in shard.call("FT.SEARCH", "index", "boy", "EXPANDER", "PHONETIC")
    assert found(shard, "chil*") == "b"
    assert b"small <b>boy</b>" in shard.call("FT.SEARCH", "index", "child", "HIGHLIGHT")


def test_each_document_is_stemmed_in_its_own_language():
    shard = create(
        "LANGUAGE_FIELD language SCHEMA t TEXT",
        a={"t": "kindern running", "language": "german"},
        b={"t": "kindern running"},
    )
    assert found(shard, "kindes", "LANGUAGE", "german") == "a"
    assert found(shard, "runs") == "b"
    assert found(shard, '"kindern running"') == found(shard, "kin*") == "ab"
    shard.call("HDEL", "a", "language")
    assert found(shard, "kindes", "LANGUAGE", "german") == ""
    assert found(shard, "runs") == "ab"


def test_the_values_of_an_array_are_a_hundred_words_apart():
    shard = create("ON JSON SCHEMA $.t AS t TEXT", a={"t": ["x red", "fox y"]})
    assert found(shard, '"red fox"') == found(shard, "red fox", "SLOP", 99) == ""
    assert found(shard, '"fox y"') == found(shard, "red fox", "SLOP", 100) == "a"


@pytest.mark.parametrize("length", [2, 8, 9, 10, 17, 18])
def test_a_phrase_is_found_at_every_position(length):
    shard = create("SCHEMA t TEXT", a={"t": " ".join(f"w{at}" for at in range(length))})
    for at in range(1, length):
        assert found(shard, f'"w{at - 1} w{at}"') == "a"
        assert found(shard, f'"w{at} w{at - 1}"') == ""


@pytest.mark.parametrize("other", [0, 1, 2, 255, 256, 257, 258, 513])
def test_a_phrase_tells_apart_words_whose_numbers_share_a_byte(other):
    words = [f"w{number}" for number in range(600)]
    shard = create("SCHEMA t TEXT", a={"t": " ".join(words)})
    assert found(shard, f'"w0 w{other}"') == ("a" if other == 1 else "")
    assert found(shard, f'"w{other} w{other + 1} w{other + 2}"') == "a"
