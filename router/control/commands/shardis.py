"""SHARDIS: the admin operations that Redis does not have, used by shardctl and the dashboard."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from actors.system.disk_queue import CONFIG_DISK, DATA_DISK
from protocol.commands import F, Place, command
from protocol.errors import SYNTAX, CommandError, quoted, unknown_subcommand
from protocol.help import help_reply
from protocol.reply import Reply
from protocol.slots import SLOTS
from protocol.words import bytes_of, text_of
from router.config import ConfigError, SetError, saved_primary
from router.config.kinds import ValueRefused
from router.control.commands.replication import ROLE_FLAGS, replicaof
from router.control.durability.errors import SaveError
from router.control.lifecycle.upgrade_new import UpgradeError
from router.control.sentinels.elections import Refused
from router.control.topology.resizing.resizer import GrowthError
from router.control.topology.retry import MoveError

if TYPE_CHECKING:
    from router.control.admin import Admin, Caller

SERVER: dict[str, Any] = {"group": "server", "place": Place.ADMIN}
DATA: Final = F.ADMIN | F.NOSCRIPT | F.NO_ASYNC_LOADING
LIFECYCLE: Final = F.ADMIN | F.NOSCRIPT | F.LOADING | F.STALE | F.NO_MULTI | F.ALLOW_BUSY
EPOCH_DIGITS_MAX: Final = 18
LEADER_BYTES_MAX: Final = 40

HELP: Final = (
    b"MOVE <shard> <slots> [RATE <bytes>] [KEYS <count>]",
    b"    Start moving slots (such as 0-5460,7000) to a shard, and return the move ID.",
    b"    RATE limits the bytes copied per second, KEYS the keys copied per step.",
    b"MOVES",
    b"    Return the pending and recent slot moves as JSON.",
    b"CANCEL-MOVE <id>",
    b"    Cancel a move. Slots that have already moved stay on their new shard.",
    b"SLOT-KEYS",
    b"    Return the key count of every slot as JSON.",
    b"SHARDS",
    b"    Return the shard count and the progress of a resize as JSON.",
    b"REMOVE-SHARD <shard>",
    b"    Start removing a shard. Its slots move to the other shards.",
    b"KEY-GROUPS",
    b"    Return the key groups in effect, those of the next start and its disk needs, as JSON.",
    b"SET-KEY-GROUPS (NONE | <prefix> <rule> [<prefix> <rule> ...])",
    b"    Store the key groups for the next start.",
    b"REGROUP <prefix> [<rule>]",
    b"    Start adding a key group, or removing it if only its prefix is given. Needs one shard.",
    b"BACKUP",
    b"    Create a consistent copy of the AOF files, and return its directory.",
    b"RESTART <grace-seconds> <process> [<process> ...]",
    b"    Restart processes (such as 'worker 0') one at a time, and return the restart ID.",
    b"RESTARTS",
    b"    Return the pending and recent restarts as JSON.",
    b"UPGRADE <grace-seconds>",
    b"    Start replacing the running server with the installed version.",
    b"UPGRADE-STATUS",
    b"    Return the state of the current or last upgrade as JSON.",
    b"FORGET-REPLICAS",
    b"    Stop protecting replicas that are not connected: none will come back.",
    b"MIGRATE-FROM (<host> <port> | NO ONE | CHECK)",
    b"    Like REPLICAOF, but remove replicaof from the config file, and keep CONFIG REWRITE",
    b"    from storing this link. CHECK only tests whether that is possible.",
    b"ACCEPT-LOSS",
    b"    Let a damaged server serve its remaining data. Its replicas lose the same keys.",
    b"ELECT (CHECK | (PROMISE | FLUSH) <epoch> <leader> | LEAD <epoch> <leader> [YIELD])",
    b"    Used by sentinels to elect a primary with min-sync-replicas.",
    b"SHARE <group> <request>",
    b"    Used by the members of a group to exchange ACL users, settings and scripts.",
)


@command("SHARDIS", arity=-2, **SERVER)
async def shardis(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown SHARDIS subcommand."""
    raise unknown_subcommand(args)


