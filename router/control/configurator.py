"""Changes the configuration of the running server, in all its components and processes."""

from __future__ import annotations

import asyncio
import contextlib
import copy
from collections.abc import Container, Mapping
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from actors.ipc.messages import Caller
from actors.system.disk_queue import CONFIG_DISK
from protocol.errors import CommandError
from protocol.settings.key_groups import RULES_KEPT
from protocol.settings.words import text_of
from router.acl.saving import require_users
from router.acl.users import Acl
from router.common import listeners
from router.common.log import logger
from router.config import Config, SetError, set_failed
from router.config.change import Change, Order
from router.config.directives import DIRECTIVES, IRREVERSIBLE, lookup
from router.config.scopes import LOGIN, SHARED
from router.config.sizing import AUTO, asks_for_auto
from router.config.values import names_in
from router.control.durability.aof.rewriting import Rewriter
from router.control.maintenance.scheduler import Operation, Resource, Scheduler
from router.control.replication.sync_target import SyncTarget
from router.control.shape.placement import Placement
from router.control.shape.reshaper import Reshaper
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.resizing.resizer import ResizeError, Resizer
from router.control.user_changes import UserChanges
from sessions.acl.accounts import DEFAULT_USER
from sessions.net.tls_context import TlsError

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues, DirectiveName

ACCESS: Final[frozenset[DirectiveName]] = frozenset(
    {
        *("requirepass", "protected-mode", "acl-pubsub-default", *listeners.DIRECTIVES),
        *(*LOGIN, "sentinel-auth-user", "sentinel-auth-pass", "cluster-bus-port-protected-mode"),
        *(one.name for one in DIRECTIVES if one.name.startswith(("tls-", "dashboard-"))),
    }
)
"""The directives that decide who can get in. They are safe only in the combination that was set."""
DEFERRED: Final = ACCESS | {one.name for one in DIRECTIVES if IRREVERSIBLE in one.marks}
"""The directives that wait for a new AOF or a resize, since no rollback undoes a login either."""


