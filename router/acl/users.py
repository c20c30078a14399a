"""Manages the server's ACL users, as set by ACL commands, the configuration and the ACL file."""

from __future__ import annotations

import io
import os
from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final

import msgpack

from actors.ipc.messages import ChangeUsers
from actors.system.disk_queue import CONFIG_DISK
from protocol.client.redaction import REDACTED
from protocol.commands import CommandTable
from protocol.settings.words import bytes_of, text_of
from protocol.table import NativeTable
from protocol.version import REPORTED
from router.acl.catalog import Catalog
from router.acl.log import AclLog
from router.acl.rules import (
    UNKNOWN,
    RuleError,
    Rules,
    UnmatchedParenthesis,
    User,
    has_spaces,
    hashed,
    joined_selectors,
)
from router.common.log import logger
from router.config.newer import NO_ROLES
from router.config.reader import (
    ERRORS_MAX,
    INCLUDED_BYTES_MAX,
    MORE_ERRORS,
    normalized,
    read_limited,
)
from router.config.rewriter import replace_file, unloadable
from sessions.acl.accounts import DEFAULT_NUMBER, DEFAULT_USER
from sessions.acl.key_names import may_see_key_names
from sessions.acl.permissions import PERMITTED, Permissions

if TYPE_CHECKING:
    from router.config import Config

BOTH_PLACES: Final = (
    "Users are defined in the config file and aclfile is also set. Only one of the two can be used."
)
DUPLICATE: Final = "Duplicate user found. A user can only be defined once in config files"
UNCHANGED: Final = (
    b"WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
)
OPEN_RULES: Final = (b"on", b"nopass", b"~*", b"&*", b"+@all")


class UsersError(Exception):
    """Raised when the ACL users cannot be loaded. The message is logged, or sent by ACL LOAD."""


