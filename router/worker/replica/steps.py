"""Runs the replicated commands that need data from several shards at once.

A replica applies its primary's commands in batches, and splits most of them into independent
commands for each shard. That is impossible for, say, a SORT whose BY keys are on other shards.

Such a command is called a step. It runs by itself, after the commands that precede it in the batch.
The batch already holds the locks on all shards.
"""

from __future__ import annotations

from typing import Any, Final

from protocol.client.requests import encode
from protocol.commands import Command
from protocol.errors import CommandError
from protocol.replies import replies
from replication.replica.parts import APPENDS, APPLY
from router.worker.commands.multi_shard import run_command
from router.worker.replica.outcome import Outcome, outcome_of, strings
from router.worker.transactions.merge import bulk, is_error
from router.worker.transactions.needs import names_all_keys
from router.worker.transactions.scope import Shards
from router.worker.transactions.series_rules import Call, run_appends
from router.worker.transactions.shard_client import ShardAbsent

BEFORE_ANY_EXPIRY_MS: Final = 1
"""The clock while a step runs, so that no key expires. Only the primary may expire keys."""


async def run_step(shards: Shards, database: int, id: int, args: list[Any]) -> Outcome:
    by_id = shards.services.native_table.table.by_id
    shards.database = database
    if id == APPENDS:
        return await run_linked_appends(shards, [(by_id[id], words) for id, words in args])
    command = by_id[id]
    run = run_as_on_primary if names_all_keys(command, args) else run_beside_source
    try:
        reply = await run(shards, command, args)
    finally:
        shards.context.copy_budget.release(shards.transaction)  # the batch releases only the locks
    return Outcome(b"", [], [(command.name.encode(), reply[1:-2])] if is_error(reply) else [])


async def run_linked_appends(shards: Shards, calls: list[Call]) -> Outcome:
    with shards.transaction.at_time(BEFORE_ANY_EXPIRY_MS):
        answers = zip(calls, await run_appends(shards, calls), strict=True)
    failed = {(call[0].name.encode(), reply[1:-2]) for call, reply in answers if is_error(reply)}
    return Outcome(b"", [], list(failed))


async def run_as_on_primary(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    with shards.transaction.at_time(BEFORE_ANY_EXPIRY_MS):
        try:
            return await run_command(shards, command, args)
        except ShardAbsent:
            raise
        except CommandError as error:
            return b"-%b\r\n" % error.message


async def run_beside_source(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    """Run a command such as SORT on the shard of its first key, and return the raw reply.

    Keys that match its BY or GET patterns are copied from other shards on demand.
    """
    first, *others = shards.positions(command, args)
    source, home = args[first], shards.of(args[first])
    target = others[-1] if others and shards.of(args[others[-1]]) != home else 0
    copies: dict[bytes, bytes] = {}
    while True:
        using = [b"SHARDIS.USING", b"%d" % target, b"%d" % len(args), *args]
        (reply,) = await evaluate(shards, {home: [[*using, *copies, *copies.values()]]})
        if not reply.startswith(b"*"):
            break
        needed = sorted(strings(reply), key=shards.of)
        packs: dict[int, list[list[bytes]]] = {}
        for key in needed:
            pack = [b"SHARDIS.PACKREFERRED", key, source, *args[first + 1 :]]
            packs.setdefault(shards.of(key), []).append(pack)
        copies.update(zip(needed, map(bulk, await evaluate(shards, packs)), strict=True))
    if target and not is_error(reply):
        store = [b"SHARDIS.RESULT", args[target], bulk(reply)]
        await evaluate(shards, {shards.of(args[target]): [store]})
    return reply


async def evaluate(shards: Shards, parts: dict[int, list[list[bytes]]]) -> list[bytes]:
    """Run commands on shards, and return all their raw replies in order.

    `parts` maps each shard to its commands. They see expired keys as still present, because only
    the primary may expire keys.
    """
    select = [b"SELECT", b"%d" % shards.database]
    steps = [
        (shard, [APPLY, b"#>\n".join(map(encode, [select, *commands]))])
        for shard, commands in parts.items()
    ]
    answers = await shards.transaction.run(steps)
    return [reply for answer in answers for reply in replies(outcome_of(answer).exported)]