@dataclass
class Configurator:
    config: Config
    supervisor: Supervisor
    scheduler: Scheduler
    acl: Acl
    users: UserChanges
    rewriter: Rewriter
    resizer: Resizer
    reshaper: Reshaper
    placement: Placement
    resync: SyncTarget
    order: Order  # of CONFIG SET
    certificates_order: Order

    def __post_init__(self) -> None:
        self._shard_count_lock = asyncio.Lock()

    async def set_directives(
        self, caller: Caller, pairs: list[tuple[bytes, bytes]], local: bool = False
    ) -> None:
        """Run CONFIG SET with the (name, value) `pairs`. Raises CommandError, SetError.

        Settings that a sentinel group shares are also sent to the group's other servers. `local`
        means that the client is on this machine, as `enable-protected-configs local` requires.
        """
        in_exec = bool(caller.get("exec"))
        named = ((lookup(text_of(name).lower()), value) for name, value in pairs)
        shared = {one.name: value for one, value in named if one and one.name in SHARED}
        if self.users.sharing is None or not shared:
            await self.change(pairs, local, in_exec)
            return
        self.config.prepare(pairs, local)  # reject bad input without waiting for the group
        passwords = [shared["requirepass"]] if "requirepass" in shared else []
        async with self.users.group_change(caller, shared, passwords):
            if passwords:
                self.users.sharing.require_shared_user(DEFAULT_USER)
            await self.change(pairs, local, in_exec)

    async def change(
        self,
        pairs: list[tuple[bytes, bytes]],
        local: bool = False,
        in_exec: bool = False,
        *,
        keeps_users: bool = False,
    ) -> None:
        """Apply the (name, value) `pairs` atomically, in all this server's processes.

        `local` means that the client is on this machine, and `in_exec` that it is running an EXEC.
        `keeps_users` marks the group's values, whose requirepass does not change the default user's
        password. Raises SetError.

        Key groups that are learned for a split stay even if it then fails, and the error says so.
        """
        has_learned = False
        try:
            async with self._in_order(_names_shards(pairs) and not in_exec):
                if count := await self._admit(pairs, local, in_exec):
                    has_learned = await self.placement.prepare(count)
                if has_learned:  # keys have changed their slots
                    await self._admit(pairs, local, in_exec)
                if count:
                    await self.resizer.favor(count, await self.placement.busy_slots(count))
                await self._apply(pairs, local, in_exec, keeps_users)
        except SetError as error:
            if has_learned:
                raise SetError(f"{str(error).removesuffix('.')}. {RULES_KEPT}") from None
            raise

    def _in_order(self, is_resize: bool) -> contextlib.AbstractAsyncContextManager[None]:
        """Planning a resize takes seconds, and a later one must not overtake it."""
        return self._shard_count_lock if is_resize else contextlib.nullcontext()

    async def _apply(
        self, pairs: list[tuple[bytes, bytes]], local: bool, in_exec: bool, keeps_users: bool
    ) -> None:
        # Changes run one at a time, so that all processes see them in the same order.
        for may_wait in (True, False):
            async with self.scheduler.run(Operation.CONFIGURE):
                changes = self._check(pairs, local, in_exec, inherited=keeps_users)
                if not (may_wait and self.resizer.has_to_wait(changes)):
                    await self._change(changes, in_exec, keeps_users)
                    return
            await self.scheduler.wait_for(Resource.DATASET)  # without blocking other CONFIG SETs

    async def rewrite_file(self, all_values: bool = False, *, by_sentinel: bool = False) -> None:
        """Run CONFIG REWRITE. Raises CommandError if it fails, or if there is no config file.

        With `all_values`, also write the directives that have their default values.

        In a sentinel group, a rewrite `by_sentinel` stores only the role. Sentinels send one at
        each failover, even that of a restart, and it must not erase an operator's pending edits.
        So does any rewrite of a regenerated file, whose next version would count as a rollback.
        """
        if not self.config.file:
            raise CommandError(b"ERR The server is running without a config file")
        needs_role = by_sentinel or self.config.is_regenerated
        try:
            if needs_role:  # first, so that the role is stored even if the rest is refused
                copied = copy.deepcopy(self.config)
                await CONFIG_DISK.run(copied.rewrite_role)
                self.config.loaded["replicaof"] = copied.loaded["replicaof"]
            if not needs_role or self.users.sharing is None:
                await self._rewrite_all(all_values)
        except OSError as error:
            logger.warning("CONFIG REWRITE failed: %s", error.strerror)
            reason = (error.strerror or str(error)).encode("utf-8", "surrogateescape")
            raise CommandError(b"ERR Rewriting config file: %s" % reason) from None
        logger.info("CONFIG REWRITE executed with success.")

    async def _rewrite_all(self, all_values: bool) -> None:
        config, acl = self.config, self.acl
        async with self.users.writing_files():
            # If there is an ACL file, users are stored there instead of in the config file.
            lines = [] if config["aclfile"] else map(text_of, acl.lines())
            # Use copies, as other clients may change the config and users during the write.
            copied, definitions = copy.deepcopy(config), acl.definitions()
            check = partial(require_users, definitions, acl.catalog)
            await CONFIG_DISK.run(copied.rewrite, all_values, list(lines), check)
            config.loaded = copied.loaded
            if not config["aclfile"]:
                acl.loaded = definitions
        self.rewriter.place.keep_start()

    async def reload_certificates(self) -> None:
        """Make every process reload the TLS files. Raises TlsError if they are invalid."""
        async with self.scheduler.run(Operation.CONFIGURE):
            same = Change(self.config.subset(["tls-cert-file"]))
            try:
                self.certificates_order.check(same)
                await self.certificates_order.apply(same)
            except SetError as error:
                raise TlsError(str(error)) from None

    async def remove_shard(self, number: int, in_exec: bool) -> None:
        """Start removing the shard with index `number`. Raises ResizeError, SetError.

        `in_exec` means that the request comes from inside an EXEC.
        """
        async with self._in_order(not in_exec):
            if 0 <= number < self.resizer.wanted > 1:
                await self._admit([(b"shards", b"%d" % (self.resizer.wanted - 1))], False, in_exec)
            async with self.scheduler.run(Operation.CONFIGURE):
                count = self.resizer.choose(number)
                try:
                    changes = self._check([(b"shards", b"%d" % count)], False, in_exec)
                    await self._change(changes, in_exec)
                except SetError:
                    self.resizer.forget_choice()
                    raise

    async def _admit(self, pairs: list[tuple[bytes, bytes]], local: bool, in_exec: bool) -> int:
        """Return the new shard count in `pairs`, or 0. Raises SetError if it does not fit.

        This is O(keys), so it must not hold up changes of other directives.
        """
        if _names_shards(pairs):
            changes = self._check(pairs, local, in_exec)
            try:
                if not asks_for_auto(changes) and changes["shards"] != self.config["shards"]:
                    await self.resizer.admit(changes["shards"])
                    return changes["shards"]
            except ResizeError as error:
                raise set_failed("shards", str(error)) from None
        return 0

    def _check(
        self,
        pairs: list[tuple[bytes, bytes]],
        local: bool,
        in_exec: bool,
        *,
        inherited: bool = False,
    ) -> ConfigValues:
        """Validate a CONFIG SET and return the new values by directive. Raises SetError.

        `local` means that the client is on this machine, and `in_exec` that it is running an EXEC.
        """
        is_loading = self.supervisor.is_loading or self.resync.is_active
        # `appendonly` decides which files a restarting shard loads.
        is_loading |= Operation.RELOAD_SHARD in self.scheduler.running
        changes = self.config.prepare(pairs, local, is_loading, inherited=inherited)
        self.order.check(Change(changes, in_exec))
        return changes

    async def _change(
        self, changes: ConfigValues, in_exec: bool, keeps_users: bool = False
    ) -> None:
        """Apply checked `changes`, all or none. Raises SetError.

        A resize or a new AOF can only fail after the commit. So the directives that a rollback
        would not undo wait until those have succeeded. Until then, clients get in as before.
        """
        before = {name: self._setting(name) for name in names_in(changes)}
        was_auto = self.reshaper.active
        may_fail_late = "shards" in changes or changes.get("appendonly")
        late = before.keys() & DEFERRED if may_fail_late else set()
        first, last = _only(changes, before.keys() - late), _only(changes, late)
        self.order.probe(Change(last))
        try:
            await self.order.apply(Change(first, in_exec, keeps_users, is_partial=bool(last)))
            if last:
                await self.order.apply(Change(last, in_exec, keeps_users))
        except SetError:
            old = {name for name, value in before.items() if value != self._setting(name)}
            await self._roll_back(_only(before, old), in_exec)
            if was_auto != self.reshaper.active:
                await self._roll_back({"shards": AUTO if was_auto else before["shards"]}, in_exec)
            raise

    def _setting(self, name: DirectiveName) -> Any:
        """Return the value that CONFIG SET would need to bring back the present state."""
        # The default for `shards` is 0, which would ask for another count.
        return self.config[name] if name == "shards" else self.config.requested(name)

    async def _roll_back(self, old: Mapping[str, object], in_exec: bool) -> None:
        if old:
            change = Change(cast("ConfigValues", old), in_exec, keeps_users=True)
            try:
                self.order.check(change)
                await self.order.apply(change)
            except SetError as error:
                logger.warning("Cannot roll back a failed CONFIG SET: %s", error)


def _only(values: Mapping[Any, object], names: Container[str]) -> ConfigValues:
    return cast("ConfigValues", {name: x for name, x in values.items() if name in names})


def _names_shards(pairs: list[tuple[bytes, bytes]]) -> bool:
    return any(name.lower() == b"shards" for name, _ in pairs)
