"""Tests how shardctl escapes untrusted text, such as key names, before it prints it."""

from __future__ import annotations

import pytest

from shardctl.common.escaping import printable
from shardctl.common.render import command


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("App\\User é 日本", "App\\User é 日本"),
        ("\x1b]0;title\a\r\n\x7f", r"\x1b]0;title\x07\x0d\x0a\x7f"),
        ("\x9b\u202e\u200b", r"\xc2\x9b\xe2\x80\xae\xe2\x80\x8b"),
        (b"\xff\xc3", r"\xff\xc3"),
        ("\udcff\ud800", r"\xff\xed\xa0\x80"),
    ],
)
def test_only_printable_characters_remain(text: str | bytes, shown: str) -> None:
    assert printable(text) == printable(shown) == shown


def test_arguments_are_quoted_where_their_boundaries_are_unclear() -> None:
    assert command(["MSET", "a b", "", "\x1b", 'x"\\']) == r'MSET "a b" "" "\x1b" "x\"\\"'
