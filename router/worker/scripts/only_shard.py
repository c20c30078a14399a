"""Runs a worker's script on the server's only shard, so that no second Lua state is in use.

The shard checks no locks for the script's calls, so the transaction must lock the whole server.
"""

from __future__ import annotations

from itertools import batched

from protocol.client.requests import encode
from protocol.commands import Command
from router.worker.calls.fiber import wait
from router.worker.calls.log import CallLog
from router.worker.transactions.merge import bulk, items
from router.worker.transactions.needs import ScriptStopped
from router.worker.transactions.routing import LockedRoute
from router.worker.transactions.scope import Shards


def run_on_only_shard(
    shards: Shards, log: CallLog, command: Command, args: list[bytes], limit_ms: int
) -> bytes:
    """Run a script in `shards.transaction`, and return its raw reply. Call this in a fiber.

    Raises CommandError, ScriptStopped and ShardLost.
    """
    transaction, session = shards.transaction, shards.session
    in_exec = transaction.is_granted
    log.flush()
    if not in_exec and (gate := shards.dispatcher.gate) is not None:
        wait(LockedRoute(gate, shards).admit_script(command.id, args, in_exec=False))
    numbers = limit_ms, shards.read_time() if in_exec else 0, session.cluster_flags
    request = [b"SHARDIS.EVAL", encode(args), shards.obstacle.encode()]
    request += (b"%d" % number for number in numbers)
    shards.tracks = session.tracks
    before_ns = transaction.core.executed_ns()
    answer = wait(shards.run(0, request))
    transaction.forgo_redo(0)
    if answer.startswith(b"-"):
        return answer
    reply, stop_error, *calls = map(bulk, items(answer))
    elapsed_ns = transaction.core.executed_ns() - before_ns
    if stop_error:
        raise ScriptStopped(stop_error, elapsed_ns)
    shown = [(int(id), int(database), raw) for id, database, raw in batched(calls, 3, strict=True)]
    log.note_remote_script(command.id, shown, elapsed_ns)
    return reply