class Acl:
    """Holds the server's users and its ACL log.

    Methods that change users return the update to send to other processes (sessions/acl/accounts).
    """

    def __init__(self, config: Config, table: CommandTable) -> None:
        """Load the configured users. Raises UsersError."""
        self.config = config
        self.table = table
        self.catalog = Catalog(table)
        self.rules = Rules(self.catalog)
        self.log = AclLog()
        self.numbers: dict[bytes, int] = {DEFAULT_USER: DEFAULT_NUMBER}
        self.next_number = DEFAULT_NUMBER + 1
        self.users: dict[bytes, User] = {DEFAULT_USER: self._open_user()}
        self.set_password(config["requirepass"])
        self._load_configured()
        if config["requirepass"] and self.default.nopass:
            logger.warning(
                "requirepass has no effect: the ACL configuration overrides it, and gives the "
                "default user no password"
            )
        self.loaded = self.definitions()  # the users as last loaded from or saved to a file

    @cached_property
    def native_table(self) -> NativeTable:
        """The Cython version of the command table. ACL DRYRUN uses it to find a command's keys."""
        return NativeTable(self.table)

    def _open_user(self) -> User:
        return self._rules().changed(self.rules.new_user(DEFAULT_USER), OPEN_RULES)

    def _rules(self) -> Rules:
        self.rules.all_channels = self.config["acl-pubsub-default"] == "allchannels"
        return self.rules

    @property
    def default(self) -> User:
        return self.users[DEFAULT_USER]

    def sorted(self) -> list[User]:
        """Return the users sorted by name, as in ACL LIST."""
        return [self.users[name] for name in sorted(self.users)]

    def lines(self) -> list[bytes]:
        """Return all users as the lines of an ACL file."""
        return [b"user %b %b" % (user.name, user.describe()) for user in self.sorted()]

    def definitions(self) -> dict[bytes, list[str]]:
        """Return the ACL SETUSER arguments that recreate each user, by user name."""
        return {name: user.definition() for name, user in self.users.items()}

    def mark_saved(self) -> None:
        """Record that the ACL file or config file now holds the current users.

        The users are copied to `self.loaded`, the baseline for detecting unsaved changes.
        """
        self.loaded = self.definitions()

    def verdict(self, user: User, call: Sequence[bytes]) -> tuple[int, int]:
        """Check whether `user` may run `call`, which is a command name followed by its arguments.

        Return PERMITTED or a DENIED_* reason, and the index of the denied key or channel (0 if
        there is none).
        """
        return self._permissions(user).verdict(list(call))

    def _permissions(self, user: User) -> Permissions:
        permissions = Permissions(self.native_table, 0, user.name)
        permissions.assign([selector.compile(self.catalog) for selector in user.selectors])
        return permissions

    def shows_key_names(self, name: bytes | None) -> bool:
        """Return whether the user `name` exists and may see text that comes from key names."""
        user = None if name is None else self.users.get(name)
        return user is not None and may_see_key_names(self._permissions(user))

    def permits(self, name: bytes, call: Sequence[bytes]) -> bool:
        """Return whether the user `name` exists and may run `call`, a command with its args."""
        user = self.users.get(name)
        return user is not None and self.verdict(user, call)[0] == PERMITTED

    # Changes

    def set_user(self, name: bytes, rules: Sequence[bytes]) -> ChangeUsers:
        """Create or modify a user, and return the message that tells the other processes.

        Raises RuleError, in which case nothing has changed.
        """
        old = self.users.get(name)
        new = self._rules().changed(old or self.rules.new_user(name), rules)
        self._put(new)
        return self._message(
            [new], lost={name: remaining_channels_if_revoked(old, new)} if old else {}
        )

    def delete(self, names: Iterable[bytes]) -> ChangeUsers:
        """Delete these users, ignoring unknown names.

        Return the message that tells the other processes of the change.
        """
        found = [name for name in dict.fromkeys(names) if name in self.users]
        for name in found:
            del self.users[name]
        return self._message([], removed=[self.numbers.pop(name) for name in found])

    def set_password(self, password: str) -> ChangeUsers:
        """Apply requirepass: set the default user's only password, or nopass if it is empty.

        Return the message that tells the other processes of the change.
        """
        user = self.default
        user.passwords = {hashed(bytes_of(password)): None} if password else {}
        user.nopass = not password
        return self._message([user])

    def _put(self, user: User) -> None:
        self.users[user.name] = user
        if user.name not in self.numbers:
            self.numbers[user.name] = self.next_number
            self.next_number += 1

    # Updates for other processes

    def snapshot(self) -> ChangeUsers:
        """Return a message with all ACL users, to send to a process that is starting."""
        return self._message(self.users.values())

    def _message(
        self,
        changed: Iterable[User],
        removed: Sequence[int] = (),
        lost: dict[bytes, list[bytes] | None] | None = None,
    ) -> ChangeUsers:
        pack = msgpack.Packer().pack
        return {
            "op": "users",
            "changed": [
                [
                    self.numbers[user.name],
                    user.name,
                    user.enabled,
                    user.nopass,
                    list(user.passwords),
                    pack([selector.compile(self.catalog) for selector in user.selectors]),
                    (lost or {}).get(user.name),
                ]
                for user in changed
            ],
            "removed": list(removed),
            "caller": 0,
        }

    # Files

    def _load_configured(self) -> None:
        lines = self.config.lines.get("user", [])
        path = self.config["aclfile"]
        if path and lines:
            raise UsersError(BOTH_PLACES)
        configured: set[bytes] = set()
        for line in lines:
            name, *words = (bytes_of(word) for word in line)
            if has_spaces(name):
                raise UsersError("Spaces not allowed in ACL usernames")
            if name in configured:
                raise UsersError(DUPLICATE)
            configured.add(name)
            try:
                user = self._rules().changed(self.rules.new_user(name), words)
            except RuleError as error:
                rule = error.rule.decode(errors="replace")
                if not rule.startswith(tuple("+-~%&(")):  # it may be a password without its ">"
                    rule = REDACTED
                raise UsersError(
                    f"Error loading ACL rule '{rule}' for the user named "
                    f"'{name.decode(errors='replace')}': {error.reason.decode()}"
                ) from None
            if not user.enabled:
                logger.info(
                    "The user '%s' is disabled because its rules do not include 'on'.",
                    name.decode(errors="replace"),
                )
            self._put(user)
        if path:
            self.load_file()

    def read_file(self) -> bytes:
        """Return the contents of the ACL file. Raises UsersError."""
        path: str = self.config["aclfile"]
        try:
            return normalized(read_limited(path))
        except OSError as error:
            raise UsersError(
                f"Error loading ACLs, opening file '{path}': {error.strerror}"
            ) from None

    def load_file(self, content: bytes | None = None) -> ChangeUsers:
        """Replace all users with those in the ACL file, or in `content` if it is given.

        Return the update to send to the other processes. Raises UsersError, in which case nothing
        has changed.
        """
        content = self.read_file() if content is None else content
        users, errors = self._parse(content, bytes_of(self.config["aclfile"]))
        if errors:
            raise UsersError((b"".join(errors) + UNCHANGED).decode(errors="surrogateescape"))
        kept = {DEFAULT_USER, *(users if REPORTED.has_74 else ())}
        removed = [self.numbers.pop(name) for name in list(self.numbers) if name not in kept]
        before, self.users = self.users, {}
        for user in users.values():
            self._put(user)
        if DEFAULT_USER not in self.users:
            self._put(self._open_user())
        self.mark_saved()
        lost = {
            name: remaining_channels_if_revoked(before[name], self.users[name])
            for name in kept & set(before)
        }
        return self._message(self.users.values(), removed, lost if REPORTED.has_74 else None)

    def mark_matching(self, content: bytes) -> None:
        """Record as loaded the users for which the ACL file's `content` says what is in effect."""
        users, errors = self._parse(content, b"")
        if errors:
            return
        users.setdefault(DEFAULT_USER, self._open_user())
        for name in self.loaded.keys() - users.keys() - self.users.keys():
            del self.loaded[name]
        for name in users.keys() & self.users.keys():
            if sorted(rules := users[name].definition()) == sorted(self.users[name].definition()):
                self.loaded[name] = rules

    def _parse(self, content: bytes, path: bytes) -> tuple[dict[bytes, User], list[bytes]]:
        """Parse an ACL file's text. Return its users and any error messages, which cite `path`."""
        users: dict[bytes, User] = {}
        errors: list[bytes] = []
        for number, raw in enumerate(io.BytesIO(content), 1):
            if len(errors) > ERRORS_MAX:
                break
            line = raw.strip(b" \t\r\n")
            if not line or line.startswith(b"#"):
                continue
            place = b"%b:%d" % (path, number)
            keyword, *rest = line.split(b" ")
            if keyword == b"role":
                errors.append(b"%b: %b. " % (place, NO_ROLES.encode()))
                continue
            if keyword != b"user" or not rest:
                errors.append(place + b" should start with user keyword followed by the username. ")
                continue
            name, *words = rest
            if has_spaces(name):
                errors.append(b"'%b: username '%b' contains invalid characters. " % (place, name))
                continue
            if name in users:
                errors.append(b"WARNING: Duplicate user '%b' found on line %d. " % (name, number))
                continue
            users[name] = user = self._rules().new_user(name)
            errors += self._apply_line(user, words, place)
        if len(errors) > ERRORS_MAX:
            errors[ERRORS_MAX:] = [f"{MORE_ERRORS} ".encode()]
        return users, errors

    def _apply_line(self, user: User, words: list[bytes], place: bytes) -> list[bytes]:
        """Apply the rules in one line of an ACL file to `user`, and return any error messages.

        Each message starts with `place`, the file name and line number.
        """
        errors: list[bytes] = []
        try:
            rules = joined_selectors(words)
        except UnmatchedParenthesis:
            return [place + b": Unmatched parenthesis in selector definition."]
        told = False  # every unknown command is reported, but only the first of any other errors
        for rule in rules:
            if len(errors) > ERRORS_MAX:
                break
            rule = rule.strip(b"\t\r\n")
            try:
                self.rules.apply(user, rule)
            except RuleError as error:
                if error.reason == UNKNOWN:
                    errors.append(
                        b"%b: Error in applying operation '%b': %b. " % (place, rule, error.reason)
                    )
                elif not told:
                    told = True
                    errors.append(b"%b: %b. " % (place, error.reason))
        return errors

    async def save_file(self) -> None:
        """Write all users into the ACL file, atomically. Raises OSError."""
        path = os.path.join(os.getcwd(), self.config["aclfile"])
        saved = self.definitions()
        content = b"".join(line + b"\n" for line in self.lines())
        if len(content) > INCLUDED_BYTES_MAX:
            raise unloadable("File too large")
        if errors := self._parse(content, bytes_of(path))[1]:
            raise unloadable(text_of(errors[0]))
        await CONFIG_DISK.run(replace_file, path, content)
        self.loaded = saved


def remaining_channels_if_revoked(old: User, new: User) -> list[bytes] | None:
    """If a change revokes any of a user's channels, return the remaining ones; otherwise None."""
    if any(selector.all_channels for selector in new.selectors):
        return None
    left = [channel for selector in new.selectors for channel in selector.channels]
    if any(
        selector.all_channels or not selector.channels.keys() <= set(left)
        for selector in old.selectors
    ):
        return left
    return None
