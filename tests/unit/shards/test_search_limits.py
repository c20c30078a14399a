"""Tests search queries that could match too much, or take too much time or memory.

For example, an empty pattern must match nothing, and a query over a limit must fail before it does
the costly work. The expected results are those of RediSearch 2.10.
"""

import json
import tracemalloc

import pytest

from protocol.errors import CommandError
from shards.modules.json.document import Document
from shards.modules.json.path import compile_path
from shards.modules.search.expressions.escapes import unescape
from shards.modules.search.query import cache, limits
from tests.support.search import SearchShard

USERS = ("bob", "bob ", " bob", "al", "al bob", "b*b", " ")


@pytest.fixture
def shard():
    shard = SearchShard()
    shard.ask("FT.CREATE i ON JSON SCHEMA $.u AS u TAG $.u AS split TAG SEPARATOR , $.u AS t TEXT")
    for user in USERS:
        shard.ask("JSON.SET", user, "$", json.dumps({"u": user}))
    return shard


def search(shard, query, value=""):
    reply = shard.ask("FT.SEARCH i", query, "NOCONTENT", "PARAMS", 2, "p", value, "DIALECT", 2)
    return reply if isinstance(reply, bytes) else {key.decode() for key in reply[1:]}


@pytest.mark.parametrize(
    "query",
    [
        *("@u:{*}", "@u:{ * }", "@u:{**}", "@u:{al|*}", "@u:{* *}", "@u:{al *}", "@u:{b*b}"),
        *("@u:{bo**}", "@u:{**ob}", '@u:{""*}', '@u:{*""}', "@u:{w'b'*}", "-@u:{*}"),
        *("**", "bob**", "**bob", "@t:**", '""*', "w'b'*"),
        *("@t:(*)", "@t:(al|*)", "@t:,*", "@t:~*"),
    ],
)
def test_a_stray_asterisk_is_refused(shard, query):
    assert search(shard, query).startswith(b"Syntax error")


@pytest.mark.parametrize(
    "form",
    ["$p", "($p $p)", '"$p"', "w'$p'", '"will"', '"it is"', '" "', '"*"', '("...")', "\"w'*'\""],
)
def test_a_filter_without_indexed_words_does_not_vanish(shard, form):
    assert search(shard, f"@t:{form} @u:{{al}}", "will") == set()
    assert search(shard, f"(@t:{form}) | @u:{{al}}", "will") == {"al"}
    assert search(shard, f"-@t:{form} @u:{{al}}", "will") == {"al"}
    for options in "WITHSCORES", "WITHSCORES SCORER TFIDF", "SLOP 1":
        query = f"(@t:{form}) | (al ~@t:{form})"
        reply = shard.ask("FT.SEARCH i", query, *f"{options} PARAMS 2 p it DIALECT 2".split())
        assert reply[0] == b"2"


def test_a_bare_stop_word_is_dropped(shard):
    assert search(shard, "@t:will @u:{al}") == search(shard, '"the al" @u:{al}') == {"al"}


@pytest.mark.parametrize("query", ["@other: @t:al", "@other:, @t:al", "@other:(@t:al)"])
def test_nested_field_modifiers_all_apply(shard, query):
    shard.ask("FT.ALTER i SCHEMA ADD $.other AS other TEXT")
    assert shard.ask("FT.SEARCH i", query, "NOCONTENT") == [b"0"]
    assert shard.ask("FT.SEARCH i", query.replace("other", "other|t"), "NOCONTENT")[0] == b"2"


@pytest.mark.parametrize("form", ["$p*", "*$p", "*$p*", "w'$p'"])
@pytest.mark.parametrize("clause", ["@u:{%s}", "@t:%s", "@t:(%s)", "%s", "@u:{bob} %s"])
def test_an_empty_pattern_matches_nothing(shard, clause, form):
    assert search(shard, clause % form) == set()
    assert "bob" in search(shard, clause % form, "bob")


