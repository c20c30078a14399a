"""Implements DUMP, RESTORE and MIGRATE, which serialize values in the RDB format.

The MIGRATE handler here blocks the shard, so only scripts use it. A MIGRATE sent directly by a
client is handled by router/worker/commands/migration.py or shards/port/migration.py, which do not
block.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from persistence.rdb import blessed
from persistence.rdb.dump import dump, dump_to_send, restore
from persistence.rdb.unsupported import payload_refusal
from protocol.commands import F, Keys, command
from protocol.errors import CommandError
from protocol.strategies import Stepwise
from sessions.cluster.targets import BlockingWaits, Migration, Targets, Value, finish_now, migrate
from sessions.net.tls_context import migration_context
from shards.commands.propagation import is_own_aof
from shards.lane.native_only import native_only
from shards.types.naming import without_links
from shards.views.list import ListView

if TYPE_CHECKING:
    from protocol.reply import Reply
    from protocol.settings.typed import ConfigValues
    from shards.lane.context import Context

VERSION_72: Final = 11  # payloads up to this RDB version get Redis 7.2's exact errors
MODULE_VALUE: Final = b"\7"  # the RDB type byte of a module value
UNCHECKED_FOOTER: Final = VERSION_72.to_bytes(10, "little")
STRUCTURES: Final = {
    9: "Zipmap",
    10: "Ziplist",
    11: "Intset",
    12: "Zset ziplist",
    13: "Hash ziplist",
    14: "Quicklist ziplist",
    15: "Stream listpack",
    16: "Hash listpack",
    17: "Zset listpack",
    18: "Quicklist listpack",
    19: "Stream listpack",
    20: "Set listpack",
    21: "Stream listpack",
}
"""The name of each RDB value type, for log messages."""

logger = logging.getLogger("shardis")


@command(
    "DUMP",
    arity=2,
    flags=F.READONLY,
    keys=Keys(1, flags="RO access"),
    tips=("nondeterministic_output",),
    group="generic",
)
def dump_(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return a key's value in serialized form, null for a missing key. O(N) for N bytes."""
    reply.bulk_or_null(without_links(dump, ctx, args[1]))


@command(
    "SHARDIS.DUMP",
    arity=3,
    flags=F.READONLY | F.INTERNAL,
    keys=Keys(1, flags="RO access"),
)
def dump_to_send_(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Serialize a key for MIGRATE. O(N)

        SHARDIS.DUMP key compatible

    Reply with one string: the expiry time in Unix ms (8 bytes, 0 for none), then the DUMP payload.
    Reply null if the key is missing. If `compatible` is 1, Redis 7.0 can read the payload.
    """
    reply.bulk_or_null(dump_to_send(ctx, args[1], args[2] == b"1"))


@command(
    "SHARDIS.ASSEMBLE",
    arity=2,
    flags=F.WRITE | F.INTERNAL,
    keys=Keys(1, flags="RW update"),
    verbatim=True,
)
def assemble(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Replace a list with the module value whose RDB encoding it holds in chunks. O(N)

    This command appears in the AOF. Logging a large module value at once would stall the shard, so
    its chunks are logged as list elements, and this command joins them on replay.
    """
    pieces = ListView.open(ctx, args[1], write=True).range(0, -1)
    value = restore(ctx, args[1], b"".join([MODULE_VALUE, *pieces, UNCHECKED_FOOTER]))
    if value is None:
        raise CommandError(b"ERR Bad data format")
    value.put()
    ctx.changed(args[1], b"restore")
    reply.ok()


class OwnKeys:
    """Lets a script's MIGRATE read and delete this shard's keys.

    The shard blocks during such a MIGRATE, so the keys need no locks.
    """

    def __init__(self, ctx: Context) -> None:
        self.ctx = ctx

    async def has_any(self, keys: Sequence[bytes]) -> bool:
        return any(self.ctx.type(key, counted=False) for key in keys)

    async def read(self, keys: Sequence[bytes], older: bool) -> list[Value]:
        found = [(key, dump_to_send(self.ctx, key, older)) for key in keys]
        return [Value.of(key, dumped) for key, dumped in found if dumped is not None]

    async def delete(self, keys: Sequence[bytes]) -> None:
        self.ctx.propagate([b"DEL", *keys])
        for key in keys:
            if self.ctx.delete(key):
                self.ctx.changed(key, b"del")


@command(
    "MIGRATE",
    arity=-6,
    flags=F.WRITE,
    keys=(
        Keys(3, flags="RW access delete"),
        Keys(-2, -1, keyword="KEYS", flags="RW access delete incomplete"),
    ),
    acl=("keyspace", "dangerous"),
    tips=("nondeterministic_output",),
    group="generic",
    cross=Stepwise(),
)
def migrate_(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Move keys to another server. O(N) for N bytes

    Only scripts use this handler. It blocks the shard until the transfer ends.
    """
    migration = Migration.parse(args)
    targets = Targets(BlockingWaits(), lambda seconds, sweep: None)
    if ctx.cluster and (gate := ctx.runner.gate) is not None:
        targets.tls = partial(migration_context, gate.routes.settings)
    try:
        asking = ctx.settings.cluster_enabled
        reply.raw(finish_now(migrate(targets, migration, OwnKeys(ctx), asking=asking)))
    finally:
        targets.close()


@command(
    "RESTORE",
    arity=-4,
    flags=F.WRITE | F.DENYOOM,
    keys=Keys(1, flags="OW update"),
    acl=("keyspace", "dangerous"),
    group="generic",
)
@command(
    "RESTORE-ASKING",
    arity=-4,
    flags=F.WRITE | F.DENYOOM | F.ASKING,
    keys=Keys(1, flags="OW update"),
    acl=("keyspace", "dangerous"),
    group="server",
)
@native_only
def restore_() -> None:
    """Create a key from a DUMP payload. O(N) for N bytes.

    The payload is always fully validated, whoever sent it, because the data structures trust their
    contents and a crafted payload would corrupt them.
    """


def bad_payload(key: bytes, payload: bytes) -> CommandError:
    """Return the error for a payload that cannot be decoded. Log it if it seems corrupt."""
    is_newer = int.from_bytes(payload[-10:-8], "little") > VERSION_72
    if is_newer and (reason := payload_refusal(key, payload)):
        return CommandError(b"ERR Bad data format. " + reason.encode())
    structure = STRUCTURES.get(payload[0] if payload else -1, "Value")
    logger.warning("RESTORE refused a payload: %s integrity check failed", structure)
    return CommandError(b"ERR Bad data format")


def require_unevictable(ctx: Context, *, has_ttl: bool) -> None:
    """Raise CommandError if the policy could evict a key that BLESS has protected."""
    settings = ctx.settings
    values: ConfigValues = {
        blessed.DIRECTIVE: settings.drop_bless_flags,
        "cache-databases": settings.cache_databases,
        "maxmemory-policy": cast("Any", settings.maxmemory_policy.decode()),
    }
    # What shardis has accepted must load again.
    if not is_own_aof(ctx) and blessed.must_refuse([(ctx.database, has_ttl)], values):
        raise CommandError(f"ERR {blessed.REFUSAL}".encode())
