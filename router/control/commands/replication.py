"""The replication commands: REPLICAOF, PSYNC, FAILOVER, ROLE, WAIT and related ones."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from typing import TYPE_CHECKING, Any

from actors.ipc.control import ControlClosed, ControlFailure
from protocol.cluster_mode import is_cluster_node
from protocol.commands import F, Place, Request, Response, command
from protocol.errors import NOT_INTEGER, SYNTAX, CommandError
from protocol.numbers import parse_int64
from protocol.version import REPORTED
from protocol.words import text_of
from replication.primary.request import sync_path
from replication.report import role_reply
from router.common.log import logger
from router.control.replication.failover import replicas_at
from router.control.replication.role import DAMAGED, Address
from sessions.commands.replication import NOT_A_FLAG
from shards.arguments.timeouts import duration_ms

if TYPE_CHECKING:
    from protocol.reply import Reply
    from router.control.admin import Admin, Caller

SERVER: dict[str, Any] = {"group": "server", "place": Place.ADMIN}
WAITS: dict[str, Any] = {
    "group": "generic",
    "place": Place.ADMIN,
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
"""After this, WAITAOF forces an fsync. With appendfsync no, it could otherwise wait forever."""
FSYNC_IN_EXEC_SECONDS_MAX = 5.0
NO_LOG = b"ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."


@command("REPLICAOF", arity=3, flags=ROLE_FLAGS, **SERVER)
async def replicaof(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Replicate another server, or with NO ONE become a primary.

    Inside EXEC a demotion completes after the transaction; writes wait for it.
    """
    replication = admin.replication
    if is_cluster_node(admin.config.values) or "node" in caller:
        raise CommandError(b"ERR REPLICAOF not allowed in cluster mode.")
    _require_main_port(caller, b"REPLICAOF")
    if admin.failover.is_running:
        raise CommandError(b"ERR REPLICAOF not allowed while failing over.")
    primary = replication.primary
    if (args[1].lower(), args[2].lower()) != (b"no", b"one"):
        host, port = _primary_named(args[1], args[2])
        is_same = primary is not None and (primary[0].lower(), primary[1]) == (host.lower(), port)
        if is_same and not (await replication.status(drain=False)).link.stopped:
            logger.info(
                "REPLICAOF would result into synchronization with the master we are already "
                "connected with. No operation performed."
            )
            reply.status(b"OK Already connected to specified master")
            return
        replication.follow(host, port)
        logger.info("REPLICAOF %s:%d enabled (user request from '%s')", host, port, _who(caller))
    elif primary is not None:
        if replication.damaged:
            raise CommandError(DAMAGED)
        _require_no_elections(admin, b"REPLICAOF NO ONE")
        replication.promote()
        logger.info("MASTER MODE enabled (user request from '%s')", _who(caller))
    await (replication.settled_in_exec() if caller.get("exec") else replication.settled())
    reply.ok()


