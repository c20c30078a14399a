"""Applies ACL rules, such as `+get` or `~key:*`, to a user, and formats them for ACL LIST.

Rules are bytes, because keys and channels need not be UTF-8. This module does no I/O.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from protocol.introspection.admin_rights import GOVERNING_COMMANDS
from protocol.settings.words import bytes_of, quote_word, split_words, text_of
from router.acl.catalog import Catalog, Entry
from router.config.newer import NO_ROLES

if TYPE_CHECKING:
    from sessions.acl.permissions import CompiledSelector

READ: Final = 1
WRITE: Final = 2
BOTH: Final = 3
HASH_CHARACTERS: Final = 64
SPACES: Final = b" \t\n\v\f\r\0"

SYNTAX = b"Syntax error"
UNKNOWN = b"Unknown command or category name in ACL"
NO_SUBCOMMAND_ARGUMENT = b"Allowing first-arg of a subcommand is not supported"
BAD_HASH = (
    b"The password hash must be exactly 64 characters and contain only lowercase hexadecimal "
    b"characters"
)
NO_SUCH_PASSWORD = b"The password you are trying to remove from the user does not exist"
NO_DATABASE_RULES = (
    b"Database permissions (db=, resetdbs) are not supported. Restrict the user with key patterns"
)
AFTER_ALL = (
    b"Adding a pattern after the * pattern (or the '%b' flag) is not valid and does not have any "
    b"effect. Try '%b' to start with an empty list of %b"
)
AFTER_ALL_KEYS = AFTER_ALL % (b"allkeys", b"resetkeys", b"patterns")
AFTER_ALL_CHANNELS = AFTER_ALL % (b"allchannels", b"resetchannels", b"channels")


class RuleError(Exception):
    """Raised when the ACL rule `rule` cannot be applied. `reason` is the error message."""

    def __init__(self, reason: bytes, rule: bytes = b"") -> None:
        super().__init__(reason)
        self.reason = reason
        self.rule = rule


def has_spaces(text: bytes) -> bool:
    """Whether a name or pattern has whitespace or NUL, which an ACL file cannot hold."""
    return any(byte in SPACES for byte in text)


def pattern_covers(wide: bytes, narrow: bytes) -> bool:
    """Whether `wide` surely matches all that `narrow` does: it is equal, or a prefix and a star."""
    prefix = wide.removesuffix(b"*")
    is_plain = prefix != wide and not any(byte in b"*?[\\" for byte in prefix)
    return wide == narrow or (is_plain and narrow.startswith(prefix))


@dataclass(slots=True)
class Selector:
    """An ACL selector: a set of allowed commands, and the keys and channels they may use."""

    all_keys: bool = False
    all_channels: bool = False
    future: bool = False  # +@all, which also allows commands added later
    commands: int = 0  # see `Catalog.bits_of`
    firsts: dict[str, list[bytes]] = field(default_factory=dict)  # command -> allowed first args
    keys: dict[bytes, int] = field(default_factory=dict)  # pattern -> READ, WRITE or BOTH
    channels: dict[bytes, None] = field(default_factory=dict)  # an ordered set
    rules: list[bytes] = field(default_factory=list)  # command rules since the last +@all or -@all

    def apply(self, rule: bytes, catalog: Catalog) -> None:
        """Apply one ACL rule, such as +get or ~key:*, to this selector. Raises RuleError."""
        # As in Redis, a keyword or command name ends at its first NUL.
        word = rule.partition(b"\0")[0]
        match word.lower():
            case b"allkeys" | b"~*":
                self.all_keys = True
                self.keys.clear()
            case b"resetkeys":
                self.all_keys = False
                self.keys.clear()
            case b"allchannels" | b"&*":
                self.all_channels = True
                self.channels.clear()
            case b"resetchannels":
                self.all_channels = False
                self.channels.clear()
            case b"allcommands" | b"+@all":
                self._all_commands(True, catalog)
            case b"nocommands" | b"-@all":
                self._all_commands(False, catalog)
            case b"alldbs":
                pass  # Valkey's default, and true of every selector here
            case lowered if lowered == b"resetdbs" or lowered.startswith(b"db="):
                raise RuleError(NO_DATABASE_RULES)
            case _:
                self._apply_prefixed(rule, word, catalog)

    def _apply_prefixed(self, rule: bytes, word: bytes, catalog: Catalog) -> None:
        match word[:1]:
            case b"~" | b"%":
                self._add_keys(rule)
            case b"&":
                if self.all_channels:
                    raise RuleError(AFTER_ALL_CHANNELS)
                if has_spaces(rule[1:]):
                    raise RuleError(SYNTAX)
                self.channels[rule[1:]] = None
            case (b"+" | b"-") as sign if catalog.is_unsupported(word[1:].decode("latin-1")):
                self._note(word[1:], sign)  # unsupported here, but kept for ACL SAVE
            case (b"+" | b"-") as sign if word[1:2] == b"@":
                category = word[2:].decode("latin-1").lower()
                if category not in catalog.categories:
                    raise RuleError(UNKNOWN)
                self._permit(catalog.category_bits[category], sign == b"+", catalog)
                self._note(word[1:], sign)
            case b"+":
                self._allow(word[1:], catalog)
            case b"-":
                entry = _entry(word[1:], catalog)
                self._permit(catalog.bits_of([entry.name, *entry.subcommands]), False, catalog)
                self._note(entry.name.encode(), b"-")
            case _:
                raise RuleError(SYNTAX)

    def _all_commands(self, allowed: bool, catalog: Catalog) -> None:
        self.future = allowed
        self.commands = catalog.everything if allowed else 0
        self.rules.clear()
        self.firsts.clear()

    def _add_keys(self, rule: bytes) -> None:
        if self.all_keys:
            raise RuleError(AFTER_ALL_KEYS)
        access, pattern = BOTH, rule[1:]
        if rule.startswith(b"%"):
            signs, _, pattern = rule[1:].partition(b"~")
            if signs.upper() not in (b"R", b"W", b"RW", b"WR"):
                raise RuleError(SYNTAX)
            access = READ * (b"R" in signs.upper()) | WRITE * (b"W" in signs.upper())
        if has_spaces(pattern):
            raise RuleError(SYNTAX)
        self.keys[pattern] = self.keys.get(pattern, 0) | access

    def _allow(self, name: bytes, catalog: Catalog) -> None:
        if b"|" not in name:
            entry = _entry(name, catalog)
            self._permit(catalog.bits_of([entry.name, *entry.subcommands]), True, catalog)
            self._note(entry.name.encode(), b"+")
            return
        container, _, argument = name.rpartition(b"|")
        entry = _entry(container, catalog)
        if entry.container:
            raise RuleError(NO_SUBCOMMAND_ARGUMENT)
        if not argument:
            raise RuleError(SYNTAX)
        if entry.subcommands:
            self._permit(_entry(name, catalog).bit, True, catalog)
        else:
            known = self.firsts.setdefault(entry.name, [])
            if argument.lower() not in [one.lower() for one in known]:
                known.append(argument)
        self._note(name, b"+")

    def _permit(self, bits: int, allowed: bool, catalog: Catalog) -> None:
        self.commands = self.commands | bits if allowed else self.commands & ~bits
        for name in [name for name in self.firsts if catalog.entries[name].bit & bits]:
            del self.firsts[name]

    def _note(self, rule: bytes, sign: bytes) -> None:
        """Record a command rule for ACL LIST, replacing the earlier rules that it overrides.

        `rule` is a command or @category, and `sign` is "+" or "-".
        """
        rule = rule.lower()
        self.rules = [
            known
            for known in self.rules
            if known[1:] != rule and not known[1:].startswith(rule + b"|")
        ]
        self.rules.append(sign + rule)

    def covers(self, other: Selector, catalog: Catalog) -> bool:
        """Whether this selector surely allows all that `other` does."""
        has_keys = self.all_keys or all(
            any(not access & ~own and pattern_covers(x, key) for x, own in self.keys.items())
            for key, access in other.key_patterns().items()
        )
        has_channels = self.all_channels or all(
            any(pattern_covers(x, channel) for x in self.channels)
            for channel in other.channel_patterns()
        )
        has_firsts = all(
            self.commands & catalog.bits_of([name]) or set(words) <= set(self.firsts.get(name, ()))
            for name, words in other.firsts.items()
        )
        has_commands = not other.allowed_commands(catalog) & ~self.allowed_commands(catalog)
        return has_keys and has_channels and has_firsts and has_commands

    def key_patterns(self) -> dict[bytes, int]:
        return {b"*": BOTH} if self.all_keys else self.keys

    def channel_patterns(self) -> list[bytes]:
        return [b"*"] if self.all_channels else list(self.channels)

    def allowed_commands(self, catalog: Catalog) -> int:
        return self.commands & ~catalog.bits_of(self._withheld(catalog))

    # Descriptions

    def describe_commands(self) -> bytes:
        return b" ".join([b"+@all" if self.future else b"-@all", *self.rules])

    def describe_keys(self) -> bytes:
        if self.all_keys:
            return b"~*"
        signs = {BOTH: b"~", READ: b"%R~", WRITE: b"%W~"}
        return b" ".join(signs[access] + pattern for pattern, access in self.keys.items())

    def describe_channels(self) -> bytes:
        return b"&*" if self.all_channels else b" ".join(b"&" + one for one in self.channels)

    def describe(self) -> bytes:
        channels = self.describe_channels()
        if not self.all_channels:
            channels = b" ".join(filter(None, [b"resetchannels", channels]))
        parts = [self.describe_keys(), channels, self.describe_commands()]
        return b" ".join(filter(None, parts))

    def _withheld(self, catalog: Catalog) -> set[str]:
        """Return the SHARDIS subcommands to deny because their governing command is denied.

        For example, `+@all -shutdown` denies SHARDIS RESTART too. Adding `+shardis` or
        `+shardis|restart` allows it again.
        """
        return {
            name
            for name, governing in GOVERNING_COMMANDS.items()
            if not self.commands & catalog.bits_of([governing])
            and {b"+shardis", b"+" + name.encode()}.isdisjoint(self.rules)
        }

    def compile(self, catalog: Catalog) -> CompiledSelector:
        """Return this selector in the compact form that permission checks use (sessions/acl)."""
        bits: bytes | None = None
        if self.commands != catalog.everything:
            total = self.allowed_commands(catalog) & (1 << catalog.commands) - 1
            bits = total.to_bytes(catalog.commands // 8 + 1, "little")
        return (
            bits,
            None if self.all_keys else list(self.keys.items()),
            None if self.all_channels else list(self.channels),
            [
                (entry.id, argument)
                for name, arguments in self.firsts.items()
                if (entry := catalog.entries[name]).id >= 0
                for argument in arguments
            ],
        )


def _entry(name: bytes, catalog: Catalog) -> Entry:
    entry = catalog.find(name.decode("latin-1"))
    if entry is None:
        raise RuleError(UNKNOWN)
    return entry


@dataclass(slots=True)
class User:
    """An ACL user: a name, credentials and selectors. The first selector is the root one."""

    name: bytes
    enabled: bool = False
    nopass: bool = False
    sanitizes: bool = True
    passwords: dict[bytes, None] = field(default_factory=dict)  # an ordered set of hashes
    selectors: list[Selector] = field(default_factory=list)

    @property
    def flags(self) -> list[bytes]:
        """The user's flags, as ACL GETUSER names them."""
        return [
            b"on" if self.enabled else b"off",
            *([b"nopass"] if self.nopass else []),
            b"sanitize-payload" if self.sanitizes else b"skip-sanitize-payload",
        ]

    def describe(self) -> bytes:
        """Return the rules that define this user, as ACL LIST shows them after the name."""
        words = [*self.flags, *(b"#" + password for password in self.passwords)]
        root, *others = self.selectors
        return b" ".join([*words, root.describe(), *(b"(%b)" % one.describe() for one in others)])

    def definition(self) -> list[str]:
        """Return the ACL SETUSER arguments that recreate this user.

        Each additional selector is a single argument, in parentheses.
        """
        root, *others = (text_of(one.describe()).split(" ") for one in self.selectors)
        return [
            *map(text_of, self.flags),
            *(f"#{password.decode()}" for password in self.passwords),
            *root,
            *(f"({' '.join(map(quote_word, words))})" for words in others),
        ]


