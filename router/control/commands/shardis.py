"""SHARDIS: the admin operations that Redis does not have, used by shardctl and the dashboard."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Final

from actors.ipc.messages import Caller
from actors.system.disk_queue import CONFIG_DISK, DATA_DISK
from protocol.commands import F
from protocol.errors import SYNTAX, CommandError, quoted
from protocol.introspection.help import help_reply
from protocol.reply import Reply
from protocol.settings.words import bytes_of, text_of
from protocol.slots import SLOTS
from router.config import ConfigError, saved_primary
from router.config.directives import PROCESSES_MAX
from router.config.kinds import ValueRefused
from router.control.admin import LIFECYCLE, Call, admin_command
from router.control.commands.replication import ROLE_FLAGS, replicaof
from router.control.components import Components, inject
from router.control.durability.errors import SaveError
from router.control.lifecycle.runtime_state import as_text
from router.control.replication.data_loss import DataLoss
from router.control.replication.moving_in import RECORD_BYTES_MAX
from router.control.topology.slot_migration.mover import WAITING_MAX, SlotMover

if TYPE_CHECKING:
    from router.acl.users import Acl
    from router.config import Config
    from router.control.configurator import Configurator
    from router.control.durability.aof.rewriting import Rewriter
    from router.control.group.membership.elections import Elections
    from router.control.group.membership.member import Member
    from router.control.lifecycle.restarting import Restarts
    from router.control.lifecycle.upgrade_old import Upgrade
    from router.control.replication.role import Replication
    from router.control.shape.placement import Placement
    from router.control.shape.reshaper import Reshaper
    from router.control.supervisor.supervisor import Supervisor
    from router.control.topology.resizing.resizer import Resizer

DATA: Final = F.ADMIN | F.NOSCRIPT | F.NO_ASYNC_LOADING
EPOCH_DIGITS_MAX: Final = 18
LEADER_BYTES_MAX: Final = 40

HELP: Final = (
    b"MOVE <shard> <slots> [AND <shard> <slots> ...] [RATE <bytes>] [KEYS <count>] [DRYRUN]",
    b"    Start moving slots (such as 0-5460,7000) to a shard, and return the move ID.",
    b"    RATE limits the bytes copied per second, KEYS the keys copied per step.",
    b"    With AND, all the moves start or none, and the reply lists their IDs.",
    b"    DRYRUN only returns the memory and disk space that they need, as JSON.",
    b"MOVES",
    b"    Return the pending and recent slot moves as JSON.",
    b"CANCEL-MOVE <id>",
    b"    Cancel a move. Slots that have already moved stay on their new shard.",
    b"SLOT-KEYS",
    b"    Return the key count of every slot as JSON.",
    b"SLOT-MEMORY",
    b"    Measure the memory of every slot's keys, and return the bytes as JSON.",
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
    b"UPGRADE <grace-seconds> [SHARDS <count> [DRYRUN]]",
    b"    Start replacing the running server with the installed version.",
    b"    SHARDS gives it a new shard count. DRYRUN only returns the plan for that, as JSON.",
    b"UPGRADE-STATUS",
    b"    Return the state of the current or last upgrade as JSON.",
    b"FORGET-REPLICAS",
    b"    Stop protecting replicas that are not connected: none will come back.",
    b"MIGRATE-FROM (<host> <port> | NO ONE | CHECK | RESET | RECORD [<text>])",
    b"    Like REPLICAOF, but remove replicaof from the config file, and keep CONFIG REWRITE",
    b"    from storing this link. CHECK only tests whether that is possible. RESET is NO ONE,",
    b"    and also restores the original masteruser, masterauth and tls-replication.",
    b"    RECORD reads or replaces the record of shardctl migrate, which RESET deletes.",
    b"ACCEPT-LOSS",
    b"    Let a damaged server serve its remaining data. Its replicas lose the same keys.",
    b"ELECT (CHECK | (PROMISE | FLUSH) <epoch> <leader> | LEAD <epoch> <leader> [YIELD])",
    b"    Used by sentinels to elect a primary with min-sync-replicas.",
    b"SHARE <group> <request>",
    b"    Used by the members of a group to exchange ACL users, settings and scripts.",
)


@admin_command("SHARDIS|MOVE", arity=-4, flags=DATA)
async def shardis_move(call: Call, moves: SlotMover, reshaper: Reshaper) -> None:
    """Start moving slots (such as 0-5460,7000) to a shard, and return the move ID."""
    is_dry = call.args[-1].upper() == b"DRYRUN"
    words = [b"AND", *call.args[2 : len(call.args) - is_dry]]
    plan: list[tuple[list[int], int]] = []
    try:
        while words and words[0].upper() == b"AND" and len(plan) < WAITING_MAX:
            _, number, ranges, *words = words
            plan.append((sorted(set(parse_slots(ranges))), int(number)))
        pace = parse_pace(words)
    except ValueError:
        raise CommandError(SYNTAX) from None
    for slots, shard in plan:
        if not 0 <= shard < reshaper.shards_on_demand:
            raise CommandError(b"ERR there is no shard %d" % shard)
        moves.require_movable(slots)
    if is_dry:
        _reply_json(call.reply, asdict(await moves.assess(plan)))
        return
    slots, last = max(plan, key=lambda move: move[1])
    # A single job is assessed when its turn comes, unless queueing it already changes the server.
    decides = len(plan) > 1 or reshaper.active or last >= reshaper.shards
    # A bare slot number accepts a stall. Planners send ranges, even of one slot.
    is_forced, was_busy = len(plan) == 1 and call.args[3].isdigit(), moves.is_busy
    if decides and (refusal := (await moves.assess(plan)).refusal):
        jobs = [moves.refuse(*move, refusal) for move in plan]
    else:
        await reshaper.before_placing(slots, last, in_exec=call.in_exec)
        is_admitted = decides and not (is_forced or was_busy or moves.is_busy)
        jobs = [moves.begin(some, to, is_forced=is_forced, **pace) for some, to in plan]
        for job in jobs:
            job.is_admitted = is_admitted
    if len(jobs) > 1:
        call.reply.array(len(jobs))
    for job in jobs:
        call.reply.integer(job.id)


@admin_command("SHARDIS|MOVES", arity=2, flags=DATA)
async def shardis_moves(call: Call, moves: SlotMover) -> None:
    """Return the pending and recent slot moves as JSON."""
    _reply_json(call.reply, [job.figures() for job in moves.jobs])


@admin_command("SHARDIS|CANCEL-MOVE", arity=3, flags=DATA)
async def shardis_cancel_move(call: Call, moves: SlotMover) -> None:
    """Cancel the slot move with the given ID. Slots already moved stay on their new shard."""
    call.reply.integer(moves.cancel(_integer(call.args[2])))


@admin_command("SHARDIS|SLOT-KEYS", arity=2, flags=DATA)
async def shardis_slot_keys(call: Call, moves: SlotMover) -> None:
    """Return the key count of every slot as JSON."""
    _reply_json(call.reply, await moves.keys())


@admin_command("SHARDIS|SLOT-MEMORY", arity=2, flags=DATA)
async def shardis_slot_memory(call: Call, moves: SlotMover) -> None:
    """Measure the memory of every slot's keys, and return the bytes as JSON. O(keys)"""
    _reply_json(call.reply, await moves.memory())


