r"""Run commands on an in-process shard and record their side effects.

For example, `Handlers().run("LPUSH", "k", "v") == b":1\r\n"`.
"""

from __future__ import annotations

from protocol.errors import unknown_subcommand, wrong_count
from protocol.replies import elements, replies
from tests.support.shard import START_MS as START_MS
from tests.support.shard import TABLE, Shard, Word

# Events that the keyspace raises by itself, rather than a command handler.
IMPLICIT = (b"new", b"keymiss", b"expired")


class Recorder:
    """Records a shard's keyspace events and the commands that it propagates."""

    def __init__(self) -> None:
        self.changes: list[tuple[bytes, bytes, int, int]] = []  # event, key, database, count
        self.logged: list[list[bytes]] = []

    def changed(self, database: int, key: bytes, event: bytes, class_: int, count: int) -> None:
        if event not in IMPLICIT:
            self.changes.append((event, key, database, count))

    def record(self, transaction: int, time_ns: int, first: int, last: int, data: bytes) -> None:
        self.logged += [args for args in split(data) if args not in ([b"MULTI"], [b"EXEC"])]


def split(data: bytes) -> list[list[bytes]]:
    return [[bulk.partition(b"\n")[2][:-2] for bulk in elements(raw)] for raw in replies(data)]


class Handlers:
    """A client of an in-process shard. The shard's clock advances only when the test calls `wait`.

    `events`, `located_events`, `counted_events` and `propagated` describe the last command only.
    """

    def __init__(self, resp: int = 2) -> None:
        self.shard = Shard()
        self.context = self.shard.context
        self.keyspace = self.shard.keyspace
        self.resp = resp
        self.database = 0
        self.recorder = Recorder()
        self.context.effects.attach(self.recorder)

    def run(self, *words: Word) -> bytes:
        """Run a command and return its raw reply. Asserts that a failed one changes nothing."""
        args = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        self.recorder.changes, self.recorder.logged = [], []
        if error := refusal(args):
            return b"-%b\r\n" % error
        before = self.changes
        reply = self.shard.call(*args, resp=self.resp, database=self.database)
        if reply.startswith(b"-"):
            assert (self.changes, self.events) == (before, [])
        self.keyspace.check()
        return reply

    def put_list(self, key: bytes) -> None:
        self.run("DEL", key)
        self.run("RPUSH", key, "item")

    def wait(self, ms: int) -> None:
        self.shard.now_ms += ms

    def limit_strings(self, bytes_max: int) -> None:
        """Set proto-max-bulk-len."""
        self.context.settings.proto_max_bulk_len = bytes_max
        self.shard.executor.runner.set_limits(bytes_max)

    @property
    def events(self) -> list[tuple[bytes, bytes]]:
        """The last command's keyspace events, as (event, key)."""
        return [(event, key) for event, key, _, _ in self.recorder.changes]

    @property
    def located_events(self) -> list[tuple[bytes, bytes, int]]:
        """The last command's keyspace events, as (event, key, database)."""
        return [change[:3] for change in self.recorder.changes]

    @property
    def counted_events(self) -> list[tuple[bytes, bytes, int]]:
        """The last command's keyspace events, as (event, key, increase of the dirty count)."""
        return [(event, key, count) for event, key, _, count in self.recorder.changes]

    @property
    def propagated(self) -> list[list[bytes]]:
        return self.recorder.logged

    @property
    def changes(self) -> int:
        """The number of changes made to the keyspace, like Redis's `server.dirty`."""
        return self.keyspace.changes


def refusal(args: list[bytes]) -> bytes:
    """Return the error reply for an unknown subcommand or wrong arity in `args`, or b"".

    In a real server, the worker makes these checks before a command reaches a shard.
    """
    declared = TABLE.table[args[0].decode().upper()]
    if declared.subcommands and len(args) > 1:
        name = f"{declared.name}|{args[1].decode('latin-1').upper()}"
        if name not in TABLE.table:
            return unknown_subcommand(args).message
        declared = TABLE.table[name]
    if len(args) < abs(declared.arity) or 0 < declared.arity != len(args):
        return wrong_count(declared.name.encode()).message
    return b""