class Rules:
    """Applies ACL SETUSER rules to users.

    `catalog` has the commands and categories that rules can name. The attribute `all_channels`
    reflects the acl-pubsub-default setting.
    """

    def __init__(self, catalog: Catalog) -> None:
        self.catalog = catalog
        self.all_channels = False  # whether new selectors start with access to all channels

    def new_user(self, name: bytes) -> User:
        return User(name, selectors=[self._new_selector()])

    def _new_selector(self) -> Selector:
        return Selector(all_channels=self.all_channels)

    def changed(self, user: User, rules: Sequence[bytes]) -> User:
        """Return a copy of the user with all these rules applied. Raises RuleError."""
        new = copy.deepcopy(user)
        for rule in joined_selectors(rules):
            try:
                self.apply(new, rule)
            except RuleError as error:
                error.rule = rule
                raise
        return new

    def apply(self, user: User, rule: bytes) -> None:
        """Apply one ACL SETUSER rule to `user`, in place. Raises RuleError."""
        if not rule:
            return
        match rule.partition(b"\0")[0].lower():
            case b"on":
                user.enabled = True
            case b"off":
                user.enabled = False
            case b"skip-sanitize-payload":
                user.sanitizes = False
            case b"sanitize-payload":
                user.sanitizes = True
            case b"nopass":
                user.nopass = True
                user.passwords.clear()
            case b"resetpass":
                user.nopass = False
                user.passwords.clear()
            case b"clearselectors":
                del user.selectors[1:]
            case b"resetroles":
                pass  # no user has any
            case lowered if lowered.startswith(b"role="):
                raise RuleError(NO_ROLES.encode())
            case b"reset":
                fresh = self.new_user(user.name)
                for name in User.__slots__:
                    setattr(user, name, getattr(fresh, name))
            case _:
                self._apply_prefixed(user, rule)

    def _apply_prefixed(self, user: User, rule: bytes) -> None:
        sign, rest = rule[:1], rule[1:]
        if sign in b"><#!":
            # Unlike a key or channel pattern, a password may contain NUL.
            password = hashed(rest) if sign in b"><" else _checked_hash(rest)
            if sign in b">#":
                user.passwords[password] = None
                user.nopass = False
            elif password in user.passwords:
                del user.passwords[password]
            else:
                raise RuleError(NO_SUCH_PASSWORD)
        elif sign == b"(" and rule.endswith(b")"):
            selector = self._new_selector()
            # As in Redis, a selector with unbalanced quotes has no rules.
            for word in split_words(text_of(rule[1:-1])) or []:
                selector.apply(bytes_of(word), self.catalog)
            user.selectors.append(selector)
        else:
            user.selectors[0].apply(rule, self.catalog)


def hashed(password: bytes) -> bytes:
    return sha256(password).hexdigest().encode()


def _checked_hash(text: bytes) -> bytes:
    if len(text) != HASH_CHARACTERS or text.strip(b"0123456789abcdef"):
        raise RuleError(BAD_HASH)
    return text


class UnmatchedParenthesis(RuleError):
    """Raised when a selector has no closing parenthesis. `rule` is the selector's first word."""


def joined_selectors(words: Iterable[bytes]) -> list[bytes]:
    """Rejoin selectors that were split at their spaces. Raises UnmatchedParenthesis."""
    found: list[bytes] = []
    opened: list[bytes] = []
    for word in words:
        if opened or (word.startswith(b"(") and not word.endswith(b")")):
            opened.append(word)
            if len(opened) > 1 and word.endswith(b")"):
                found.append(b" ".join(opened))
                opened = []
        else:
            found.append(word)
    if opened:
        raise UnmatchedParenthesis(SYNTAX, opened[0])
    return found