@admin_command("SHARDIS|SHARDS", arity=2, flags=DATA)
async def shardis_shards(
    call: Call, resizer: Resizer, reshaper: Reshaper, placement: Placement
) -> None:
    """Return the shard count and the progress of a resize as JSON."""
    figures = {**resizer.figures(), **placement.warnings, "shape": reshaper.figures()}
    _reply_json(call.reply, figures)


@admin_command("SHARDIS|REMOVE-SHARD", arity=3, flags=DATA)
async def shardis_remove_shard(call: Call, configurator: Configurator) -> None:
    """Start removing a shard. Its slots move to the other shards."""
    await configurator.remove_shard(_integer(call.args[2]), call.in_exec)
    call.reply.ok()


@admin_command("SHARDIS|BACKUP", arity=2, flags=DATA)
async def shardis_backup(call: Call, rewriter: Rewriter) -> None:
    """Create a consistent copy of the AOF files, and return its directory."""
    if call.in_exec and not rewriter.is_whole.is_set():  # no rewrite can start in EXEC
        raise CommandError(b"ERR Backup failed: the AOF is waiting for a rewrite")
    try:
        call.reply.bulk(os.fsencode(await rewriter.back_up()))
    except SaveError as error:
        raise CommandError(bytes_of(f"ERR Backup failed: {error}")) from None


@admin_command("SHARDIS|RESTART", arity=-4, flags=LIFECYCLE)
async def shardis_restart(
    call: Call, config: Config, supervisor: Supervisor, restarts: Restarts
) -> None:
    """Begin a rolling restart of the named processes, such as 'worker 0'.

    Return an ID by which to follow the progress in SHARDIS RESTARTS.
    """
    _require_own_port(config, call.caller)
    grace = _seconds(call.args[2])
    known = {child.name.encode(): child for child in (*supervisor.workers, *supervisor.shards)}
    for name in call.args[3:]:
        if name not in known:
            raise CommandError(b"ERR there is no %b" % quoted(name))
    call.reply.integer(restarts.begin([known[name] for name in call.args[3:]], grace).id)


