"""Handles a client's DEBUG command, by sending each subcommand to where it must run.

This code runs in the process that holds the client's connection. It answers a few subcommands
itself, such as HELP. The rest go to one or all shards (shards/commands/server.py), or to the
router (router/control/commands/debug.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from protocol.errors import NOT_INTEGER, CommandError, bad_subcommand
from protocol.introspection.help import help_reply
from protocol.numbers import parse_int64
from protocol.replies import elements
from protocol.reply import Reply
from sessions.acl.protected import allowed
from shards.arguments.options import word
from shards.commands.server import DEBUG_HELP, wants_all
from shards.inspect.digest_parts import EMPTY, fold, xor
from shards.inspect.hashtables import NOTHING, Figures, add, text, unpack
from shards.inspect.samples import write_sample

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues
    from sessions.core.session import Session

NOT_ALLOWED: Final = (
    b"ERR DEBUG command not allowed. If the enable-debug-command option is set to "
    b'"local", you can run it from a local connection, otherwise you need to set this option '
    b"in the configuration file, and then restart the server."
)
OUT_OF_RANGE: Final = b"ERR Out of range database"
NOT_POSITIVE: Final = b"ERR value is out of range, must be positive"
HELP: Final = (
    b"AOF-FLUSH-SLEEP <microseconds>",
    b"    Sleep before each AOF write.",
    b"CHANGE-REPL-ID",
    b"    Generate a new replication ID.",
    b"CLUSTERLINK KILL <TO|FROM|ALL> <node-id>",
    b"    Close the cluster bus links with a node.",
    b"CONFIG-REWRITE-FORCE-ALL",
    b"    Rewrite the config file, including directives that have their default value.",
    b"DROP-CLUSTER-PACKET-FILTER <type>",
    b"    Ignore cluster bus packets of this type; -1 ignores none.",
    b"LOADAOF",
    b"    Discard the dataset and reload it from the AOF.",
    b"LOG <message>",
    b"    Write a message to the server log.",
    b"PAUSE-CRON <0|1>",
    b"    If 1, pause periodic tasks and defer shutdown signals.",
    b"POPULATE <count> [<prefix>] [<size>]",
    b"    Create <count> strings, named <prefix>:<number> (default: key), of <size> bytes each.",
    b"PROTOCOL <type>",
    b"    Reply with a sample of a type: string, integer, double, bignum, null, array, set, map,",
    b"    attrib, push, verbatim, true or false.",
    b"RELOAD [<option> ...]",
    b"    Save a snapshot, flush the dataset and load the snapshot. Options:",
    b"    * MERGE: keys in the snapshot overwrite existing keys.",
    b"    * NOFLUSH: do not flush the dataset before loading.",
    b"    * NOSAVE: load the existing snapshot without saving first.",
    b"REPLICATE <command> [<argument> ...]",
    b"    Send a command to the replicas without executing it.",
    b"RESHAPE <shards>",
    b"    Split or merge as 'shards auto' would, and keep that count for a minute.",
    b"SET-DISABLE-DENY-SCRIPTS <0|1>",
    b"    If 1, scripts may call commands flagged noscript, such as DEBUG.",
    b"REPLYBUFFER <PEAK-RESET-TIME <NEVER|RESET|milliseconds>|RESIZING <0|1>>",
    b"    No effect. Accepted for compatibility with the Redis test suite.",
)
# No test needs these, and after a crash the supervisor would only restart the process.
REFUSED: Final = dict.fromkeys(
    (b"ASSERT", b"CRASH-AND-RECOVER", b"LEAK", b"OOM", b"PANIC", b"RESTART", b"SEGFAULT"),
    b"subcommands that crash, restart or leak memory are not supported",
)
IN_SHARD_OF_KEY: Final = {b"OBJECT", b"LISTPACK", b"QUICKLIST", b"SDSLEN", b"HTSTATS-KEY"}
IN_ROUTER: Final = {
    b"AOF-FLUSH-SLEEP": 3,
    b"CHANGE-REPL-ID": 2,
    b"CLUSTERLINK": 5,
    b"CONFIG-REWRITE-FORCE-ALL": 2,
    b"DROP-CLUSTER-PACKET-FILTER": 3,
    b"LOADAOF": 2,
    b"LOG": 3,
    b"PAUSE-CRON": 3,
    b"RESHAPE": 3,
    b"SET-DISABLE-DENY-SCRIPTS": 3,
}  # subcommand -> arity
"""Subcommands that the router runs. Those that this file does not name run on all shards."""


class Targets(Protocol):
    """The shards that a session's DEBUG command can reach, numbered from 0."""

    count: int
    resp: int
    databases: int
    session: Session

    @property
    def settings(self) -> ConfigValues:
        """The live configuration, by directive name."""

    def of(self, key: bytes) -> int:
        """Return the shard that owns a key."""

    def run(self, shard: int, args: Sequence[bytes]) -> Awaitable[bytes]:
        """Run a command on one shard and return its raw reply, even if that is an error."""

    async def everywhere(self, args: Sequence[Sequence[bytes]]) -> bytes:
        """Run args[i] on each shard i. Raises CommandError.

        Return the first error reply if there is one, otherwise the first shard's reply.
        """

    def slots_of(self, shard: int) -> bytes:
        """Return one byte per slot, nonzero if `shard` owns that slot. b"" means every slot."""

    async def ask_router(self, args: list[bytes]) -> bytes:
        """Run an admin command in the router and return its raw reply."""


