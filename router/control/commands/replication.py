"""The replication commands: REPLICAOF, PSYNC, FAILOVER, ROLE, WAIT and related ones."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from typing import TYPE_CHECKING, Any

from actors.ipc.control import ControlClosed, ControlFailure
from actors.ipc.messages import Caller
from protocol.commands import F, Request, Response
from protocol.errors import NOT_INTEGER, SYNTAX, CommandError
from protocol.numbers import parse_int64
from protocol.settings.cluster_mode import is_cluster_node
from protocol.settings.words import text_of
from protocol.version import REPORTED
from replication.primary.request import sync_path
from replication.report import role_reply
from router.common.log import logger
from router.config import Config
from router.control.admin import Call, admin_command
from router.control.commands.replies import write_value
from router.control.durability.aof.rewriting import Rewriter
from router.control.group.membership.queries import QueryError
from router.control.replication.failover import Failover, replicas_at
from router.control.replication.role import DAMAGED, Address, Replication
from router.control.supervisor.supervisor import Supervisor
from sessions.commands.replication import NOT_A_FLAG
from shards.arguments.options import int64
from shards.arguments.timeouts import duration_ms

if TYPE_CHECKING:
    from router.control.group.membership.elections import Elections
    from router.control.group.membership.member import Member

WAITS: dict[str, Any] = {
    "group": "generic",
    "acl": ("connection",),
    "request": Request.ALL_SHARDS,
    "response": Response.AGG_MIN,
}
ROLE_FLAGS = F.ADMIN | F.NOSCRIPT | F.STALE | F.NO_ASYNC_LOADING
SYNC_FLAGS = F.ADMIN | F.NOSCRIPT | F.NO_ASYNC_LOADING | F.NO_MULTI
WAIT_ON_REPLICA = (
    b"ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a "
    b"replica is configured to be writable (which is not the default) writes to replicas are just "
    b"local and are not propagated."
)
WAITAOF_ON_REPLICA = (
    b"ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas "
    b"are just local and are not propagated."
)
NEEDS_ELECTION = (
    b"ERR %b is not allowed with min-sync-replicas. Run 'shardctl failover', or 'shardctl "
    b"accept-loss' if too few members are left"
)
NOT_POSITIVE = b"ERR value is out of range, must be positive"
FSYNC_POLL_SECONDS = 0.05
FSYNC_WAIT_SECONDS_MAX = 30.0
"""How long WAITAOF waits for a periodic fsync before it forces one.

