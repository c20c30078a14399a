"""Keeps one process's copy of the ACL users, for authentication and permission checks.

The router owns the users (router/acl), and sends every change to every process. It sends each
changed user as a list of these fields:

    number      the user's numeric ID, which is the same in all processes
    name
    enabled
    nopass
    passwords   SHA-256 hashes
    selectors   the user's rules, in the form that `Permissions.assign` takes, as MessagePack
    channels    if the user has lost access to channels, the patterns still allowed; else None

A client is disconnected if it is subscribed to a channel that its user has lost.
"""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import sha256
from hmac import compare_digest
from typing import TYPE_CHECKING, Final, Protocol

import msgpack

from actors.ipc.messages import ChangeUsers
from protocol.numbers import parse_int64
from sessions.acl.denials import LUA, MULTI, TOPLEVEL, Denials
from sessions.acl.permissions import (
    DENIED_CHANNEL,
    DENIED_COMMAND,
    DENIED_KEY,
    PERMITTED,
    Permissions,
)
from sessions.stats.client_info import ClientInfo

if TYPE_CHECKING:
    from protocol.commands import Command
    from protocol.table import NativeTable
    from sessions.acl.permissions import CompiledSelector

DEFAULT_USER: Final = b"default"
DEFAULT_NUMBER: Final = 1
UNRESTRICTED: Final = msgpack.packb([(None, None, None, [])])
PATTERNS: Final = 2
"""The index of pattern subscriptions in `Subscribed.by_kind`."""

CHANGED: Final = (
    b"NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC "
    b"call. This command is no longer allowed for the following reason: %b"
)
CHANGED_REASONS: Final = {
    DENIED_COMMAND: b"no permission to execute the command or subcommand",
    DENIED_KEY: b"no permission to touch the specified keys",
    DENIED_CHANNEL: b"no permission to access one of the channels used as arguments",
}
SORT_DENIED: Final = b"ERR %b option of SORT denied due to insufficient ACL permissions."


class Client(ClientInfo, Protocol):
    """The parts of a Session that the ACL checks use."""

    @property
    def permissions(self) -> Permissions: ...


@dataclass(slots=True)
class Account:
    """One ACL user's credentials and compiled permissions."""

    permissions: Permissions
    enabled: bool = True
    nopass: bool = True
    passwords: tuple[bytes, ...] = ()  # SHA-256 hashes, in hexadecimal
    packed: bytes = UNRESTRICTED  # as objects, the selectors would be a third of a user's memory

    @property
    def selectors(self) -> list[CompiledSelector]:
        """The rules from which `permissions` was compiled."""
        selectors: list[CompiledSelector] = msgpack.unpackb(self.packed)
        return selectors

    def accepts(self, password: bytes) -> bool:
        """Whether this password authenticates the user. Hashes are compared in constant time."""
        if not self.enabled or self.nopass:
            return self.enabled
        given = sha256(password).hexdigest().encode()
        return any([compare_digest(given, known) for known in self.passwords])


