"""Parses the `key-group` directive, which keeps related keys in one slot without hash tags.

For example, with the rule `bull: 2`, a key that starts with `bull:` is hashed only up to its second
colon. So `bull:mail:1` and `bull:mail:2` get the same slot.

The parsed value is one of these strings:

    "bull: 2 user: 2"   all the rules
    "none"              key groups are turned off
    ""                  the directive is unset or "auto"
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from protocol.settings.key_groups import NO_GROUPS, NONE, KeyGroups, RuleError
from protocol.settings.words import split_words
from router.config.kinds import Rewritten, ValueRefused

DIRECTIVE: Final = "key-group"
AUTO: Final = "auto"
IN_CLUSTER_MODE: Final = (
    "key-group is not allowed in cluster mode, where clients compute the slots. Use hash tags"
)


def configured_groups(value: str) -> KeyGroups | None:
    """Parse a `key-group` value into its rules. Return None if the directive is unset."""
    return KeyGroups.from_words(split_words(value) or ()) if value else None


def value_in(text: str) -> str:
    """Return the value of the `key-group` directive in the config file contents `text`.

    Return "" if it is unset or "auto". Included files are not read. Raises ValueRefused.
    """
    value = ""
    for line in text.split("\n"):
        name, *arguments = split_words(line) or [""]
        if name.lower() == DIRECTIVE:
            words = split_words(arguments[0]) if len(arguments) == 1 else arguments
            value = GroupRules().parse(words or [""], value)
    return value


@dataclass(frozen=True, slots=True)
class GroupRules:
    """Parses and formats the `key-group` directive, whose rules hash keys by their prefix.

    Each line in the config file adds its rules to those of earlier lines. The value "none", "auto"
    or "" discards the earlier rules.
    """

    several: bool = True
    accumulates: bool = True

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        if [word.lower() for word in arguments] == [AUTO]:
            return ""
        try:
            added = KeyGroups.from_words(arguments)
            before = configured_groups(current) or NO_GROUPS
            return str(KeyGroups.of(before.rules + added.rules) if added else added)
        except RuleError as error:
            raise ValueRefused(str(error)) from None

    def show(self, value: Any) -> str:
        return "" if value == NONE else str(value)

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        groups = configured_groups(value)
        if groups is None:
            return Rewritten.one(f"{name} {AUTO}", False)
        lines = tuple(f"{name} {rule}" for rule in groups.arguments() or [NONE])
        return Rewritten(lines, (True,) * len(lines))