With `appendfsync no`, it could otherwise wait forever.
"""
FSYNC_IN_EXEC_SECONDS_MAX = 5.0
NO_LOG = b"ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."


@admin_command("REPLICAOF", arity=3, flags=ROLE_FLAGS)
@admin_command("SLAVEOF", arity=3, flags=ROLE_FLAGS)
async def replicaof(
    call: Call,
    config: Config,
    replication: Replication,
    failover: Failover,
    elections: Elections | None,
    member: Member | None,
) -> None:
    """Replicate another server, or with NO ONE become a primary.

    Inside EXEC, the change from primary to replica completes only after the transaction. Writes
    wait until then.
    """
    if is_cluster_node(config.values) or "node" in call.caller:
        raise CommandError(b"ERR REPLICAOF not allowed in cluster mode.")
    _require_main_port(call.caller, b"REPLICAOF")
    has_address = (call.args[1].lower(), call.args[2].lower()) != (b"no", b"one")
    if has_address and member is not None and not call.in_exec:
        await _require_member(member, _parse_primary(call.args[1], call.args[2]))
    if not has_address and not call.in_exec:
        await replication.catch_up()
    if failover.is_running:
        raise CommandError(b"ERR REPLICAOF not allowed while failing over.")
    primary = replication.primary
    if has_address:
        host, port = _parse_primary(call.args[1], call.args[2])
        is_same = primary is not None and (primary[0].lower(), primary[1]) == (host.lower(), port)
        if is_same and not (await replication.status(drain=False)).link.stopped:
            logger.info(
                "REPLICAOF would result into synchronization with the master we are already "
                "connected with. No operation performed."
            )
            call.reply.status(b"OK Already connected to specified master")
            return
        replication.follow(host, port)
        logger.info(
            "REPLICAOF %s:%d enabled (user request from '%s')", host, port, _who(call.caller)
        )
    elif primary is not None:
        if replication.damaged:
            raise CommandError(DAMAGED)
        _require_no_elections(elections, b"REPLICAOF NO ONE")
        replication.promote()
        logger.info("MASTER MODE enabled (user request from '%s')", _who(call.caller))
    await (replication.settled_in_exec() if call.in_exec else replication.settled())
    call.reply.ok()


def _require_main_port(caller: Caller, name: bytes) -> None:
    """Raise CommandError for the command `name` if the caller is connected to primary-port.

    That port can lead to any server of the sentinel group, so the caller could reconfigure the
    wrong one.
    """
    if caller.get("primary-port"):
        raise CommandError(b"ERR %b is not allowed on primary-port. Use the main port" % name)


async def _require_member(member: Member, address: Address) -> None:
    """Raise CommandError if the server at `address` is outside this server's sentinel group.

    This only gives an early error. Each attempt to sync checks again, which covers a server that
    does not answer now, and REPLICAOF inside EXEC, where no query can be awaited.
    """
    with contextlib.suppress(QueryError):
        if reason := await member.roster.refusal(address):
            raise CommandError(b"ERR Cannot replicate that server: %b" % reason.encode())


def _require_no_elections(elections: Elections | None, name: bytes) -> None:
    if elections is not None and elections.is_binding:
        raise CommandError(NEEDS_ELECTION % name)


def _parse_primary(host: bytes, port: bytes) -> Address:
    number = parse_int64(port)
    if number is None or not 0 <= number <= 65535:
        raise CommandError(b"ERR Invalid master port")
    # Reject spaces and quotes, because CONFIG REWRITE writes the host name unquoted.
    if not host or any(byte <= ord(" ") or byte in b"\"'" for byte in host):
        raise CommandError(b"ERR Invalid master host")
    return text_of(host), number


def _who(caller: Caller) -> str:
    name, user = text_of(caller["name"]), text_of(caller["user"])
    return f"id={caller['id']} addr={caller['address']} name={name} user={user}"


@admin_command("SYNC", arity=1, flags=SYNC_FLAGS)
async def sync(call: Call, replication: Replication, failover: Failover) -> None:
    """Start replication to the client: a snapshot, followed by all later writes.

    This handler only replies with the path of the replicator process's socket. The client's worker
    then relays the connection to that socket (replication/primary/relay).
    """
    if "node" in call.caller or (call.caller.get("primary-port") and call.caller["replica"]):
        raise CommandError(b"ERR Replicas must connect to the server's main port")
    if failover.is_running:
        raise CommandError(b"NOMASTERLINK Can't SYNC while failing over")
    await replication.settled()
    await replication.replicator.start()
    try:
        path = await replication.replicator.locate(sync_path)
    except ControlClosed, ControlFailure:
        raise CommandError(b"NOMASTERLINK Can't SYNC while the replicator is restarting") from None
    if replication.damaged:
        raise CommandError(DAMAGED)
    if replication.primary is not None and not replication.is_link_up:
        raise CommandError(b"NOMASTERLINK Can't SYNC while not connected with my master")
    call.reply.bulk(os.fsencode(path))


@admin_command("PSYNC", arity=-3, flags=SYNC_FLAGS)
async def psync(
    call: Call,
    config: Config,
    replication: Replication,
    failover: Failover,
    elections: Elections | None,
) -> None:
    """Stream writes to a replica from its offset, or do a full sync if that is not possible."""
    if parse_int64(call.args[2]) is None:
        logger.warning(
            "Replica %s asks for synchronization but with a wrong offset", call.caller["address"]
        )
        raise CommandError(NOT_INTEGER)
    if len(call.args) > 3 and call.args[3].lower() == b"failover":
        if is_cluster_node(config.values) or "node" in call.caller:
            raise CommandError(b"ERR PSYNC FAILOVER not allowed in cluster mode.")
        if replication.primary is None:
            raise CommandError(b"ERR PSYNC FAILOVER can't be sent to a master.")
        if replication.is_leaving:
            raise CommandError(b"ERR PSYNC FAILOVER can't be sent to a server that is stopping.")
        replid = (await replication.status()).replid
        _require_no_elections(elections, b"PSYNC FAILOVER")
        if text_of(call.args[1]).lower() != replid:
            raise CommandError(b"ERR PSYNC FAILOVER replid must match my replid.")
        logger.info("Failover request received for replid %s.", replid)
        replication.promote()
        logger.info("MASTER MODE enabled (failover request from '%s')", _who(call.caller))
    await sync(call, replication, failover)


@admin_command("FAILOVER", arity=-1, flags=F.ADMIN | F.NOSCRIPT | F.STALE)
async def failover(
    call: Call,
    config: Config,
    replication: Replication,
    failover: Failover,
    elections: Elections | None,
) -> None:
    """Start swapping roles with a replica, or abort that.

    By the time of the reply, any client's next write is paused, or accepted again after ABORT.
    """
    if is_cluster_node(config.values) or "node" in call.caller:
        raise CommandError(
            b"ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."
        )
    _require_main_port(call.caller, b"FAILOVER")
    if len(call.args) == 2 and call.args[1].lower() == b"abort":
        if not failover.is_running:
            raise CommandError(b"ERR No failover in progress.")
        failover.abort("Failover manually aborted")
    else:
        await _begin_failover(replication, failover, elections, call.args[1:])
    if not call.in_exec:  # inside EXEC, the processes get the pause when the EXEC ends
        await replication.writes.confirm()
    call.reply.ok()


async def _begin_failover(
    replication: Replication, failover: Failover, elections: Elections | None, words: list[bytes]
) -> None:
    target, timeout_ms, force = _failover_options(words)
    status = await replication.status(drain=False)
    if failover.is_running:
        raise CommandError(b"ERR FAILOVER already in progress.")
    if replication.primary is not None:
        raise CommandError(b"ERR FAILOVER is not valid when server is a replica.")
    _require_no_elections(elections, b"FAILOVER")
    if not status.replicas:
        raise CommandError(b"ERR FAILOVER requires connected replicas.")
    if force and not (timeout_ms and target):
        raise CommandError(
            b"ERR FAILOVER with force option requires both a timeout and target HOST and IP."
        )
    if target is not None:
        states = {replica.state for replica in replicas_at(status, target)}
        if not states:
            raise CommandError(b"ERR FAILOVER target HOST and PORT is not a replica.")
        if "online" not in states:
            raise CommandError(b"ERR FAILOVER target replica is not online.")
    failover.begin(target, timeout_ms, force=force)


def _failover_options(words: list[bytes]) -> tuple[Address | None, int, bool]:
    target, timeout_ms, force = None, 0, False
    while words:
        match words[0].lower(), *words[1:]:
            case b"timeout", value, *words if not timeout_ms:
                timeout_ms = int64(value)
                if timeout_ms <= 0:
                    raise CommandError(b"ERR FAILOVER timeout must be greater than 0")
            case b"to", host, port, *words if target is None:
                target = text_of(host), int64(port)
            case b"force", *words if not force:
                force = True
            case _:
                raise CommandError(SYNTAX)
    return target, timeout_ms, force


@admin_command(
    "ROLE", arity=1, flags=F.NOSCRIPT | F.LOADING | F.STALE | F.FAST, acl=("admin", "dangerous")
)
async def role(call: Call, replication: Replication, failover: Failover) -> None:
    """Show the replication role and offset. O(replicas)

    A primary also lists its replicas, and a replica shows the state of its link to the primary.
    """
    status = await replication.status(drain=not call.in_exec)
    await replication.confirmed()
    call.reply.raw(role_reply(replication.describe(failover.state), status))


@admin_command("LOLWUT", arity=-1, flags=F.READONLY | F.FAST)
async def lolwut(call: Call) -> None:
    """Return the version, without the art of Redis 5 and 6. O(1)"""
    if len(call.args) > 2 and call.args[1].lower() == b"version":
        int64(call.args[2])
    call.reply.verbatim(f"Redis ver. {REPORTED.text}\n".encode(), b"txt")


@admin_command("WAIT", arity=3, **WAITS)
async def wait(call: Call, replication: Replication) -> None:
    """Wait until enough replicas have acknowledged this client's writes. O(replicas)

    This handler only returns the current number of such replicas. The process that serves the
    client does the waiting (sessions/host/acks).
    """
    if replication.primary is not None:
        raise CommandError(WAIT_ON_REPLICA)
    int64(call.args[1])
    duration_ms(call.args[2], time.time_ns() // 1_000_000)
    status = await replication.acks(in_exec=call.in_exec)
    call.reply.integer(status.acked_replicas)


@admin_command("WAITAOF", arity=4, flags=F.NOSCRIPT, **WAITS)
async def waitaof(
    call: Call, config: Config, supervisor: Supervisor, rewriter: Rewriter, replication: Replication
) -> None:
    """Wait until this client's writes are fsynced to the AOF, here and on replicas. O(shards)

    By default, a numlocal of 1 forces an fsync. With `waitaof-forces-fsync no`, the command first
    waits for the periodic fsync, unless it runs inside EXEC.
    """
    local = int64(call.args[1])
    if not 0 <= local <= 1:
        raise CommandError(NOT_A_FLAG)
    if int64(call.args[2], NOT_POSITIVE) < 0:
        raise CommandError(NOT_POSITIVE)
    timeout_ms = duration_ms(call.args[3], time.time_ns() // 1_000_000)
    if replication.primary is not None:
        raise CommandError(WAITAOF_ON_REPLICA)
    if local and not config["appendonly"]:
        raise CommandError(NO_LOG)
    # A shard cannot fsync while it runs a script. Redis does not check for an fsync either.
    if call.caller.get("script"):
        local = config["appendonly"] and rewriter.is_whole.is_set()
    elif local:
        seconds = timeout_ms / 1000 if timeout_ms else None
        local = 0
        if call.in_exec:  # never block here: a rewrite may be waiting for this EXEC
            seconds = FSYNC_IN_EXEC_SECONDS_MAX if rewriter.is_whole.is_set() else 0
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await rewriter.is_whole.wait()
                if not (config["waitaof-forces-fsync"] or call.in_exec):
                    local = await _await_regular_fsync(config, supervisor, rewriter)
                if not local:
                    shards = supervisor.joined_shards
                    local = all(await supervisor.ask(shards, {"op": "sync-log"}, seconds))
        if not config["appendonly"]:
            raise CommandError(NO_LOG)
    elif config["appendonly"] and config["appendfsync"] == "always":
        local = rewriter.is_whole.is_set() and not config["no-appendfsync-on-rewrite"]
    status = await replication.acks(in_exec=call.in_exec)
    write_value(call.reply, [local, status.fsynced_replicas])


async def _await_regular_fsync(config: Config, supervisor: Supervisor, rewriter: Rewriter) -> bool:
    """Wait for every shard's periodic AOF fsync, and return whether earlier writes are durable.

    Return False after FSYNC_WAIT_SECONDS_MAX, or if a shard fails or the AOF is turned off.
    """
    deadline, epochs = time.monotonic() + FSYNC_WAIT_SECONDS_MAX, rewriter.barrier.epochs
    wanted: list[int] = []
    while config["appendonly"] and time.monotonic() < deadline:
        positions = await supervisor.ask(supervisor.shards, {"op": "log-positions"})
        if None in positions or rewriter.barrier.epochs != epochs:
            break
        wanted = wanted or [logged for logged, _ in positions]
        if all(synced >= goal for (_, synced), goal in zip(positions, wanted, strict=True)):
            # An fsync is not enough if the AOF has no base file yet, or an earlier fsync failed.
            return rewriter.is_whole.is_set()
        await asyncio.sleep(FSYNC_POLL_SECONDS)
    return False
