"""Applies CONFIG SET to the listening sockets and TLS certificates, including per-shard ports.

The change takes three steps, so that a failure leaves the current sockets in use:

1. `stage` binds the new sockets and loads the certificates. This is the step that can be refused.
2. `commit` switches the router to them, once the configuration has been updated.
3. `hand_over` passes the sockets to the running processes. Only then does the client get +OK.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.listening import Listener
from router.common import listeners
from router.common.listeners import ListenError, Listeners, Staged
from router.config import Config, SetError, set_failed
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.shard_ports.shard_nodes import ShardNodes
from sessions.net import tls_context
from sessions.net.tls_expiry import expiry_times
from sessions.net.tls_reload import CertificateWatcher, FileVersions, file_versions

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

NOT_BOUND: Final = "Failed to bind to specified addresses."
NOT_LISTENING: Final = "Unable to listen on this port. Check server logs."
NOT_TLS: Final = "Unable to update TLS configuration. Check server logs."


@dataclass(slots=True)
class _Prepared:
    """New listeners and TLS settings prepared for a CONFIG SET, to be committed or abandoned."""

    sockets: Staged | None = None
    members: list[Staged] = field(default_factory=list)  # for the shards' ports in cluster mode
    context: Any = None  # the new ssl.SSLContext, if it changes
    tls_files: FileVersions | None = None  # the TLS files' versions, if a TLS directive is set
    given_up: list[Listener] = field(default_factory=list)

    def abandon(self) -> None:
        """Close the newly bound sockets, and continue listening on the current ones."""
        for staged in self.members:
            staged.abandon()
        if self.sockets is not None:
            self.sockets.abandon()


@dataclass(eq=False, repr=False)
class Endpoint:
    """Manages the server's listeners and TLS context, and passes them to the workers."""

    _listeners: Listeners
    _members: ShardNodes
    _supervisor: Supervisor
    _config: Config
    certificates: CertificateWatcher
    _prepared: _Prepared = field(default_factory=_Prepared)  # by the CONFIG SET in progress

    def check_outgoing(self, changes: ConfigValues) -> None:
        """Raise SetError if `changes` would keep outgoing TLS connections from being made.

        Those load their files only when they connect, which is too late to refuse them.
        """
        if changes.keys() & {*tls_context.DIRECTIVES, *tls_context.OUTGOING}:
            try:
                tls_context.check_outgoing({**self._config.values, **changes})
            except tls_context.TlsError:
                raise _not_tls(changes) from None

    def probe(self, changes: ConfigValues) -> None:
        """Raise SetError if the sockets or certificates that `changes` needs are unusable now."""
        if changes.keys() & {*listeners.DIRECTIVES, *tls_context.DIRECTIVES, *tls_context.OUTGOING}:
            self.check_outgoing(changes)
            self.stage(changes)
            self.abandon()

    def stage(self, changes: ConfigValues) -> None:
        """Bind the sockets and load the certificates that `changes` needs, without using them yet.

        Call `commit` or `abandon` next. On SetError, nothing has changed.
        """
        settings: ConfigValues = {**self._config.values, **changes}
        change = _Prepared()
        if changes_tls := not tls_context.DIRECTIVES.isdisjoint(changes):
            change.tls_files = file_versions(settings)
        if settings["tls-port"] and (self._supervisor.plan.tls is None or changes_tls):
            try:
                change.context = tls_context.server_context(settings)
            except tls_context.TlsError:
                raise _not_tls(changes) from None
        if not listeners.DIRECTIVES.isdisjoint(changes):
            try:
                change.sockets = self._listeners.stage(settings)
                change.members = self._members.stage(settings)
            except ListenError as error:
                change.abandon()
                port = listeners.PORTS[str(error)]
                if port in changes and "bind" not in changes:
                    raise set_failed(port, NOT_LISTENING) from None
                raise set_failed("bind", NOT_BOUND) from None
        self._prepared = change

    def abandon(self) -> None:
        """Discard what `stage` prepared."""
        self._take_prepared().abandon()

    def _take_prepared(self) -> _Prepared:
        prepared, self._prepared = self._prepared, _Prepared()
        return prepared

    def commit(self) -> None:
        """Switch the router to the sockets and TLS context that `stage` prepared.

        Update the configuration first. Child processes that are already running get the sockets
        only when `hand_over` is called, but the replaced ones stop listening in all of them now.
        """
        change, plan = self._prepared, self._supervisor.plan
        if change.tls_files is not None:
            self.certificates.loaded = change.tls_files
        if change.tls_files is not None or change.context is not None:
            self.certificates.expiry_times = expiry_times(self._config.values)
        if change.context is not None:
            plan.tls = change.context
        elif not self._config["tls-port"]:
            plan.tls = None  # rebuilt from the files when TLS is enabled again
        if change.sockets is not None:
            settings = self._config.values
            change.given_up = self._listeners.commit(change.sockets, settings)
            change.given_up += self._members.commit(change.members, settings)
            # The other new values, such as `protected-mode no`, are not meant for these sockets.
            listeners.silence(change.given_up, [change.sockets, *change.members])

    async def set_primary_port(self, is_open: bool) -> bool:
        """Open or close the `primary-port` listener in all workers.

        That port leads clients to the sentinel group's current primary. Return False if the port
        cannot be bound.
        """
        try:
            self._listeners.set_primary_port(self._config.values, is_open)
        except ListenError:
            return False
        await self._supervisor.hand_listeners(list(self._supervisor.workers))
        return True

    async def hand_over(self) -> None:
        """Pass the new listeners to the running processes, then close the replaced ones.

        The processes must already have the new directive values.
        """
        change = self._take_prepared()
        if change.sockets is None:
            return
        accepting = list(self._supervisor.workers)
        if change.members:
            accepting += self._supervisor.shards
        await self._supervisor.hand_listeners(accepting)
        for listener in change.given_up:
            listener.close()


def _not_tls(changes: ConfigValues) -> SetError:
    return set_failed(next((x for x in changes if x.startswith("tls-")), "tls-port"), NOT_TLS)
