"""Run a shard inside the test process, with no server or sockets.

A test sends it the requests that an I/O worker would send, and reads the replies. Results are
repeatable: the random seed is fixed, and the clock moves only when the test sets `Shard.now_ms`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random

from actors.ipc.mailbox import MemoryLink
from protocol.reply import Reply
from protocol.table import NativeTable
from router.table import full_table
from shards.execution.batch.executor import Executor
from shards.execution.call.runner import Runner
from shards.execution.scripts import scripts
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings
from shards.lane.handler import NativeLane
from shards.modules import native
from tests.support.envelopes import RUN_MULTI, Part, Run, read_replies, requests
from tests.support.resp_client import encode
from tests.support.slots import slot

TABLE = NativeTable(full_table())
LANE = NativeLane()
native.register(LANE)
scripts.register(LANE)
START_MS = 1_700_000_000_000

Word = bytes | str | int


def new_executor(
    now_ms: Callable[[], int] | None = None,
    *,
    keyspace: Keyspace | None = None,
    epoch: int = 1,
) -> Executor:
    """Return an executor with no workers connected. Its clock is `now_ms`, or the real one."""
    if keyspace is None:
        keyspace = Keyspace(16, bytes(16), 1)
    context = Context(keyspace, Settings({}), TABLE.table, 16, Random(0))
    return Executor(Runner(TABLE, keyspace, context, LANE, now_ms), epoch)


def call_in(context: Context, *args: Word) -> bytes:
    """Run a command directly on a shard's `context`, and return its raw RESP2 reply.

    Unlike `Shard.call`, this sends no request message.
    """
    reply = Reply(2)
    words = [word if isinstance(word, bytes) else str(word).encode() for word in args]
    context.runner.run_arguments(words, reply)
    return reply.take()


def header(command: Sequence[Word]) -> tuple[int, int, int, int, int]:
    """Return the header that a worker would build for a command.

    It is (length, key offset, key length, command ID, slot), where the key is the first one.
    """
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    length = len(encode(*words))
    number = TABLE.lookup(words)
    keys = TABLE.keys(number, words)
    if not keys:
        return length, 0, 0, number, 0
    at = len(b"*%d\r\n" % len(words))
    at += sum(len(b"$%d\r\n%b\r\n" % (len(word), word)) for word in words[: keys[0]])
    key = words[keys[0]]
    return length, at + len(b"$%d\r\n" % len(key)), len(key), number, slot(key)


def run(commands: Sequence[Sequence[Word]], **more: int) -> Run:
    """Encode commands as a Run, one client's request to a shard. `more` sets its other fields."""
    raw = b"".join(encode(*command) for command in commands)
    return Run(commands=[header(command) for command in commands], raw=raw, **more)


class Shard:
    """An in-process shard. The test plays the workers, and sends commands to it.

    Each worker has two in-memory connections to the shard. Worker n uses `links[n]` for requests
    and replies, and `bulk[n]` for large values.
    """

    def __init__(self, workers: int = 1, epoch: int = 1) -> None:
        self.now_ms = START_MS
        self.executor = new_executor(lambda: self.now_ms, epoch=epoch)
        self.context = self.executor.runner.context
        self.keyspace = self.context.keyspace
        self.links: list[MemoryLink] = []
        self.bulk: list[MemoryLink] = []
        for i in range(workers):
            main, bulk = MemoryLink.pair(f"main{i}"), MemoryLink.pair(f"bulk{i}")
            self.executor.add_links(main[1], bulk[1])
            self.links.append(main[0])
            self.bulk.append(bulk[0])

    def send(self, *runs: Run, worker: int = 0, epoch: int = 1) -> None:
        self.links[worker].post(requests(epoch, runs))

    def parts(self, worker: int = 0) -> list[Part]:
        """Execute pending requests, and return the new replies that were sent to `worker`.

        Each Part is a chunk of the replies to one client. A long reply may span several Parts.
        """
        self.executor.service()
        found = []
        while (message := self.links[worker].fetch()) is not None:
            found += read_replies(message)[1]
        return found

    def call(self, *args: Word, **more: int) -> bytes:
        """Run a command as if inside MULTI, so that it never blocks, and return its raw reply."""
        self.send(run([list(args)], **{"flags": RUN_MULTI, **more}))
        (part,) = self.parts()
        return part.data