@admin_command("SHARDIS|RESTARTS", arity=2, flags=LIFECYCLE)
async def shardis_restarts(call: Call, restarts: Restarts) -> None:
    """Return the pending and recent restarts as JSON."""
    _reply_json(call.reply, [job.figures() for job in restarts.jobs])


@admin_command("SHARDIS|UPGRADE", arity=-3, flags=LIFECYCLE)
async def shardis_upgrade(
    call: Call, config: Config, acl: Acl, upgrade: Upgrade, resizer: Resizer, placement: Placement
) -> None:
    """Start replacing the running server with the installed version."""
    _require_own_port(config, call.caller)
    grace, count = _seconds(call.args[2]), 0
    match [word.upper() for word in call.args[3:]]:
        case []:
            pass
        case [b"SHARDS", number, *rest] if rest in ([], [b"DRYRUN"]):
            count = _restart_count(call, acl, number)
            plan = await upgrade.plan_resize(count, await resizer.growth(count))
            if rest:
                _reply_json(call.reply, asdict(plan))
                return
            if plan.refusal:
                raise CommandError(bytes_of(f"ERR {plan.refusal}"))
            await placement.prepare(count)
        case _:
            raise CommandError(SYNTAX)
    upgrade.begin(grace, count)
    if count:
        _reply_json(call.reply, placement.warnings)
    else:
        call.reply.ok()


def _restart_count(call: Call, acl: Acl, number: bytes) -> int:
    """Parse the shard count for a restart, and check that the caller may set it."""
    if not 0 < (count := _integer(number)) <= PROCESSES_MAX:
        raise CommandError(b"ERR the shard count must be between 1 and %d" % PROCESSES_MAX)
    if not acl.permits(call.caller["user"], (b"CONFIG", b"SET", b"shards", number)):
        raise CommandError(b"NOPERM changing the shard count needs permission for CONFIG SET")
    if call.in_exec:
        raise CommandError(b"ERR the shard count can't be changed inside a transaction")
    return count


@admin_command("SHARDIS|UPGRADE-STATUS", arity=2, flags=LIFECYCLE)
async def shardis_upgrade_status(call: Call, upgrade: Upgrade) -> None:
    """Return the state of the current or last upgrade as JSON."""
    _reply_json(call.reply, upgrade.figures())


@admin_command("SHARDIS|ACCEPT-LOSS", arity=2, flags=LIFECYCLE)
async def shardis_accept_loss(
    call: Call,
    supervisor: Supervisor,
    rewriter: Rewriter,
    replication: Replication,
    losses: DataLoss,
    member: Member | None,
) -> None:
    """Let a damaged server serve its remaining data. Its replicas lose the same keys.

    A server is damaged when it has stopped serving because a shard lost data.
    """
    has_unloadable = rewriter.respawns.abandon(supervisor.shards)
    was_unsynced = replication.accept_unsynced()
    was_unsynced |= member is not None and member.elections.accept_loss()
    if was_damaged := replication.damaged:
        await losses.accept_loss()
        await DATA_DISK.drain()  # reply only once the marker file is gone from disk
    is_last = member is not None and not call.in_exec and await member.last_resort.take_over()
    if not (was_damaged or has_unloadable or was_unsynced or is_last):
        raise CommandError(b"ERR The dataset is not damaged")
    call.reply.ok()


@admin_command("SHARDIS|ELECT", arity=-3, flags=LIFECYCLE)
async def shardis_elect(call: Call, config: Config, elections: Elections | None) -> None:
    """Run one step of a failover election. Sentinels send this if min-sync-replicas is set.

    PROMISE epoch leader        stop accepting writes, and report how recent our data is
    FLUSH epoch leader          the same, but a primary first lets its replicas catch up
    LEAD epoch leader [YIELD]   become the primary; with YIELD, then ask for another failover
    CHECK                       only reply OK
    """
    _require_own_port(config, call.caller)
    if elections is None:
        raise CommandError(b"ERR This server has no sentinel-group")
    match call.args[2].upper(), *call.args[3:]:
        case [b"CHECK"]:
            call.reply.ok()
        case [b"PROMISE" | b"FLUSH" as verb, epoch, leader] if 0 < len(leader) <= LEADER_BYTES_MAX:
            flush = verb == b"FLUSH"
            ballot = await elections.promise(_epoch(epoch), text_of(leader), flush=flush)
            call.reply.bulk(str(ballot).encode())
        case [b"LEAD", epoch, _, *rest] if [word.upper() for word in rest] in ([], [b"YIELD"]):
            await elections.lead(_epoch(epoch), should_yield=bool(rest))
            call.reply.ok()
        case _:
            raise CommandError(SYNTAX)


