"""Sends ACL changes to all processes, and shares users and settings within a sentinel group."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from actors.ipc.messages import Caller, ChangeUsers
from protocol.errors import CommandError
from protocol.settings.words import text_of
from protocol.version import NEW_COMMANDS
from router.config.change import Change
from router.control.supervisor.supervisor import Supervisor
from sessions.acl.accounts import DEFAULT_USER

if TYPE_CHECKING:
    from router.acl.users import Acl
    from router.control.group.shared_config.sharing import Sharing

UNKNOWN_TO_PEER: Final = (
    b"ERR The group's server %s runs another release, which may not know the command '%s'. "
    b"Finish the upgrade first"
)


@dataclass(frozen=True, slots=True)
class UserChanges:
    supervisor: Supervisor
    sharing: Sharing | None

    def group_change(
        self,
        caller: Caller,
        settings: Collection[str] = (),
        passwords: Iterable[bytes] = (),
    ) -> AbstractAsyncContextManager[None]:
        """Return a context manager to wrap a command that changes ACL users or shared settings.

        In a sentinel group, it sends the change to the other servers, or raises CommandError.
        Otherwise it does nothing. `settings` names the directives that the command sets, and
        `passwords` are those that it adds.
        """
        if self.sharing is None:
            return contextlib.nullcontext()
        return self.sharing.change(caller, settings, passwords)

    def writing_files(self) -> AbstractAsyncContextManager[None]:
        """Return a context manager to wrap a write of the config file or the ACL file.

        In a sentinel group, it records the write, so that the next start does not mistake the new
        file for an operator's edit.
        """
        return contextlib.nullcontext() if self.sharing is None else self.sharing.writing_files()

    def shared_rules(self, user: bytes, rules: Sequence[bytes] | None = None) -> list[bytes]:
        """Return the rules to apply before a command's, so that it starts from the group's user.

        Given the `rules` of an ACL SETUSER, raise CommandError if that user is needed but unknown.
        """
        if self.sharing is None:
            return []
        if rules is not None and b"reset" not in map(bytes.lower, rules):
            self.sharing.require_shared_user(user)
        return self.sharing.state.shared_rules(user)

    async def apply_password(self, acl: Acl, change: Change, *, is_removal: bool) -> None:
        """Give the default user the `requirepass` of a committed CONFIG SET.

        With `is_removal`, only an empty one is applied, and otherwise only a real one.
        """
        if "requirepass" not in change.values or change.keeps_users:
            return
        if is_removal != bool(change.values["requirepass"]):
            if rules := self.shared_rules(DEFAULT_USER):
                acl.set_user(DEFAULT_USER, rules)
            await self.publish_users(acl.set_password(change.values["requirepass"]))

    def require_known_commands(self, rules: Iterable[bytes]) -> None:
        """Raise CommandError if another server of the group may be unable to apply ACL `rules`.

        It would keep the user's old permissions, and share them again with its next edit.
        """
        if self.sharing is None:
            return
        named = (rule.strip(b"()").lower() for rule in rules)
        commands = (rule[1:].partition(b"|")[0] for rule in named if rule.startswith((b"+", b"-")))
        new = (command for command in commands if text_of(command) in NEW_COMMANDS)
        others = (one for one in self.sharing.peers.others if one.has_other_release)
        if (command := next(new, None)) and (peer := next(others, None)):
            raise CommandError(UNKNOWN_TO_PEER % (peer.name.encode(), command))

    async def publish_users(self, message: ChangeUsers, named: Iterable[bytes] = ()) -> None:
        """Send an ACL change to this server's processes, and record it for the sentinel group.

        `named` lists further users to record, even if they did not change here. For example, ACL
        DELUSER may name a user that exists only on other servers.
        """
        if self.sharing is not None:
            self.sharing.state.record_users([*named, *(user[1] for user in message["changed"])])
        if message["changed"] or message["removed"]:
            await self.send_users(message)

    async def send_users(self, message: ChangeUsers) -> None:
        """Send an ACL change to all processes, and wait until none can use the old permissions.

        Stuck workers are killed, because they could resume with the old permissions.
        """
        supervisor = self.supervisor
        # Shards with their own port have clients too.
        await supervisor.ask(supervisor.everyone, message, patient=bool(supervisor.plan.nodes))
        for worker in supervisor.workers:
            if worker.is_stuck:
                supervisor.kill_child(worker)