async def debug(shards: Targets, args: list[bytes]) -> bytes:
    """Run a DEBUG command and return its raw reply. Raises CommandError."""
    session = shards.session
    setting = str(shards.settings.get("enable-debug-command", "no"))
    is_relayed = session.handshake is not None and bool(session.handshake.relayed_for)
    if not allowed(setting, session.address, session.local_address, is_relayed=is_relayed):
        raise CommandError(NOT_ALLOWED)
    subcommand = word(args[1])
    if subcommand in REFUSED:
        raise CommandError(b"ERR DEBUG %s is refused: %s" % (subcommand, REFUSED[subcommand]))
    if IN_ROUTER.get(subcommand) == len(args) or (subcommand == b"REPLICATE" and len(args) > 2):
        return await shards.ask_router([b"SHARDIS.DEBUG", *args[1:]])
    if subcommand == b"SLEEP" and len(args) == 3 and shards.settings.get("has-replicator"):
        await shards.ask_router([b"SHARDIS.DEBUG", *args[1:]])
    here = HERE.get(subcommand)
    if here is not None:
        return await here(shards, args)
    if subcommand in IN_SHARD_OF_KEY and len(args) > 2:
        return await shards.run(shards.of(args[2]), args)
    if subcommand in (b"ERROR", b"STRINGMATCH-LEN"):
        return await shards.run(0, args)
    return await shards.everywhere([args] * shards.count)


async def show_help(shards: Targets, args: list[bytes]) -> bytes:
    """DEBUG HELP: list all subcommands alphabetically, whichever process implements them."""
    if len(args) != 2:
        raise bad_subcommand(args)
    entries: list[list[bytes]] = []
    for line in (*HELP, *DEBUG_HELP):
        if line.startswith(b" "):
            entries[-1].append(line)
        else:
            entries.append([line])
    reply = Reply(shards.resp)
    help_reply(reply, b"DEBUG", tuple(line for entry in sorted(entries) for line in entry))
    return reply.take()


async def protocol(shards: Targets, args: list[bytes]) -> bytes:
    """DEBUG PROTOCOL: return the same sample of a RESP type as Redis, for testing clients."""
    if len(args) != 3:
        raise bad_subcommand(args)
    reply = Reply(shards.resp)
    write_sample(reply, args[2])
    return reply.take()


