"""Key groups: rules that give keys an implied hash tag, so that related keys share a slot.

A rule is a key prefix, followed by what to hash for the keys that start with it:

    bull: 2          the key up to its second colon: `bull:mail:7` is hashed as `bull:mail`
    user_ 2x_        the key up to its second underscore
    celery {jobs}    the fixed hash tag `jobs`

A key with too few separators is hashed whole. A key's own hash tag overrides all rules. If several
rules match, the one with the longest prefix applies.

This module is pure Python because shardctl uses it. `protocol.slots` has the native equivalent.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final, NamedTuple
from urllib.parse import quote_from_bytes, unquote_to_bytes

from protocol.settings.words import bytes_of, quote_word, text_of

RULES_MAX: Final = 32
COLONS_MAX: Final = 64
ENCODED_BYTES_MAX: Final = 900
"""Keeps the encoded rules within one line of an AOF manifest, which Redis limits to 1024 bytes."""
NONE: Final = "none"
RULES_KEPT: Final = "The key groups that were learned for the split are stored, and stay in effect."
"""Ends the error of a resize that failed after it had changed the rules."""
UNQUOTED: Final = re.compile(rb"[!#-&(-\[\]-~]+")

COLON: Final = b":"
EMPTY_KEY_TAG: Final = b"slot0_105872"
"""Has the slot of the empty key, which no rule can move. Scripts often get it as a blank prefix."""


class RuleError(ValueError):
    """The key group rules are invalid; the message says why."""


class Rule(NamedTuple):
    """A key group rule, which gives keys that start with `prefix` an implied hash tag.

    The hash tag is `tag` if set, or else the part of the key before its `depth`-th `separator`.
    """

    prefix: bytes
    depth: int = 0
    separator: bytes = COLON
    tag: bytes = b""

    @classmethod
    def parse(cls, prefix: bytes, form: bytes) -> Rule:
        """Parse a rule from its two config arguments, such as `bull:` and `2`. Raises RuleError.

        `form` says what to hash for keys that start with `prefix`:

            2        the key up to its second colon
            2x_      the key up to its second underscore
            {jobs}   the fixed hash tag `jobs`
        """
        if tagged := re.fullmatch(rb"\{(.+)\}", form, re.DOTALL):
            return cls(prefix, tag=tagged[1])
        if counted := re.fullmatch(rb"([0-9]{1,9})(?:x(.))?", form, re.DOTALL):
            return cls(prefix, int(counted[1]), counted[2] or COLON)
        raise RuleError(
            f"the number of colons must be an integer between 1 and {COLONS_MAX}; the other forms "
            "are a number with a separator, such as 2x_, and a tag, such as {jobs}"
        )

    def form(self) -> bytes:
        """Return the rule's second config argument, such as `2` or `{jobs}` (see `parse`)."""
        if self.tag:
            return b"{%b}" % self.tag
        return b"%d" % self.depth + (b"" if self.separator == COLON else b"x" + self.separator)

    def hashed_part(self, key: bytes) -> bytes:
        """Return the implied hash tag of `key`: the bytes that determine its slot. O(key)

        For example, the rule `bull: 2` gives `bull:mail` for `bull:mail:7`. The key must match this
        rule, and have no explicit hash tag.
        """
        segments = key.split(self.separator, self.depth)[: self.depth]
        return self.tag or self.separator.join(segments) or key

    def validate(self) -> None:
        """Raise RuleError if the rule is invalid, such as one with both a `tag` and a `depth`."""
        if not self.prefix:
            raise RuleError("a key group prefix can't be empty")
        if self.tag:
            if self.depth or self.separator != COLON:
                raise RuleError("a key group has either a tag or a number of separators")
            if b"}" in self.tag:
                raise RuleError("a key group tag can't contain '}'")
        elif len(self.separator) != 1:
            raise RuleError("a key group separator must be one byte")
        elif not 1 <= self.depth <= COLONS_MAX:
            counted = "colons" if self.separator == COLON else "separators"
            raise RuleError(f"the number of {counted} must be between 1 and {COLONS_MAX}")