@command("SLAVEOF", arity=3, flags=ROLE_FLAGS, **SERVER)
async def slaveof(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """The former name of REPLICAOF."""
    await replicaof(admin, caller, args, reply)


def _require_main_port(caller: Caller, name: bytes) -> None:
    """Refuse a client of primary-port, which cannot know which server it would reconfigure."""
    if caller.get("primary-port"):
        raise CommandError(b"ERR %b is not allowed on primary-port. Use the main port" % name)


def _require_no_elections(admin: Admin, name: bytes) -> None:
    if admin.elections is not None and admin.elections.is_binding:
        raise CommandError(NEEDS_ELECTION % name)


def _primary_named(host: bytes, port: bytes) -> Address:
    number = parse_int64(port)
    if number is None or not 0 <= number <= 65535:
        raise CommandError(b"ERR Invalid master port")
    # CONFIG REWRITE writes the name unquoted.
    if not host or any(byte <= ord(" ") or byte in b"\"'" for byte in host):
        raise CommandError(b"ERR Invalid master host")
    return text_of(host), number


def _who(caller: Caller) -> str:
    name, user = text_of(caller["name"]), text_of(caller["user"])
    return f"id={caller['id']} addr={caller['address']} name={name} user={user}"


@command("SYNC", arity=1, flags=SYNC_FLAGS, **SERVER)
async def sync(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Send a snapshot, then all writes.

    The reply tells the client's worker where to relay the connection (replication/primary/relay).
    """
    replication = admin.replication
    if "node" in caller or (caller.get("primary-port") and caller["replica"]):
        raise CommandError(b"ERR Replicas must connect to the server's main port")
    if admin.failover.is_running:
        raise CommandError(b"NOMASTERLINK Can't SYNC while failing over")
    await replication.settled()
    await replication.replicator.start()
    try:
        path = await replication.replicator.locate(sync_path)
    except (ControlClosed, ControlFailure):
        raise CommandError(b"NOMASTERLINK Can't SYNC while the replicator is restarting") from None
    if replication.damaged:
        raise CommandError(DAMAGED)
    if replication.primary is not None and not replication.is_link_up:
        raise CommandError(b"NOMASTERLINK Can't SYNC while not connected with my master")
    reply.bulk(os.fsencode(path))


@command("PSYNC", arity=-3, flags=SYNC_FLAGS, **SERVER)
async def psync(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Send all writes from an offset on, after a snapshot if the backlog does not reach it."""
    replication = admin.replication
    if parse_int64(args[2]) is None:
        logger.warning(
            "Replica %s asks for synchronization but with a wrong offset", caller["address"]
        )
        raise CommandError(NOT_INTEGER)
    if len(args) > 3 and args[3].lower() == b"failover":
        if is_cluster_node(admin.config.values) or "node" in caller:
            raise CommandError(b"ERR PSYNC FAILOVER not allowed in cluster mode.")
        if replication.primary is None:
            raise CommandError(b"ERR PSYNC FAILOVER can't be sent to a master.")
        if replication.is_leaving:
            raise CommandError(b"ERR PSYNC FAILOVER can't be sent to a server that is stopping.")
        replid = (await replication.status()).replid
        _require_no_elections(admin, b"PSYNC FAILOVER")
        if text_of(args[1]).lower() != replid:
            raise CommandError(b"ERR PSYNC FAILOVER replid must match my replid.")
        logger.info("Failover request received for replid %s.", replid)
        replication.promote()
        logger.info("MASTER MODE enabled (failover request from '%s')", _who(caller))
    await sync(admin, caller, args, reply)


@command("FAILOVER", arity=-1, flags=F.ADMIN | F.NOSCRIPT | F.STALE, **SERVER)
async def failover(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Start swapping roles with a replica, or abort that.

    After the reply, any client's next write is paused, or accepted again.
    """
    if is_cluster_node(admin.config.values) or "node" in caller:
        raise CommandError(
            b"ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."
        )
    _require_main_port(caller, b"FAILOVER")
    if len(args) == 2 and args[1].lower() == b"abort":
        if not admin.failover.is_running:
            raise CommandError(b"ERR No failover in progress.")
        admin.failover.abort("Failover manually aborted")
    else:
        await _begin_failover(admin, *_failover_options(args[1:]))
    if not caller.get("exec"):  # the end of the block announces the pause
        await admin.replication.confirm_pause()
    reply.ok()


async def _begin_failover(
    admin: Admin, target: Address | None, timeout_ms: int, force: bool
) -> None:
    status = await admin.replication.status(drain=False)
    if admin.failover.is_running:
        raise CommandError(b"ERR FAILOVER already in progress.")
    if admin.replication.primary is not None:
        raise CommandError(b"ERR FAILOVER is not valid when server is a replica.")
    _require_no_elections(admin, b"FAILOVER")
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
    admin.failover.begin(target, timeout_ms, force=force)


def _failover_options(words: list[bytes]) -> tuple[Address | None, int, bool]:
    target, timeout_ms, force = None, 0, False
    while words:
        match words[0].lower(), *words[1:]:
            case b"timeout", value, *words if not timeout_ms:
                timeout_ms = _integer(value)
                if timeout_ms <= 0:
                    raise CommandError(b"ERR FAILOVER timeout must be greater than 0")
            case b"to", host, port, *words if target is None:
                target = text_of(host), _integer(port)
            case b"force", *words if not force:
                force = True
            case _:
                raise CommandError(SYNTAX)
    return target, timeout_ms, force


def _integer(word: bytes) -> int:
    number = parse_int64(word)
    if number is None:
        raise CommandError(NOT_INTEGER)
    return number


@command(
    "ROLE",
    arity=1,
    flags=F.NOSCRIPT | F.LOADING | F.STALE | F.FAST,
    acl=("admin", "dangerous"),
    **SERVER,
)
async def role(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Show the role and offset, with the replicas or the state of the link. O(replicas)"""
    status = await admin.replication.status(drain=not caller.get("exec"))
    reply.raw(role_reply(admin.replication.describe(admin.failover.state), status))


@command("LOLWUT", arity=-1, flags=F.READONLY | F.FAST, **SERVER)
async def lolwut(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Return the version, without the art of Redis 5 and 6. O(1)"""
    if len(args) > 2 and args[1].lower() == b"version" and parse_int64(args[2]) is None:
        raise CommandError(NOT_INTEGER)
    reply.verbatim(f"Redis ver. {REPORTED.text}\n".encode(), b"txt")


@command("WAIT", arity=3, **WAITS)
async def wait(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Wait until enough replicas have acknowledged this client's writes. O(replicas)

    This returns the current count. The client's process does the waiting (sessions/host/acks).
    """
    if admin.replication.primary is not None:
        raise CommandError(WAIT_ON_REPLICA)
    _integer(args[1])
    duration_ms(args[2], time.time_ns() // 1_000_000)
    status = await admin.replication.acks(in_exec=bool(caller.get("exec")))
    reply.integer(status.acked_replicas)


@command("WAITAOF", arity=4, flags=F.NOSCRIPT, **WAITS)
async def wait_for_log(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Wait until this client's writes are fsynced to the AOF, here and on replicas. O(shards)

    With numlocal, this forces an fsync, unless waitaof-forces-fsync is off.
    """
    local, wanted = map(parse_int64, args[1:3])
    if local is None:
        raise CommandError(NOT_INTEGER)
    if not 0 <= local <= 1:
        raise CommandError(NOT_A_FLAG)
    if wanted is None or wanted < 0:
        raise CommandError(NOT_POSITIVE)
    timeout_ms = duration_ms(args[3], time.time_ns() // 1_000_000)
    if admin.replication.primary is not None:
        raise CommandError(WAITAOF_ON_REPLICA)
    if local and not admin.config["appendonly"]:
        raise CommandError(NO_LOG)
    if caller.get("script"):  # its shard cannot fsync now; Redis does not check either
        local = admin.config["appendonly"] and admin.rewriter.is_whole.is_set()
    elif local:
        seconds = timeout_ms / 1000 if timeout_ms else None
        local = 0
        if caller.get("exec"):  # never block here: a rewrite may be waiting for this EXEC
            seconds = FSYNC_IN_EXEC_SECONDS_MAX if admin.rewriter.is_whole.is_set() else 0
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await admin.rewriter.is_whole.wait()
                is_passive = not (admin.config["waitaof-forces-fsync"] or caller.get("exec"))
                local = (is_passive and await _await_regular_fsync(admin)) or all(
                    await admin.supervisor.ask(
                        admin.supervisor.joined_shards, {"op": "sync-log"}, seconds
                    )
                )
        if not admin.config["appendonly"]:
            raise CommandError(NO_LOG)
    elif admin.config["appendonly"] and admin.config["appendfsync"] == "always":
        local = admin.rewriter.is_whole.is_set() and not admin.config["no-appendfsync-on-rewrite"]
    status = await admin.replication.acks(in_exec=bool(caller.get("exec")))
    reply.array(2)
    reply.integer(local)
    reply.integer(status.fsynced_replicas)


async def _await_regular_fsync(admin: Admin) -> bool:
    """Wait for the shards' regular fsyncs, and return whether they covered all earlier writes."""
    supervisor, barrier = admin.supervisor, admin.saver.barrier
    deadline, epochs = time.monotonic() + FSYNC_WAIT_SECONDS_MAX, barrier.epochs
    wanted: list[int] = []
    while admin.config["appendonly"] and time.monotonic() < deadline:
        positions = await supervisor.ask(supervisor.shards, {"op": "log-positions"})
        if None in positions or barrier.epochs != epochs:
            break
        wanted = wanted or [logged for logged, _ in positions]
        if all(synced >= goal for (_, synced), goal in zip(positions, wanted, strict=True)):
            return admin.rewriter.is_whole.is_set()
        await asyncio.sleep(FSYNC_POLL_SECONDS)
    return False
