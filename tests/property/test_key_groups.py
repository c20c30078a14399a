"""Compares the native and the Python key-to-slot functions with a model of key groups.

A key group is a rule that keeps keys with a common prefix in one slot.
"""

from __future__ import annotations

from binascii import crc_hqx
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocol import slots
from protocol.settings.key_groups import BUILT_IN, NO_GROUPS, KeyGroups, Rule, RuleError
from router.config.key_groups import configured_groups
from shardctl.common.key_slots import key_slot

PIECES = st.sampled_from([b"a", b"a", b"b", b":", b":", b"{", b"}", b"\0", b"\xff"])
KEYS = st.lists(PIECES, max_size=9).map(b"".join)
PREFIXES = st.lists(PIECES, min_size=1, max_size=3).map(b"".join)
BYTES = st.binary(min_size=1, max_size=8)


def groups_of(prefixes, separators, depths, tags, size):
    counted = st.builds(Rule, prefixes, depths, separators, st.just(b""))
    tagged = st.builds(partial(Rule), prefixes, tag=tags.filter(lambda tag: b"}" not in tag))
    return st.lists(counted | tagged, max_size=size).map(KeyGroups.of)


GROUPS = groups_of(PREFIXES, PIECES, st.integers(1, 4), PREFIXES, 32)
ANY_GROUPS = groups_of(BYTES, st.binary(min_size=1, max_size=1), st.integers(1, 64), BYTES, 8)


@pytest.fixture(autouse=True)
def no_rules_afterwards():
    yield
    slots.use_groups(NO_GROUPS)


def model(key: bytes, groups: KeyGroups) -> int:
    opening = key.find(b"{")
    closing = key.find(b"}", opening)
    matching = [rule for rule in groups.rules if key.startswith(rule[0])]
    if 0 <= opening < closing - 1:
        key = key[opening + 1 : closing]
    elif matching:
        rule = max(matching, key=lambda rule: len(rule.prefix))
        found = [at for at, byte in enumerate(key) if byte == ord(rule.separator)]
        if rule.tag:
            key = rule.tag
        elif len(found) >= rule.depth and found[rule.depth - 1]:
            key = key[: found[rule.depth - 1]]
    return crc_hqx(key, 0) % slots.SLOTS


@given(GROUPS, st.lists(KEYS, max_size=10))
def test_both_implementations_match_the_model(groups: KeyGroups, tails: list[bytes]) -> None:
    starts = {rule.prefix[:end] for rule in groups.rules for end in (-1, None)}
    keys = [start + tail for start in (b"", *starts) for tail in tails]
    expected = [model(key, groups) for key in keys]
    slots.use_groups(groups)
    assert [slots.key_slot(key) for key in keys] == expected
    assert [key_slot(key, groups) for key in keys] == expected
    slots.use_groups(BUILT_IN)
    odd = [key for key, slot in zip(keys, expected, strict=True) if slot % 2]
    assert slots.keys_outside(keys, groups, b"\1\0" * (slots.SLOTS // 2)) == odd


@given(ANY_GROUPS)
def test_any_rule_survives_the_data_files_and_the_config_file(groups: KeyGroups) -> None:
    assert KeyGroups.from_words(groups.words()) == groups
    assert groups.encode().isascii()
    assert groups.encode().split() == [groups.encode()]
    assert KeyGroups.decode(groups.encode()) == groups
    assert configured_groups(str(groups)) == groups


def test_a_queue_shares_the_slot_of_its_implied_tag() -> None:
    slots.use_groups(BUILT_IN)
    keys = (b"bull:mail", b"bull:mail:", b"bull:mail:7:lock", b"x{bull:mail}")
    assert {slots.key_slot(key) for key in keys} == {crc_hqx(b"bull:mail", 0) % slots.SLOTS}


def test_each_form_has_a_syntax_and_an_encoding() -> None:
    groups = configured_groups("a: 2 b. 3x. c 1x: d {x,y} e 1x7")
    assert str(groups) == "a: 2 b. 3x. c 1 d {x,y} e 1x7"
    assert groups.encode() == "a:=2,b.=3x.,c=1,d={x%2Cy},e=1x7"


@pytest.mark.parametrize("form", ["", "x", "2x", "2x..", "0x.", "65x.", "{}", "{a}b}", "{a", "2."])
def test_a_malformed_rule_is_refused(form: str) -> None:
    with pytest.raises(RuleError):
        KeyGroups.from_words(["a", form])