@admin_command("SHARDIS|FORGET-REPLICAS", arity=2, flags=LIFECYCLE)
async def shardis_forget_replicas(call: Call, replication: Replication) -> None:
    """Stop expecting the disconnected replicas to come back.

    By default, a server that expects replicas stops serving if a shard loses data. This protects
    the replicas' copy of that data, which their next full sync would delete.
    """
    await replication.forget_replicas()
    await DATA_DISK.drain()  # reply only once the marker file is gone from disk
    call.reply.ok()


@admin_command("SHARDIS|MIGRATE-FROM", arity=-3, flags=ROLE_FLAGS | F.NO_MULTI)
async def shardis_migrate_from(call: Call, config: Config, components: Components) -> None:
    """Like REPLICAOF, but keep the link out of the config file.

    A restart then does not make this server a replica again, which would lose the writes made since
    its clients switched over to it. The link stops if the source begins another history.
    """
    moving_in, replication = components.moving_in, components.replication
    if call.args[2].upper() == b"RECORD" and len(call.args) <= 4 and not call.args[-1].isdigit():
        await _migration_record(call, components)
        return
    only_checks = [word.upper() for word in call.args[2:]] == [b"CHECK"]
    resets = [word.upper() for word in call.args[2:]] == [b"RESET"]
    args = [call.args[1], b"NO", b"ONE"] if resets else call.args[1:]
    if not only_checks and len(args) != 3:
        raise CommandError(SYNTAX)
    try:
        await CONFIG_DISK.run(saved_primary.check_removable, config)
        if not (only_checks or (resets and config["sentinel-group"])):
            address = text_of(args[1]), int(args[2]) if args[2].isdigit() else 0
            if address[1] and not (replication.is_link_up and replication.primary == address):
                moving_in.begin_link()
            await inject(replicaof, components, call=Call(call.caller, args, Reply(2)))
            config.has_temporary_link = replication.primary is not None
            await CONFIG_DISK.run(saved_primary.remove, config)
    except (ValueRefused, ConfigError, OSError) as error:
        reason = f"ERR A restart would make this server a replica again: {error}"
        raise CommandError(bytes_of(" ".join(reason.split()))) from None
    if resets:
        pairs = [(bytes_of(a), bytes_of(as_text(a, b))) for a, b in moving_in.own_link().items()]
        await components.configurator.set_directives(call.caller, pairs, False)
        await moving_in.store("")
    call.reply.ok()


async def _migration_record(call: Call, components: Components) -> None:
    """Reply with the record of `shardctl migrate`, after replacing it if the call has another."""
    supervisor = components.supervisor
    # The round trip delivers the shards' notices of an earlier FLUSHALL, which ends a record.
    await supervisor.ask(supervisor.shards, {"op": "heartbeat"}, patient=False)
    for record in call.args[3:]:
        if len(record) > RECORD_BYTES_MAX or not record.isascii():
            raise CommandError(b"ERR The record must be at most 1 MiB of ASCII")
        await components.moving_in.store(record.decode())
    call.reply.bulk(bytes_of(components.moving_in.record))


@admin_command("SHARDIS|HELP", arity=2, flags=F.LOADING | F.STALE)
async def shardis_help(call: Call) -> None:
    """List the subcommands of SHARDIS."""
    help_reply(call.reply, b"SHARDIS", HELP)


def parse_pace(options: Sequence[bytes]) -> dict[str, int]:
    """Parse SHARDIS MOVE's options into keyword arguments for `SlotMover.begin`.

    RATE is in bytes per second, and KEYS in keys per step. Raises ValueError.
    """
    names = {b"RATE": "bytes_per_second", b"KEYS": "keys_at_once"}
    found: dict[str, int] = {}
    for name, number in zip(options[::2], options[1::2], strict=True):
        if name.upper() not in names or int(number) < 1:
            raise ValueError
        found[names[name.upper()]] = int(number)
    return found


def parse_slots(text: bytes) -> list[int]:
    """Parse slot ranges such as 0-5460,7000. Raises ValueError, CommandError."""
    found: list[int] = []
    for part in text.split(b","):
        first, _, last = part.partition(b"-")
        start, end = int(first), int(last or first)
        if start > end:
            raise CommandError(b"ERR the slot range %d-%d ends before it starts" % (start, end))
        found += range(min(start, SLOTS), min(end, SLOTS) + 1)
    return found


def _require_own_port(config: Config, caller: Caller) -> None:
    """Raise CommandError if the client connected to `primary-port` in a sentinel group.

    That port forwards clients to whichever server is the primary. The command could therefore reach
    the wrong server.
    """
    if caller.get("primary-port") and config["sentinel-group"]:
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
