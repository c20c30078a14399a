"""Compiled ACL permissions make the same decisions as the model in tests/model/acl.py."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from protocol.table import NativeTable
from router.acl.catalog import Catalog
from router.acl.rules import AFTER_ALL_CHANNELS, AFTER_ALL_KEYS, RuleError, Rules
from router.table import full_table
from sessions.acl.permissions import Permissions
from tests.model.acl import verdict

TABLE = full_table()
NATIVE = NativeTable(TABLE)
CATALOG = Catalog(TABLE)
RULES = Rules(CATALOG)
DECLARED = [TABLE.by_id[entry.id] for entry in CATALOG.entries.values() if entry.id >= 0]
COMMANDS = [command for command in DECLARED if not command.subcommands]

WORDS = (b"a", b"b", b"ab", b"a*", b"STORE", b"GET", b"STREAMS", b"1", b"2", b"__sentinel__:hello")
KEYS = st.binary(max_size=3) | st.sampled_from(WORDS)
PATTERNS = st.text("ab*?[]^-\\", max_size=4).map(str.encode)
RULE = st.one_of(
    st.sampled_from(list(CATALOG.categories)).map(lambda name: f"+@{name}".encode()),
    st.sampled_from(COMMANDS).map(lambda command: f"+{command.name}".encode()),
    st.sampled_from(COMMANDS).map(lambda command: f"-{command.name}".encode()),
    st.tuples(st.sampled_from([b"~", b"%R~", b"%W~", b"&"]), PATTERNS).map(b"".join),
    st.sampled_from([b"+@all", b"-@all", b"resetkeys", b"+select|1", b"+get|a", b"resetchannels"]),
)
SELECTORS = st.lists(st.lists(RULE, max_size=6), min_size=1, max_size=3)


@st.composite
def calls(draw: st.DrawFn) -> list[bytes]:
    command = draw(st.sampled_from(COMMANDS))
    words = [word.encode() for word in command.name.split("|")]
    least = abs(command.arity) - len(words)
    most = least if command.arity > 0 else least + 5
    return words + draw(st.lists(KEYS, min_size=max(0, least), max_size=max(0, most)))


@given(SELECTORS, st.lists(calls(), min_size=1, max_size=20))
def test_permissions_decide_as_the_model(
    selectors: list[list[bytes]], commands: list[list[bytes]]
) -> None:
    user = RULES.new_user(b"u")
    user.selectors = [RULES.new_user(b"u").selectors[0] for _ in selectors]
    for selector, rules in zip(user.selectors, selectors, strict=True):
        for rule in rules:
            try:
                selector.apply(rule, CATALOG)
            except RuleError as error:
                if error.args[0] not in (AFTER_ALL_KEYS, AFTER_ALL_CHANNELS):
                    raise
    permissions = Permissions(NATIVE, 1, b"u")
    permissions.assign([selector.compile(CATALOG) for selector in user.selectors])
    for args in commands:
        assert permissions.verdict(args) == verdict(TABLE, user, args), args