@command("SHARDIS|MOVE", arity=-4, flags=DATA, **SERVER)
async def shardis_move(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Start moving slots (such as 0-5460,7000) to a shard, and return the move ID."""
    try:
        slots, pace = slots_named(args[3]), pace_named(args[4:])
    except ValueError:
        raise CommandError(SYNTAX) from None
    with _as_command_error():
        shard = _integer(args[2])
        await admin.reshaper.before_placing(slots, shard, in_exec=bool(caller.get("exec")))
        reply.integer(admin.moves.begin(slots, shard, **pace).id)


@command("SHARDIS|MOVES", arity=2, flags=DATA, **SERVER)
async def shardis_moves(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Return the pending and recent slot moves as JSON."""
    _reply_json(reply, [job.figures() for job in admin.moves.jobs])


@command("SHARDIS|CANCEL-MOVE", arity=3, flags=DATA, **SERVER)
async def shardis_cancel_move(
    admin: Admin, caller: Caller, args: list[bytes], reply: Reply
) -> None:
    """Cancel a move. Slots that have already moved stay on their new shard."""
    reply.integer(admin.moves.cancel(_integer(args[2])))


@command("SHARDIS|SLOT-KEYS", arity=2, flags=DATA, **SERVER)
async def shardis_slot_keys(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Return the key count of every slot as JSON."""
    _reply_json(reply, await admin.moves.keys())


@command("SHARDIS|SHARDS", arity=2, flags=DATA, **SERVER)
async def shardis_shards(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Return the shard count and the progress of a resize as JSON."""
    _reply_json(reply, {**admin.growth.figures(), "shape": admin.reshaper.figures()})


@command("SHARDIS|REMOVE-SHARD", arity=3, flags=DATA, **SERVER)
async def shardis_remove_shard(
    admin: Admin, caller: Caller, args: list[bytes], reply: Reply
) -> None:
    """Start removing a shard. Its slots move to the other shards."""
    with _as_command_error():
        await admin.remove_shard(_integer(args[2]), bool(caller.get("exec")))
    reply.ok()


@command("SHARDIS|BACKUP", arity=2, flags=DATA, **SERVER)
async def shardis_backup(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Create a consistent copy of the AOF files, and return its directory."""
    if caller.get("exec") and not admin.rewriter.is_whole.is_set():  # no rewrite can start in EXEC
        raise CommandError(b"ERR Backup failed: the AOF is waiting for a rewrite")
    try:
        reply.bulk(os.fsencode(await admin.rewriter.back_up()))
    except SaveError as error:
        raise CommandError(bytes_of(f"ERR Backup failed: {error}")) from None


@command("SHARDIS|RESTART", arity=-4, flags=LIFECYCLE, **SERVER)
async def shardis_restart(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Restart processes (such as 'worker 0') one at a time, and return the restart ID."""
    _require_own_port(admin, caller)
    grace, supervisor = _seconds(args[2]), admin.supervisor
    known = {child.name.encode(): child for child in (*supervisor.workers, *supervisor.shards)}
    for name in args[3:]:
        if name not in known:
            raise CommandError(b"ERR there is no %b" % quoted(name))
    reply.integer(admin.restarts.begin([known[name] for name in args[3:]], grace).id)


@command("SHARDIS|RESTARTS", arity=2, flags=LIFECYCLE, **SERVER)
async def shardis_restarts(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Return the pending and recent restarts as JSON."""
    _reply_json(reply, [job.figures() for job in admin.restarts.jobs])


@command("SHARDIS|UPGRADE", arity=3, flags=LIFECYCLE, **SERVER)
async def shardis_upgrade(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Start replacing the running server with the installed version."""
    _require_own_port(admin, caller)
    with _as_command_error():
        admin.upgrade.begin(_seconds(args[2]))
    reply.ok()


@command("SHARDIS|UPGRADE-STATUS", arity=2, flags=LIFECYCLE, **SERVER)
async def shardis_upgrade_status(
    admin: Admin, caller: Caller, args: list[bytes], reply: Reply
) -> None:
    """Return the state of the current or last upgrade as JSON."""
    _reply_json(reply, admin.upgrade.figures())


@command("SHARDIS|ACCEPT-LOSS", arity=2, flags=LIFECYCLE, **SERVER)
async def shardis_accept_loss(
    admin: Admin, caller: Caller, args: list[bytes], reply: Reply
) -> None:
    """Let a damaged server serve its remaining data. Its replicas lose the same keys."""
    has_unloadable = admin.rewriter.respawns.abandon(admin.supervisor.shards)
    was_unsynced = admin.replication.accept_unsynced()
    was_unsynced |= admin.elections is not None and admin.elections.accept_loss()
    if admin.replication.damaged:
        await admin.replication.accept_loss()
        await DATA_DISK.drain()  # a restart must not find the marker
    elif not (has_unloadable or was_unsynced):
        raise CommandError(b"ERR The dataset is not damaged")
    reply.ok()


@command("SHARDIS|ELECT", arity=-3, flags=LIFECYCLE, **SERVER)
async def shardis_elect(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Take part in a sentinel's election, with min-sync-replicas."""
    _require_own_port(admin, caller)
    if admin.elections is None:
        raise CommandError(b"ERR This server has no sentinel-group")
    match args[2].upper(), *args[3:]:
        case [b"CHECK"]:
            reply.ok()
        case [b"PROMISE" | b"FLUSH" as verb, epoch, leader] if 0 < len(leader) <= LEADER_BYTES_MAX:
            with _as_command_error():
                flush = verb == b"FLUSH"
                ballot = await admin.elections.promise(_epoch(epoch), text_of(leader), flush=flush)
            reply.bulk(str(ballot).encode())
        case [b"LEAD", epoch, _, *rest] if [word.upper() for word in rest] in ([], [b"YIELD"]):
            with _as_command_error():
                await admin.elections.lead(_epoch(epoch), should_yield=bool(rest))
            reply.ok()
        case _:
            raise CommandError(SYNTAX)


@command("SHARDIS|FORGET-REPLICAS", arity=2, flags=LIFECYCLE, **SERVER)
async def shardis_forget_replicas(
    admin: Admin, caller: Caller, args: list[bytes], reply: Reply
) -> None:
    """Stop protecting replicas that are not connected: none will come back."""
    await admin.replication.forget_replicas()
    await DATA_DISK.drain()  # a restart must not find the marker
    reply.ok()


@command("SHARDIS|MIGRATE-FROM", arity=-3, flags=ROLE_FLAGS | F.NO_MULTI, **SERVER)
async def shardis_migrate_from(
    admin: Admin, caller: Caller, args: list[bytes], reply: Reply
) -> None:
    """Like REPLICAOF, but keep the link out of the config file."""
    only_checks = [word.upper() for word in args[2:]] == [b"CHECK"]
    if not only_checks and len(args) != 4:
        raise CommandError(SYNTAX)
    config = admin.config
    try:
        await CONFIG_DISK.run(saved_primary.check_removable, config)
        if not only_checks:
            await replicaof(admin, caller, args[1:], Reply(2))
            config.has_temporary_link = admin.replication.primary is not None
            await CONFIG_DISK.run(saved_primary.remove, config)
    except (ValueRefused, ConfigError, OSError) as error:
        reason = f"ERR A restart would make this server a replica again: {error}"
        raise CommandError(bytes_of(" ".join(reason.split()))) from None
    reply.ok()


@command("SHARDIS|HELP", arity=2, flags=F.LOADING | F.STALE, **SERVER)
async def shardis_help(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """List the subcommands of SHARDIS."""
    help_reply(reply, b"SHARDIS", HELP)


def pace_named(options: Sequence[bytes]) -> dict[str, int]:
    """Parse a move's RATE (bytes per second) and KEYS (per step). Raises ValueError."""
    names = {b"RATE": "bytes_per_second", b"KEYS": "keys_at_once"}
    found: dict[str, int] = {}
    for name, number in zip(options[::2], options[1::2], strict=True):
        if name.upper() not in names or int(number) < 1:
            raise ValueError
        found[names[name.upper()]] = int(number)
    return found


def slots_named(text: bytes) -> list[int]:
    """Parse slot ranges such as 0-5460,7000. Raises ValueError."""
    found: list[int] = []
    for part in text.split(b","):
        first, _, last = part.partition(b"-")
        found += range(min(int(first), SLOTS), min(int(last or first), SLOTS) + 1)
    return found


def _require_own_port(admin: Admin, caller: Caller) -> None:
    """Refuse a caller on primary-port, which would lead to another server after the handover."""
    if caller.get("primary-port") and admin.config["sentinel-group"]:
        raise CommandError(
            b"ERR primary-port leads to any server of the group. Use the main port of the one that "
            b"you mean"
        )


def _integer(word: bytes) -> int:
    try:
        return int(word)
    except ValueError:
        raise CommandError(SYNTAX) from None


def _epoch(word: bytes) -> int:
    if not word.isdigit() or len(word) > EPOCH_DIGITS_MAX:
        raise CommandError(SYNTAX)
    return int(word)


def _seconds(word: bytes) -> int:
    if not word.isdigit():
        raise CommandError(SYNTAX)
    return _integer(word)


def _reply_json(reply: Reply, value: object) -> None:
    reply.bulk(json.dumps(value).encode())


@contextlib.contextmanager
def _as_command_error() -> Iterator[None]:
    try:
        yield
    except (Refused, SetError) as error:
        raise CommandError(bytes_of(str(error))) from None
    except (GrowthError, MoveError, UpgradeError) as error:
        raise CommandError(bytes_of(f"ERR {error}")) from None
