"""Connections to both ends of a migration."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

from shardctl.client import Client, ProtocolError, ServerError, Target
from shardctl.figures import parse_fields, parse_info
from shardctl.replication import Replication, replication_from

SCAN_COUNT: Final = 200

Progress = Callable[[str, int, int | None], None]
"""Receives a description, the work done, and the total if it is known."""


class MigrationError(Exception):
    """The migration cannot continue. The text is for the operator."""


class Server(Client):
    """A client with the queries that a migration needs."""

    def __init__(self, target: Target) -> None:
        self.address = target
        super().__init__(target, exact=True)

    def pipeline(self, commands: Sequence[Sequence[str]]) -> list[Any]:
        """Raises the first error except WRONGTYPE, which only means that a key has changed."""
        replies = self.call_all(commands)
        for reply in replies:
            if isinstance(reply, ServerError) and not str(reply).startswith("WRONGTYPE"):
                raise reply
        return replies

    def info(self, *sections: str) -> dict[str, str]:
        return parse_info(str(self.call("INFO", *sections)))

    def version(self) -> tuple[int, ...]:
        """The Redis version that the server is, or is compatible with, with its patch level."""
        return parse_version(self.info("server").get("redis_version", ""))

    def replication(self) -> Replication:
        return replication_from(self.info("replication"))

    def settings(self, *names: str) -> dict[str, str]:
        """One CONFIG GET each, because Redis 6 takes no more."""
        return {name: self.call("CONFIG", "GET", name)[1] for name in names}

    def configure(self, settings: Mapping[str, str]) -> None:
        self.pipeline([("CONFIG", "SET", name, value) for name, value in settings.items()])

    def key_counts(self) -> dict[int, int]:
        """The number of keys in each database that has any."""
        lines = self.info("keyspace").items()
        return {int(name[2:]): parse_fields(line)["keys"] for name, line in lines}

    def scan(self, database: int) -> Iterator[list[str]]:
        """Select a database and yield its keys in batches."""
        self.call("SELECT", str(database))
        cursor = "0"
        while True:
            cursor, keys = self.call("SCAN", cursor, "COUNT", str(SCAN_COUNT))
            yield keys
            if cursor == "0":
                return

    def command_names(self) -> set[str]:
        return {entry[0].lower() for entry in self.call("COMMAND")}


class Source(Server):
    """The old server. Its errors name it, so that they are not taken for the target's."""

    def __init__(self, target: Target) -> None:
        with _blaming(target):
            super().__init__(target)
            self.call_all([("CLIENT", "NO-TOUCH", "ON")])  # an error before Redis 7.2

    def call(self, *words: str) -> Any:
        with _blaming(self.address):
            return super().call(*words)

    def pipeline(self, commands: Sequence[Sequence[str]]) -> list[Any]:
        with _blaming(self.address):
            return super().pipeline(commands)


@contextmanager
def _blaming(source: Target) -> Iterator[None]:
    try:
        yield
    except (OSError, ProtocolError, ServerError) as error:
        hint = " Set SHARDCTL_FROM_PASSWORD." if str(error).startswith("NOAUTH") else ""
        raise MigrationError(f"Source {source}: {error}{hint}") from None


def parse_version(text: str) -> tuple[int, ...]:
    """Major version, minor version and patch level."""
    return tuple(int(part) for part in text.split(".")[:3] if part.isdecimal())
