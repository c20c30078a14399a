"""Applies a primary's data to one shard of a replica: replicated commands and full syncs.

A full sync replaces the data of all shards together:

1. The router (router/control/replication/sync_target) tells each shard to begin.
2. The replicator, the process that is connected to the primary, sends each shard its keys. The
   shard loads them into staging databases, which clients cannot see.
3. The router tells all shards to commit, and the staging databases replace the live ones.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from actors.ipc.messages import SyncStep
from persistence.rdb.loader import RdbError, RdbLoader
from protocol.errors import LOADING, CommandError
from shards.execution.batch.replay import run_replicated
from shards.execution.call.runner import Runner
from shards.execution.state.memory_limit import TransitAccount
from shards.keyspace.staging import Staging
from shards.memory.assembly import Assembly
from shards.modules.definitions import restore_definitions
from shards.replica.local_expiry import LocalExpiry
from shards.replica.operands import Operands

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

LOAD_STEP_US = 4000

Outcome = tuple[bytes, list[bytes], list[bytes]]
"""Replies, unpublished messages and failures of replicated commands; see `run_replicated`."""


class ShardReplica:
    """Applies replicated writes and full syncs in a shard. Handlers reach it as `ctx.replica`."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._keyspace = runner.keyspace
        self._staging: Staging | None = None
        self._staged = TransitAccount(runner.memory_limit)
        self._pieces = bytearray()
        self._loader: RdbLoader | None = None
        self._large_part = Assembly()
        self._lazy_flush = False
        self.loaded = 0  # keys loaded by the last full sync
        self.local_expiry = LocalExpiry(self._keyspace)
        self.operands = Operands(runner)
        runner.context.replica = self

    def configure(self, values: ConfigValues) -> None:
        is_replica = self._keyspace.replica = bool(values["replicaof"])
        self._lazy_flush = bool(values["replica-lazy-flush"])
        self.local_expiry.track(is_replica and not values["replica-read-only"])
        if not is_replica:
            self.local_expiry.clear()
            self._large_part = Assembly()

    @property
    def is_staging(self) -> bool:
        """Whether a full sync is filling a second set of databases."""
        return self._staging is not None

    def apply(self, part: bytes, *, is_ordered: bool) -> Outcome:
        return run_replicated(self._runner, part, is_ordered)

    def add_piece(self, offset: int, piece: bytes) -> None:
        """Buffer the chunk at `offset` of a large batch of replicated commands.

        Offset 0 starts a new batch. Raises CommandError unless exactly `offset` bytes are buffered.
        """
        if offset == 0:
            self._large_part = Assembly()
        if offset != len(self._large_part):
            raise CommandError(LOADING)
        self._large_part.append(piece)

    def apply_pieces(self, length: int, *, is_ordered: bool) -> Outcome:
        """Run the replicated commands that `add_piece` has buffered, `length` bytes in all.

        Return (replies, messages, errors). With `is_ordered`, keyspace events and pub/sub messages
        are not published, but returned in `messages` so that the caller can order them. Raises
        CommandError if the buffer's size is not `length`.
        """
        part, self._large_part = self._large_part, Assembly()
        if len(part) != length:
            raise CommandError(LOADING)
        return run_replicated(self._runner, part, is_ordered)

    def stage(self, piece: bytes, *, is_last: bool) -> bool:
        """Receive a chunk of a full sync, and return whether loading has paused midway.

        The sync arrives as a series of small RDB files. `is_last` marks a file's last chunk, which
        causes the file to be loaded. Loading can pause inside a large value. To resume it, call
        `stage(b"", is_last=True)`. A file may also end inside one, which the next file continues.

        Raises CommandError if the data is invalid, or with LOADING if the sync was aborted.
        """
        if self._staging is None:
            raise CommandError(LOADING)
        self._pieces += piece
        if not is_last:
            return False
        data, self._pieces = self._pieces, bytearray()
        with self._staging, self._staged:
            loader = self._loader or RdbLoader(
                self._keyspace,
                data,
                preamble=True,
                checked=False,
                relaxed=True,
                chunked=True,
                partial=True,
            )
            self._loader = None
            if loader.needs_input:
                loader.extend(data)
            try:
                while not loader.step(LOAD_STEP_US):
                    if loader.is_in_value:
                        self._loader = loader
                        return not loader.needs_input
            except RdbError as error:
                raise CommandError(b"ERR " + " ".join(str(error).split()).encode()) from None
        self.loaded += loader.loaded
        return False

    def answer(self, message: SyncStep) -> int:
        """Run the full sync step in `message`: begin, flush, commit or abort.

        Return the number of keys that the shard then has.
        """
        match message["step"]:
            case "begin":
                self._abort()
                self._staging = Staging(self._keyspace)
                self.loaded = 0
            case "flush":
                self._flush([], lazily=self._lazy_flush)
            case "commit":
                assert self._staging is not None, "the router checks the shard's epoch"
                self._flush(message["libraries"], lazily=True)
                self._staging.commit()
                self._staged.close()
                self._staging = None
            case "abort":
                self._abort()
        return self._keyspace.total_size

    def _flush(self, libraries: list[bytes], *, lazily: bool) -> None:
        context = self._runner.context
        functions = context.scripts.functions
        limited, functions.limited = functions.limited, False
        try:
            restore_definitions(context, libraries, b"FLUSH")
        finally:
            functions.limited = limited
        for database in range(context.databases):
            self._keyspace.flush(database, lazily and self._keyspace.size(database) > 0)
        context.flushed()
        self.local_expiry.clear()

    def _abort(self) -> None:
        if self._staging is not None and self._loader is not None:
            with self._staging, self._staged:
                self._loader.close()
        self._pieces, self._large_part, self._loader = bytearray(), Assembly(), None
        if self._staging is not None:
            self._staging.discard()
            self._staged.close()
            self._staging = None
