"""The native and the Python slot functions against a model of the key group rules."""

from __future__ import annotations

from binascii import crc_hqx

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocol import slots
from protocol.key_groups import BUILT_IN, NO_GROUPS, KeyGroups
from router.config.key_groups import configured_groups
from shardctl.common.key_slots import key_slot

PIECES = st.sampled_from([b"a", b"a", b"b", b":", b":", b"{", b"}", b"\0", b"\xff"])
KEYS = st.lists(PIECES, max_size=9).map(b"".join)
PREFIXES = st.lists(PIECES, min_size=1, max_size=3).map(b"".join)
GROUPS = st.dictionaries(PREFIXES, st.integers(1, 4), max_size=12).map(dict.items).map(KeyGroups.of)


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
        _, wanted = max(matching, key=lambda rule: len(rule[0]))
        colons = [at for at, byte in enumerate(key) if byte == ord(":")]
        if len(colons) >= wanted and colons[wanted - 1]:
            key = key[: colons[wanted - 1]]
    return crc_hqx(key, 0) % slots.SLOTS


@given(GROUPS, st.lists(KEYS, max_size=10))
def test_both_implementations_match_the_model(groups: KeyGroups, tails: list[bytes]) -> None:
    keys = [prefix + tail for prefix in (b"", *dict(groups.rules)) for tail in tails]
    expected = [model(key, groups) for key in keys]
    slots.use_groups(groups)
    assert [slots.key_slot(key) for key in keys] == expected
    assert [key_slot(key, groups) for key in keys] == expected
    slots.use_groups(BUILT_IN)
    odd = [key for key, slot in zip(keys, expected, strict=True) if slot % 2]
    assert slots.keys_outside(keys, groups, b"\1\0" * (slots.SLOTS // 2)) == odd


@given(st.dictionaries(st.binary(min_size=1, max_size=8), st.integers(1, 64), max_size=8))
def test_any_prefix_survives_the_data_files_and_the_config_file(rules: dict[bytes, int]) -> None:
    groups = KeyGroups.of(rules.items())
    assert groups.encode().isascii()
    assert groups.encode().split() == [groups.encode()]
    assert KeyGroups.decode(groups.encode()) == groups
    assert configured_groups(str(groups)) == groups


def test_a_queue_shares_the_slot_of_its_implied_tag() -> None:
    slots.use_groups(BUILT_IN)
    keys = (b"bull:mail", b"bull:mail:", b"bull:mail:7:lock", b"x{bull:mail}")
    assert {slots.key_slot(key) for key in keys} == {crc_hqx(b"bull:mail", 0) % slots.SLOTS}