async def reply_buffer(shards: Targets, args: list[bytes]) -> bytes:
    """DEBUG REPLYBUFFER: validate the arguments and do nothing.

    Our output buffers are freed as soon as they are sent, so they have no peak to reset or resize.
    """
    what = word(args[2]) if len(args) == 4 else b""
    if what == b"PEAK-RESET-TIME":
        if word(args[3]) not in (b"NEVER", b"RESET") and parse_int64(args[3]) is None:
            raise CommandError(NOT_INTEGER)
    elif what != b"RESIZING":
        raise bad_subcommand(args)
    return b"+OK\r\n"


async def reload(shards: Targets, args: list[bytes]) -> bytes:
    """DEBUG RELOAD: forward to the router, which coordinates the save and load on all shards."""
    return await shards.ask_router([b"SHARDIS.DEBUG", *args[1:]])


async def digest(shards: Targets, args: list[bytes]) -> bytes:
    """DEBUG DIGEST: combine the shards' per-database digests into one."""
    if len(args) != 2:
        raise bad_subcommand(args)
    databases: dict[int, bytes] = {}
    for reply in await asyncio.gather(
        *(shards.run(shard, [b"SHARDIS.DIGEST"]) for shard in range(shards.count))
    ):
        if reply.startswith(b"-"):
            return reply
        for number, item in enumerate(elements(reply) or []):
            value = item.partition(b"\r\n")[2][:-2]
            if value:
                databases[number] = xor(databases.get(number, EMPTY), value)
    return b"+" + fold(databases).hex().encode() + b"\r\n"


async def digest_value(shards: Targets, args: list[bytes]) -> bytes:
    """DEBUG DIGEST-VALUE: get each key's digest from the shard that owns it."""
    found: list[bytes] = []
    for reply in await asyncio.gather(
        *(shards.run(shards.of(key), [*args[:2], key]) for key in args[2:])
    ):
        if reply.startswith(b"-"):
            return reply
        found += elements(reply) or []
    return b"*%d\r\n%b" % (len(found), b"".join(found))


async def hash_tables(shards: Targets, args: list[bytes]) -> bytes:
    """DEBUG HTSTATS: sum a database's hash table statistics over all slots and shards."""
    if len(args) < 3:
        raise bad_subcommand(args)
    number = parse_int64(args[2])
    if number is None:
        raise CommandError(NOT_INTEGER)
    if not 0 <= number < shards.databases:
        raise CommandError(OUT_OF_RANGE)
    full = wants_all(args)
    totals: list[Figures] = [NOTHING] * 4
    for answer in await asyncio.gather(
        *(
            shards.run(shard, [b"SHARDIS.HTSTATS", b"%d" % number, b"%d" % full])
            for shard in range(shards.count)
        )
    ):
        if answer.startswith(b"-"):
            return answer
        totals = [add(*pair) for pair in zip(totals, unpack(answer), strict=True)]
    reply = Reply(shards.resp)
    reply.verbatim(
        b"[Dictionary HT]\n%b[Expires HT]\n%b"
        % (text((totals[0], totals[1]), full), text((totals[2], totals[3]), full))
    )
    return reply.take()


async def populate(shards: Targets, args: list[bytes]) -> bytes:
    """DEBUG POPULATE: have each shard create the keys that hash to its slots."""
    if not 3 <= len(args) <= 5:
        raise bad_subcommand(args)
    for argument in (args[2], *args[4:]):
        number = parse_int64(argument)
        if number is None or number < 0:
            raise CommandError(NOT_POSITIVE)
    count, prefix, size = (*args[2:], *(b"key", b"0")[len(args) - 3 :])
    return await shards.everywhere(
        [
            [b"SHARDIS.POPULATE", count, prefix, size, shards.slots_of(shard)]
            for shard in range(shards.count)
        ]
    )


HERE: Final[dict[bytes, Callable[[Targets, list[bytes]], Awaitable[bytes]]]] = {
    b"DIGEST": digest,
    b"DIGEST-VALUE": digest_value,
    b"HELP": show_help,
    b"HTSTATS": hash_tables,
    b"POPULATE": populate,
    b"PROTOCOL": protocol,
    b"RELOAD": reload,
    b"REPLYBUFFER": reply_buffer,
}