@pytest.mark.parametrize(
    ("query", "value", "expected"),
    [
        *(("@u:{$p}", user, {user}) for user in USERS),
        ("@u:{ bob }", "", {"bob"}),
        ("@u:{bob\\ }", "", {"bob "}),
        ('@u:{" bob"}', "", {" bob"}),
        ("@split:{bob}", "", {"bob", "bob ", " bob"}),
        ("@u:{b\\*b}", "", {"b*b"}),
        ("@u:{$p*}", "b*", {"b*b"}),
        ("@u:{al $p}", "bob", {"al bob"}),
        ('@t:"bo"*', "", {"bob", "bob ", " bob", "al bob"}),
        ("$p", "", set()),
    ],
)
def test_a_value_matches_only_itself(shard, query, value, expected):
    assert search(shard, query, value) == expected


def test_repeated_matches_are_not_copied(shard):
    path = "$.s[%s]" % ",".join("0" * 1200)  # noqa: UP031
    text = json.dumps({"s": ["a" * (1 << 20)]})
    document, compiled = Document.parse(text.encode()), compile_path(path.encode())
    tracemalloc.start()
    try:
        assert len(document.text(compiled)) == (1 << 20) + 2
        with pytest.raises(CommandError, match="evaluation limit"):
            document.values(compiled)
        assert tracemalloc.get_traced_memory()[1] < 8 << 20
    finally:
        tracemalloc.stop()
    shard.ask("JSON.SET big $", json.dumps({"u": "big", "s": ["a" * (250 << 10)]}))
    for command in "FT.SEARCH i @u:{big} RETURN 1", "FT.AGGREGATE i @u:{big} LOAD 1":
        assert b"reply size limit" in shard.ask(command, path, "DIALECT", 3)
        assert shard.ask(command, "$['u','u']", "DIALECT", 3)[-1][1] == b'["big","big"]'


@pytest.fixture
def clock_reads(monkeypatch):
    reads = []
    monkeypatch.setattr(limits, "monotonic", lambda: reads.append(0) or 0)
    return reads


@pytest.mark.parametrize("clause", ["@t:%s", "@u:{%s}"])
def test_the_deadline_is_checked_within_a_long_word(shard, clock_reads, clause):
    shard.ask("JSON.SET long $", json.dumps({"u": "b" + "a" * 20_000}))
    assert search(shard, clause % f"w'*{'a?' * 200}b'") == set()
    assert len(clock_reads) > 200


@pytest.mark.parametrize("command", ["FT.SEARCH i * RETURN", "FT.AGGREGATE i * LOAD"])
def test_the_deadline_is_checked_for_each_path(shard, clock_reads, command):
    shard.ask(command, 50, *(f"$..x{number}" for number in range(50)))
    assert len(clock_reads) >= 50 * len(USERS)


def test_a_long_field_name_is_refused_by_its_length(shard):
    reply = shard.ask("FT.HYBRID i SEARCH x VSIM", "@" + "-" * 1025, "aaaa")
    assert b"longer than 1024 bytes" in reply


def test_only_punctuation_and_whitespace_are_unescaped():
    text = "\\-\\ \\\\\\a\\1\\_\\é\\".encode()
    assert unescape(text) == "- \\\\a\\1_\\é\\".encode()
    assert unescape(text, any_character=True) == "- \\\\a\\1_é\\".encode()


def test_a_long_list_of_tags_is_parsed_once(shard, monkeypatch):
    parsed, parser = [], cache.Parser
    monkeypatch.setattr(cache, "Parser", lambda *args: parsed.append(args) or parser(*args))
    query = "@u:{" + "".join(f"user{n}|" for n in range(500)) + "al bob | bob |$p}"
    for _ in range(2):
        assert search(shard, query.replace("$p", "x")) == {"al bob", "bob"}
    assert len(parsed) == 1
    for user in "al", "b*b":
        assert search(shard, query, user) == {"al bob", "bob", user}
