"""Provides the clients for a migration's source and target servers, and its error types."""

from __future__ import annotations

import select
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from ipaddress import ip_address
from itertools import count
from typing import Any, Final

from shardctl.common.client import (
    CLIENT_ERRORS,
    UNKNOWN_CA_CODES,
    Client,
    ProtocolError,
    Target,
    checked,
)
from shardctl.common.node_address import require_identity
from shardctl.common.replication import Replication, replication_from
from shardctl.common.status import parse_commands, parse_info, parse_keyspace

SCAN_COUNT: Final = 200
PROBED_DATABASES_MAX: Final = 1 << 14

Progress = Callable[[str, int, int | None], None]
"""A progress callback. It takes a description, the amount done, and the total (None if unknown)."""


class MigrationError(Exception):
    """The migration cannot continue. The message is shown to the operator."""


class SourceChanged(MigrationError):
    """The source failed over, resharded, flushed or dropped the link. A new sync may succeed."""


class Pacer:
    """Limits a scan to a number of keys per second; 0 is no limit."""

    def __init__(self, keys_per_second: int = 0) -> None:
        self._keys_per_second = keys_per_second
        self._next_at = 0.0
        self.batch = min(keys_per_second // 10 + 1, SCAN_COUNT) if keys_per_second else SCAN_COUNT

    def wait(self, keys: int) -> None:
        """Sleep until the rate limit allows another batch, then record a batch of `keys` keys."""
        if self._keys_per_second:
            time.sleep(max(self._next_at - time.monotonic(), 0))
            self._next_at = time.monotonic() + keys / self._keys_per_second


class Server(Client):
    """A client with the queries that a migration needs."""

    def __init__(self, target: Target) -> None:
        self.address = target
        self._database = 0
        self._run_id = ""
        super().__init__(target, exact=True)

    def identify(self) -> str:
        """Return the server's run ID. From now on, reconnect if it closes the idle connection."""
        self._run_id = self.info("server").get("run_id", "")
        return self._run_id

    def _exchange(self, commands: Sequence[Sequence[str | bytes]]) -> list[Any]:
        if self._run_id and not self._pending:
            (events := select.poll()).register(self._socket, select.POLLIN)
            if events.poll(0):  # no reply is due, so the server has closed the connection
                with type(self)(self.address) as new:
                    if new.identify() != self._run_id:
                        raise ConnectionError("the server has restarted or failed over")
                    new.select(self._database)
                    self._socket, new._socket = new._socket, self._socket
        return super()._exchange(commands)

    @property
    def local_host(self) -> str:
        """This machine's address on the route to the server."""
        return "127.0.0.1" if self.address.path else str(self._socket.getsockname()[0])

    @property
    def is_local(self) -> bool:
        """Whether the server runs on this machine."""
        if self.address.path:
            return True
        peer = self._socket.getpeername()[0]
        return peer == self.local_host or ip_address(peer).is_loopback

    def optional_info(self, section: str) -> dict[str, str]:
        return parse_info(self.optional("INFO", section) or "")

    def select(self, database: int) -> None:
        """Select a database, unless it is already selected.

        Sends nothing for database 0 of a new connection, as proxies may reject SELECT.
        """
        if database != self._database:
            self.call("SELECT", str(database))
            self._database = database

    def pipeline(self, commands: Sequence[Sequence[str]]) -> list[Any]:
        """Send the commands in one pipeline, and return their replies.

        Error replies are raised, except WRONGTYPE, which is returned in the list as a ServerError.
        """
        # A client may change a key's type during the migration.
        return checked(self.call_all(commands), "WRONGTYPE")

    def info(self, *sections: str) -> dict[str, str]:
        return parse_info(str(self.call("INFO", *sections)))

    def version(self) -> tuple[int, ...]:
        """Return the server's Redis version (or compatible version) as (major, minor, patch)."""
        return parse_version(self.info("server").get("redis_version", ""))

    def replication(self) -> Replication:
        return replication_from(self.info("replication"))

    def settings(self, *names: str) -> dict[str, str]:
        """Return the values of the directives `names`.

        Each gets its own CONFIG GET, because Redis 6 accepts only one name.
        """
        return {name: self.call("CONFIG", "GET", name)[1] for name in names}

    def configure(self, settings: Mapping[str, str]) -> None:
        self.pipeline([("CONFIG", "SET", name, value) for name, value in settings.items()])

    def key_counts(self) -> dict[int, int]:
        """Return {database: number of keys} for the databases that are not empty."""
        text = self.optional("INFO", "keyspace") or ""
        counts = {number: one["keys"] for number, one in parse_keyspace(parse_info(text)).items()}
        return counts if counts or "# Keyspace" in text else self._count_each_database()

    def _count_each_database(self) -> dict[int, int]:
        """Count keys with DBSIZE, because some managed services omit the keyspace from INFO."""
        selected, counts = self._database, {}
        self.select(0)
        for database in count():
            if keys := self.call("DBSIZE"):
                counts[database] = keys
            if self.refusal("SELECT", str(database + 1)):
                break
            self._database = database + 1
            if self._database == PROBED_DATABASES_MAX:
                raise MigrationError(f"{self.address} does not say which databases have keys.")
        self.select(selected)
        return counts

    def scan(self, database: int, pacer: Pacer | None = None) -> Iterator[list[str]]:
        """Select a database and yield its keys in batches. `pacer` limits the keys per second."""
        cursor = "0"
        while True:
            cursor, keys = self.scan_step(database, cursor, pacer or Pacer())
            yield keys
            if cursor == "0":
                return

    def scan_step(self, database: int, cursor: str, pacer: Pacer) -> tuple[str, list[str]]:
        self.select(database)
        cursor, keys = self.call("SCAN", cursor, "COUNT", str(pacer.batch))
        pacer.wait(len(keys))
        return cursor, keys

    def command_names(self) -> set[str]:
        return {entry[0].lower() for entry in self.call("COMMAND")}

    def calls(self) -> dict[str, int]:
        """Return how often each command has succeeded, by its name in upper case."""
        stats = parse_commands(self.optional_info("commandstats")).items()
        counts = ((name, one.get("calls", 0) - one.get("failed_calls", 0)) for name, one in stats)
        return {name.upper(): calls for name, calls in counts if calls}

    def write_commands(self) -> list[str]:
        """Return the commands and subcommands that write, or [] if COMMAND is refused."""
        commands = self.optional("COMMAND") or []
        commands += [child for entry in commands for children in entry[9:10] for child in children]
        return [entry[0] for entry in commands if "write" in entry[2]]


class Source(Server):
    """A connection to the server being migrated from.

    Its error messages name the source, so that they are not mistaken for the target's.
    """

    def __init__(self, target: Target) -> None:
        self._is_connecting = True
        with blaming(target, is_connecting=True):
            super().__init__(target)
            try:
                super().call_all([("CLIENT", "NO-TOUCH", "ON")])  # an error before Redis 7.2
                require_identity(self)
            except BaseException:
                self.close()
                raise
        self._is_connecting = False

    def call(self, *words: str | bytes) -> Any:
        with blaming(self.address, is_connecting=self._is_connecting):
            return super().call(*words)

    def call_all(self, commands: Sequence[Sequence[str | bytes]]) -> list[Any]:
        with blaming(self.address):
            return super().call_all(commands)

    def pipeline(self, commands: Sequence[Sequence[str]]) -> list[Any]:
        with blaming(self.address):
            return super().pipeline(commands)


def require_no_restart(sources: Sequence[Server], run_ids: dict[Target, str]) -> None:
    """Record the sources in `run_ids`, and raise MigrationError if one has restarted since."""
    for source in sources:
        if run_ids.setdefault(source.address, run_id := source.identify()) != run_id:
            raise MigrationError(
                f"Source {source.address} has restarted or failed over, and may have lost data. "
                "The target keeps its copy. To replace that, run this command again with --force."
            )


@contextmanager
def blaming(source: Target, *, is_connecting: bool = False) -> Iterator[None]:
    try:
        yield
    except CLIENT_ERRORS as error:
        hint = " Set SHARDCTL_FROM_PASSWORD." if str(error).startswith("NOAUTH") else ""
        if is_connecting and (advice := _tls_advice(source, error)):
            hint = f". {advice}"
        raise MigrationError(f"Source {source}: {error}{hint}") from None


def _tls_advice(source: Target, error: Exception) -> str:
    """Return a TLS hint for an error in connecting to the source, or "" if none applies."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code in UNKNOWN_CA_CODES:
            return "Pass the certificate of the CA that signed the source's with --from-cacert."
        return ""
    if isinstance(error, ConnectionRefusedError):
        return ""
    if not source.tls and isinstance(error, ConnectionError | TimeoutError | ProtocolError):
        return "If this is a TLS port, use rediss:// or --from-tls."
    return ""


def parse_version(text: str) -> tuple[int, ...]:
    """Parse a version string into (major, minor, patch)."""
    return tuple(int(part) for part in text.split(".")[:3] if part.isdecimal())