@dataclass(frozen=True, slots=True)
class KeyGroups:
    """An immutable set of key group rules, each of which gives a key prefix an implied hash tag.

    The rules are sorted by prefix. Build one with `of`, `from_words` or `decode`.
    """

    rules: tuple[Rule, ...] = ()
    learned: frozenset[Rule] = field(default=frozenset(), compare=False)
    """The rules that the server chose itself. They hash like the others."""

    def __bool__(self) -> bool:
        return bool(self.rules)

    def __str__(self) -> str:
        return " ".join(self.arguments()) or NONE

    @classmethod
    def of(cls, rules: Iterable[Rule | tuple[bytes, int]]) -> KeyGroups:
        """Validate rules and return them as KeyGroups. Raises RuleError.

        If two rules have the same prefix, the last one wins.
        """
        groups = cls(tuple(sorted({rule[0]: Rule(*rule) for rule in rules}.values())))
        for rule in groups.rules:
            rule.validate()
        if len(groups.rules) > RULES_MAX:
            raise RuleError(f"at most {RULES_MAX} key groups are allowed")
        if len(groups.encode()) > ENCODED_BYTES_MAX:
            raise RuleError(f"the key group prefixes exceed {ENCODED_BYTES_MAX} bytes in total")
        return groups

    @classmethod
    def from_words(cls, words: Sequence[str]) -> KeyGroups:
        """Parse rules from config words, such as ["bull:", "2"] or ["none"]. Raises RuleError.

        Each rule takes two words: a key prefix, and how to hash such keys (see `Rule.parse`).
        """
        if len(words) == 1 and words[0].lower() in ("", NONE):
            return cls()
        if not words or len(words) % 2:
            raise RuleError(f"expected a prefix and a number of colons, or '{NONE}'")
        return cls.of(
            map(Rule.parse, map(bytes_of, words[::2]), map(bytes_of, words[1::2]), strict=False)
        )

    def with_learned(self, learned: Iterable[Rule]) -> KeyGroups:
        """Return a copy whose learned (server-chosen) rules are replaced by `learned`.

        A configured rule wins over a learned rule with the same prefix. Raises RuleError.
        """
        kept = [rule for rule in self.rules if rule not in self.learned]
        rules = self.of([*learned, *kept]).rules
        return KeyGroups(rules, frozenset(rules).difference(kept))

    def with_rule(self, rule: Rule) -> KeyGroups:
        """Return a copy with `rule` added, replacing any rule that has the same prefix.

        The rule counts as set by the user, not as `learned` by the server. Learned rules are
        dropped if it needs their room. Raises RuleError.
        """
        others = self.without(rule.prefix)
        try:
            return KeyGroups(self.of([*others.rules, rule]).rules, others.learned)
        except RuleError:
            if not others.learned:
                raise
        longest = max(others.learned, key=lambda one: (len(one.prefix + one.tag), one))
        return others.without(longest.prefix).with_rule(rule)

    def without(self, prefix: bytes) -> KeyGroups:
        rules = tuple(rule for rule in self.rules if rule.prefix != prefix)
        return KeyGroups(rules, self.learned.intersection(rules))

    def marked(self, learned: Iterable[Rule]) -> KeyGroups:
        """Return a copy with the same rules, where only those in `learned` count as learned.

        A learned rule is one that the server chose, rather than one that the user configured.
        """
        return KeyGroups(self.rules, frozenset(learned).intersection(self.rules))

    def words(self) -> list[str]:
        """Return the key group rules as config arguments, the inverse of `from_words`.

        Each rule gives two arguments. For example, ["bull:", "2"] means that keys starting with
        "bull:" are hashed up to their second colon.
        """
        pairs = ((rule.prefix, rule.form()) for rule in self.rules)
        return [text_of(word) for pair in pairs for word in pair] or [NONE]

    def arguments(self) -> list[str]:
        """Return one string per rule: the quoted arguments of its `key-group` config line."""
        return [f"{_quoted(rule.prefix)} {_quoted(rule.form())}" for rule in self.rules]

    def encode(self) -> str:
        """Encode the rules as one ASCII word for files and INFO, such as `bull:=2,celery={jobs}`.

        Special characters are percent-encoded. Return "none" if there are no rules.
        """
        pairs = ((rule.prefix, rule.form()) for rule in self.rules)
        words = (f"{quote_from_bytes(a, ':/')}={quote_from_bytes(b, ':/{}')}" for a, b in pairs)
        return ",".join(words) or NONE

    @classmethod
    def decode(cls, word: str) -> KeyGroups:
        """Parse key group rules from the output of `encode`, such as `bull:=2,celery={jobs}`.

        Raises RuleError.
        """
        if word == NONE:
            return cls()
        pairs = (rule.partition(b"=")[::2] for rule in bytes_of(word).split(b","))
        return cls.of(Rule.parse(*map(unquote_to_bytes, pair)) for pair in pairs)

    def rule_for(self, key: bytes) -> Rule | None:
        """Return the rule with the longest prefix that matches `key`, or None. O(rules)

        The rule is returned even if the key has an explicit hash tag, which overrides any rule.
        """
        for rule in reversed(self.rules):  # a prefix sorts before its extensions
            if key.startswith(rule.prefix):
                return rule
        return None

    def hashed_part(self, key: bytes) -> bytes:
        """The bytes that determine a key's slot. O(key + rules)"""
        tag, closed, _ = key.partition(b"{")[2].partition(b"}")
        if closed and tag:
            return tag
        rule = self.rule_for(key)
        return rule.hashed_part(key) if rule else key or EMPTY_KEY_TAG


NO_GROUPS: Final = KeyGroups()
BUILT_IN: Final = KeyGroups.of([Rule(b"bull:", 2)])
"""The rules of a new data directory. Bull and BullMQ name their keys bull:QUEUE:..."""


def has_tag(key: bytes) -> bool:
    return bool(key) and NO_GROUPS.hashed_part(key) != key


def shared_segments(names: Iterable[bytes], separator: bytes = COLON) -> list[bytes]:
    """Split the names at `separator`, and return the leading segments that they all share."""
    columns = zip(*(name.split(separator, COLONS_MAX)[:COLONS_MAX] for name in names), strict=False)
    return [column[0] for column in takewhile(lambda column: len(set(column)) == 1, columns)]


def _quoted(word: bytes) -> str:
    return word.decode() if UNQUOTED.fullmatch(word) else quote_word(text_of(word))