class Accounts:
    """The ACL users known to this process. Initially there is only an unrestricted default user."""

    def __init__(self, table: NativeTable) -> None:
        self.table = table
        self.default = Account(Permissions(table, DEFAULT_NUMBER, DEFAULT_USER))
        self.by_name: dict[bytes, Account] = {DEFAULT_USER: self.default}
        self.by_number: dict[int, Account] = {DEFAULT_NUMBER: self.default}
        self.denials = Denials()
        # Session slot -> (client ID, user number, password hash).
        self._logins: dict[int, tuple[int, int, bytes]] = {}

    @property
    def password_required(self) -> bool:
        """Whether clients must authenticate before running other commands."""
        return not (self.default.nopass and self.default.enabled)

    def may_listen(self, session: Client, left: list[bytes] | None) -> bool:
        """Whether all of the client's subscriptions are still permitted after a revocation.

        `left` lists the channel patterns that the client's user may still access. It is None if
        another user was changed, as whom the client may have subscribed.
        """
        if session.subscribed is None:
            return True
        allowed = session.permissions
        if left is not None:
            allowed = Permissions(self.table, 0, b"")
            allowed.assign([(None, None, left, [])])
        return all(
            allowed.permits_channel(name, kind == PATTERNS)
            for kind, names in enumerate(session.subscribed.by_kind)
            for name in names
        )

    def apply(self, message: ChangeUsers) -> dict[int, list[bytes]]:
        """Add, update and remove ACL users, as the router's `message` describes.

        Return the users who have lost access to some pub/sub channels, as {user's numeric ID:
        channel patterns still allowed}.
        """
        for number in message["removed"]:
            account = self.by_number.pop(number)
            del self.by_name[account.permissions.name]
            account.permissions.revoke()
        lost: dict[int, list[bytes]] = {}
        for number, name, enabled, nopass, passwords, selectors, channels in message["changed"]:
            account = self.by_number.get(number) or Account(Permissions(self.table, number, name))
            self.by_name[name] = self.by_number[number] = account
            account.enabled, account.nopass = enabled, nopass
            account.passwords = tuple(passwords)
            account.packed = selectors
            account.permissions.assign(account.selectors)
            if channels is not None:
                lost[number] = channels
        return lost

    def authenticate(self, name: bytes, password: bytes) -> Permissions | None:
        """Return the user's permissions if the credentials are valid, or else None."""
        account = self.by_name.get(name)
        if account is None or not account.accepts(password):
            return None
        return account.permissions

    def record_login(self, slot: int, client: int, user: int, password: bytes) -> None:
        """Remember which password a client logged in with, so that `is_revoked` can check it.

        `slot` is the index of the client's session, not a hash slot. `client` and `user` are the
        IDs of the client and its ACL user.
        """
        if self.by_number[user].nopass:
            self._logins.pop(slot, None)
        else:
            self._logins[slot] = client, user, sha256(password).hexdigest().encode()

    def is_revoked(self, slot: int, client: int, user: int) -> bool:
        """Whether a client logged in with a password that its user no longer accepts.

        `slot` is the index of the client's session, not a hash slot. `client` and `user` are the
        IDs of the client and its ACL user.
        """
        login, account = self._logins.get(slot), self.by_number.get(user)
        if login is None or account is None or login[:2] != (client, user):
            return False
        return not account.nopass and login[2] not in account.passwords

    def refuse(self, session: Client, command: Command, verdict: int, subject: bytes) -> bytes:
        """Record a denied command in the ACL log, and return the error for the client.

        `verdict` is one of the DENIED_* reasons, and `subject` is the denied key or channel, if
        any.
        """
        if verdict == DENIED_COMMAND:
            subject = command.name.lower().encode()
        context = MULTI if session.in_multi else TOPLEVEL
        name = command.name.lower()
        self.denials.note(verdict, context, subject, session.user, session, name)
        return denial(session.permissions, verdict, command)

    def refuse_queued(self, session: Client, command: Command, args: list[bytes]) -> bytes | None:
        """Recheck a queued command at EXEC. Return the error if the ACL denies it, or else None."""
        verdict, at = session.permissions.verdict(args)
        if verdict == PERMITTED:
            return sort_denial(session.permissions, args)
        subject = command.name.lower().encode() if verdict == DENIED_COMMAND else args[at]
        self.denials.note(verdict, MULTI, subject, session.user, session, "exec")
        return CHANGED % CHANGED_REASONS[verdict]

    def limits(self, number: int) -> bool:
        """Whether the user with ID `number` has any restriction on commands, keys or channels.

        Also return True if the user has been deleted.
        """
        account = self.by_number.get(number)
        return account is None or account.permissions.limited

    def permits(self, number: int, args: list[bytes]) -> bool:
        """Whether the user with this number may run a command. A denial is not logged."""
        account = self.by_number.get(number)
        return account is not None and (
            not account.permissions.limited or account.permissions.verdict(args)[0] == PERMITTED
        )

    def refuse_waiting(
        self, number: int, args: list[bytes], client_id: int, session: ClientInfo | None
    ) -> bytes | None:
        """Check whether the ACL still allows a blocked command, such as BLPOP.

        Return None if it does, or else the error for the client. `number` is the ACL user's ID.
        `session` is None if the client is connected to another process.
        """
        command = self.table.table.by_id[self.table.lookup(args)]
        account = self.by_number.get(number)
        if account is None:
            return b"NOPERM The user was deleted while this command was blocked"
        verdict, at = account.permissions.verdict(args)
        if verdict == PERMITTED:
            return None
        name = account.permissions.name
        subject = command.name.lower().encode() if verdict == DENIED_COMMAND else args[at]
        self.denials.note(
            verdict, TOPLEVEL, subject, name, session or client_id, command.name.lower()
        )
        return denial(account.permissions, verdict, command)

    def refuse_in_script(
        self,
        permissions: Permissions,
        id: int,  # the denied command's ID
        verdict: int,  # one of the DENIED_* reasons
        subject: bytes,  # the denied key or channel, if any
        client_id: int,
        session: ClientInfo | None,  # None if the client is connected to another process
        caller: int,  # the ID of the command that started the script, such as EVAL
    ) -> bytes:
        """Add a script's denied command to the ACL log, and return the error for the script."""
        command = self.table.table.by_id[id]
        if verdict == DENIED_COMMAND:
            subject = command.name.lower().encode()
        called = self.table.table.by_id[caller].name.lower()
        self.denials.note(verdict, LUA, subject, permissions.name, session or client_id, called)
        text = denial(permissions, verdict, command).removeprefix(b"NOPERM ")
        return b"ACL failure in script: " + text

    def of(self, number: int) -> Permissions:
        """Return the permissions of the user with this number. A deleted user may run nothing."""
        account = self.by_number.get(number)
        if account is not None:
            return account.permissions
        gone = Permissions(self.table, number, b"")
        gone.revoke()
        return gone


def denial(permissions: Permissions, verdict: int, command: Command) -> bytes:
    """Return the NOPERM error for a denied command. `verdict` is one of the DENIED_* reasons."""
    if verdict == DENIED_KEY:
        return b"NOPERM No permissions to access a key"
    if verdict == DENIED_CHANNEL:
        return b"NOPERM No permissions to access a channel"
    return b"NOPERM User %b has no permissions to run the '%b' command" % (
        permissions.name,
        command.name.lower().encode(),
    )


def sort_denial(permissions: Permissions, args: list[bytes]) -> bytes | None:
    """Return the error for a SORT whose BY or GET patterns the user may not use, or None.

    Such patterns need read access to all keys, because the keys that they name depend on the data.
    """
    if args[0].upper() not in (b"SORT", b"SORT_RO") or permissions.may_read_any_key(args):
        return None
    following = {b"ASC": 0, b"DESC": 0, b"ALPHA": 0, b"LIMIT": 2, b"BY": 1, b"GET": 1, b"STORE": 1}
    at = 2
    while at < len(args):
        word = args[at].upper()
        # As in Redis, a syntax error takes precedence over a later denial. SORT itself reports it.
        if at + following.get(word, len(args)) >= len(args) or (
            word == b"LIMIT" and None in map(parse_int64, args[at + 1 : at + 3])
        ):
            return None
        if word == b"GET" or (word == b"BY" and b"*" in args[at + 1]):
            return SORT_DENIED % word
        at += 1 + following[word]
    return None
