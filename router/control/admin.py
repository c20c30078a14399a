"""Runs ADMIN commands, which concern the whole server, in the router process.

A worker sends {"op": "admin", "caller", "args"}. `Admin.dispatch` looks up the handler in the
command table, awaits `handler(admin, caller, args, reply)`, and returns {"reply": RESP bytes}. The
handlers are in router/control/commands.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.boot import REPLICATOR
from actors.ipc.control import Message
from actors.system.descriptors import fit_maxclients
from actors.system.disk_queue import DATA_DISK
from persistence.files.ownership import DirectoryInUse
from protocol.admin_aliases import FORMER_COMMANDS, resolve_alias
from protocol.commands import Command, CommandTable, F
from protocol.errors import CommandError, unknown_command, unknown_subcommand, wrong_count
from protocol.histogram import Histograms
from protocol.reply import Reply
from protocol.words import text_of
from replication.status import SyncStats
from router.acl.users import Acl
from router.config import Config, SetError, is_sensitive, set_failed
from router.config.directives import lookup
from router.config.scopes import SHARED
from router.config.sizing import AUTO, note_shards
from router.control.clients.monitor_stream import MonitorFeed
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.errors import SaveError
from router.control.durability.snapshots.saving import Saver
from router.control.group.sharing import Sharing
from router.control.lifecycle.endpoint import Endpoint
from router.control.lifecycle.restarting import Restarts
from router.control.lifecycle.shutdown import Shutdown
from router.control.lifecycle.upgrade_old import Upgrade
from router.control.lifecycle.workers import Workers
from router.control.replication.failover import Failover
from router.control.replication.role import Replication
from router.control.replication.sync_target import Resync
from router.control.sentinels.elections import Elections
from router.control.shape.reshaper import Reshaper
from router.control.stats.ledger import Ledgers
from router.control.stats.resident import ResidentMemory
from router.control.stats.samples import Freshness, Samples
from router.control.supervisor.child import Child
from router.control.supervisor.scheduling import follow_process_count
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.key_groups.regrouping import Regrouping
from router.control.topology.resizing.resizer import Growth, GrowthError
from router.control.topology.retry import MoveError
from router.control.topology.shard_ports.open_slots import OpenSlots
from router.control.topology.shard_ports.slot_assignment import Claims
from router.control.topology.slot_migration.migrateslots import Migrations
from router.control.topology.slot_migration.mover import Moves
from sessions.acl.denials import MULTI, TOPLEVEL, Denials
from sessions.acl.permissions import DENIED_COMMAND
from sessions.net.tls_context import TlsError
from sessions.stats.slowlog import DIRECTIVES, REDACTED, Monitor

if TYPE_CHECKING:
    from router.control.bus.bus import Bus

ASK_SECONDS_MAX: Final = 5.0
"""How long INFO waits for a busy process before replying without its stats."""
SAMPLES: Final = 16
SAMPLE_SECONDS: Final = 0.1
NO_PERMISSION: Final = b"NOPERM User %b has no permissions to run the '%b' command"
RENAMED: Final = b"ERR '%b' is disabled because '%b' is renamed and 'shardis' is not"

Caller = dict[str, Any]
_log = logging.getLogger("shardis")


class Waits:
    """Measures the time a command waits for other processes, to exclude it from its duration.

    A reentrant context manager.
    """

    def __init__(self) -> None:
        self.ns = 0
        self._depth = 0
        self._since = 0

    def __enter__(self) -> None:
        if not self._depth:
            self._since = time.perf_counter_ns()
        self._depth += 1

    def __exit__(self, *_: object) -> None:
        self._depth -= 1
        if not self._depth:
            self.ns += time.perf_counter_ns() - self._since


_waits: ContextVar[Waits] = ContextVar("waits")
"""The wait timer of the current command."""


def command_waits() -> Waits:
    return _waits.get(Waits())


class Rates:
    """Per-second rates, averaged over the last 1.6 seconds as in Redis."""

    FIGURES: Final = ("commands", "input_bytes", "output_bytes", "cycles", "cycle_us")

    def __init__(self, read: Callable[[str], int]) -> None:
        self._read = read
        self._last = (time.monotonic(), *map(read, self.FIGURES))
        self._samples: dict[str, deque[float]] = {
            figure: deque([0.0] * SAMPLES, SAMPLES) for figure in self.FIGURES
        }

    def sample(self) -> None:
        """Take one sample. O(processes)."""
        now = (time.monotonic(), *map(self._read, self.FIGURES))
        seconds = max(now[0] - self._last[0], 1e-6)
        for index, figure in enumerate(self.FIGURES, 1):
            # A process's counters are lost when it dies, so clamp the rate at zero.
            self._samples[figure].append(max(0, now[index] - self._last[index]) / seconds)
        self._last = now

    def __getitem__(self, figure: str) -> float:
        return sum(self._samples[figure]) / SAMPLES


class Admin:
    """The context passed to the handlers of ADMIN commands.

    Handlers run in the router process, one at a time per caller. `caller` is a dict with the
    client's id, name, address, database, resp and user.
    """

    upgrade: Upgrade  # set once all components are built
    replication: Replication
    resync: Resync
    failover: Failover
    elections: Elections | None = None  # with sentinel-group
    sharing: Sharing | None = None  # likewise
    reshaper: Reshaper
    bus: Bus | None = None  # with cluster-member server
    supervised_by: str = "no"  # or the init system that answered at startup

    def __init__(
        self,
        config: Config,
        table: CommandTable,
        supervisor: Supervisor,
        apply: Callable[[dict[str, Any]], None],
        shutdown: Shutdown,
        endpoint: Endpoint,
        saver: Saver,
        rewriter: Rewriter,
        moves: Moves,
        growth: Growth,
        acl: Acl,
    ) -> None:
        self.config = config
        self.table = table
        self.supervisor = supervisor
        self.shutdown = shutdown
        self.endpoint = endpoint
        self.saver = saver
        self.rewriter = rewriter
        self.moves = moves  # slot migrations
        rewriter.map_stays = moves.ownership.lock
        self.restarts = Restarts(config, supervisor, saver, rewriter, moves)
        self.regrouping = Regrouping(
            config,
            supervisor,
            rewriter.place,
            growth.adding,
            saver.busy,
            lambda: self.restarts.turn.locked() or shutdown.begun.is_set() or saver.is_ending,
        )
        self.growth = growth  # shard resizing
        growth.before_exit = self._keep_stats_of
        self.cron_paused = False  # DEBUG PAUSE-CRON
        self.started = time.time()
        self.node_rates: list[Rates] = []  # per-shard rates, for INFO on shard ports
        self._begin_rates()
        self.worker_ledgers, self.shard_ledgers = Ledgers(), Ledgers()
        self.replicator_ledgers = Ledgers()
        self.samples = Samples(self._ask, supervisor.plan.status_board.counts)
        self.resident = ResidentMemory()
        self.peak_memory = 0
        self.functions = 0, 0  # the last counts of libraries and functions
        self.pause = saver.barrier.client_pause
        self.feed = MonitorFeed(supervisor)
        self.open_slots = OpenSlots(supervisor, moves)
        self.claims = Claims(supervisor, self.open_slots)
        self.migrations = Migrations(moves)
        moves.ownership.on_owners = self.claims.heed_owners
        self.workers = Workers(supervisor)
        self.acl = acl
        self.denials = Denials()  # ACL denials of aliased commands
        self.commands: dict[str, list[int]] = {}  # same format as in stats.ProcessStats
        self.errors: dict[str, int] = {}
        self.monitor = Monitor(supervisor.plan.page.next_slow_id)
        self.monitor.apply({name: config[name] for name in DIRECTIVES})
        self.histograms = Histograms(len(table))
        self._apply = apply
        self.configuring = asyncio.Lock()  # one CONFIG SET at a time

    @property
    def is_configuring(self) -> bool:
        return self.configuring.locked()

    async def ask_shards(self, request: Message) -> list[Any]:
        """Send a request to every shard. Return the replies in order, with None if one is down."""
        return await self._ask(self.supervisor.shards, request)

    async def ask_workers(self, request: Message) -> list[Any]:
        """Send a request to every worker, and return the replies in order."""
        return await self._ask(self.supervisor.workers, request)

    async def replicator_stats(self, needed: Freshness) -> list[Any]:
        """The replicator's stats as a worker; empty if there has never been one."""
        children = list(filter(None, [self.supervisor.replicator]))
        asked = self.samples.collect("stats", children, needed)
        return await self.replicator_ledgers.stats.complete(children, asked)

    async def _keep_stats_of(self, shard: Child) -> None:
        """A removed shard's counters and slow commands outlive it."""
        shards, ledgers = list(self.supervisor.shards), self.shard_ledgers
        kept = {
            "stats": ledgers.stats,
            "histograms": ledgers.histograms,
            "histogram": ledgers.times,
        }
        for op, ledger in kept.items():
            await ledger.complete(shards, self._ask(shards, {"op": op}))
        (answer,) = await self._ask([shard], {"op": "slowlog"})
        entries = sorted(
            [*self.monitor.entries, *(answer["entries"] if answer else ())],
            key=lambda entry: entry[0],
        )
        self.monitor.entries.clear()
        self.monitor.entries.extend(entries)

    async def replica_output(self) -> dict[int, int]:
        """The bytes that wait in the replicator's backlog, by the replica's client ID."""
        status = await self.replication.status(drain=False)
        return {replica.client: replica.pending_bytes for replica in status.replicas}

    async def ask_client_holders(self, request: Message, node: int | None = None) -> list[Any]:
        """Send a request to every process that may have clients, and return the non-None replies.

        If the caller is on a shard port, `node` is that shard, and only it is asked.
        """
        supervisor = self.supervisor
        holders = supervisor.client_holders if node is None else [supervisor.shards[node]]
        answers = await self._ask(holders, request)
        return [answer for answer in answers if answer is not None]

    async def _ask(self, processes: Sequence[Child], request: Message) -> list[Any]:
        with command_waits():
            return await self.supervisor.ask(processes, request, ASK_SECONDS_MAX, patient=False)

    async def broadcast(self, request: Message, *, patient: bool = False) -> None:
        """Send to all workers and shards, and wait until every live one has acknowledged.

        A shard that is busy with a slow script handles the request when the script ends. Only
        `patient` waits for that.
        """
        await self.supervisor.ask(self.supervisor.everyone, request, patient=patient)

    def group_change(
        self, caller: Caller, settings: Collection[str] = (), passwords: Iterable[bytes] = ()
    ) -> AbstractAsyncContextManager[None]:
        """In a group, the change made in this context reaches all members. Raises CommandError."""
        if self.sharing is None:
            return contextlib.nullcontext()
        return self.sharing.change(caller, settings, passwords)

    def writing_files(self) -> AbstractAsyncContextManager[None]:
        """The context in which to write the config file or the ACL file."""
        return contextlib.nullcontext() if self.sharing is None else self.sharing.writing_files()

    async def set_directives(
        self, caller: Caller, pairs: list[tuple[bytes, bytes]], local: bool = False
    ) -> None:
        """Run a client's CONFIG SET. Raises CommandError, SetError."""
        in_exec = bool(caller.get("exec"))
        named = ((lookup(text_of(name).lower()), value) for name, value in pairs)
        shared = {one.name: value for one, value in named if one and one.name in SHARED}
        if self.sharing is None or not shared:
            await self.change(pairs, local, in_exec)
            return
        self.config.prepare(pairs, local)  # reject bad input without waiting for the group
        passwords = [shared["requirepass"]] if "requirepass" in shared else []
        async with self.group_change(caller, shared, passwords):
            await self.change(pairs, local, in_exec)

    async def tell_users(self, message: Message, named: Iterable[bytes] = ()) -> None:
        """Publish a command's ACL change. `named` are users that only other members may have."""
        if self.sharing is not None:
            self.sharing.state.record_users([*named, *(user[1] for user in message["changed"])])
        if message["changed"] or message["removed"]:
            await self.send_users(message)

    async def send_users(self, message: Message) -> None:
        """Send an ACL change to all processes. On return, the old permissions apply nowhere.

        A stuck worker could resume with the old permissions, so it is killed.
        """
        # Shards with their own port have clients too.
        await self.broadcast(message, patient=bool(self.supervisor.plan.nodes))
        for worker in self.supervisor.workers:
            if worker.is_stuck:
                self.supervisor.kill_child(worker)

    async def change(
        self,
        pairs: list[tuple[bytes, bytes]],
        local: bool = False,
        in_exec: bool = False,
        *,
        keeps_users: bool = False,
    ) -> None:
        """Run CONFIG SET atomically. The caller may reply +OK on return. Raises SetError.

        Changes are serialized, so all processes see them in the same order. `local`: the client is
        on this machine. `in_exec`: the client's EXEC is holding locks. `keeps_users`: requirepass
        does not change the default user.
        """
        for may_wait in (True, False):
            async with self.configuring:
                changes = self._check(pairs, local, in_exec)
                if not (may_wait and self.growth.has_to_wait(changes)):
                    await self._change(changes, in_exec, keeps_users)
                    return
            async with self.saver.busy:  # wait without blocking other CONFIG SETs
                pass

    async def reload_certificates(self) -> None:
        """Make every process load the TLS files again. Raises TlsError if they are invalid.

        Unlike CONFIG SET, it marks no directive as changed, which an upgrade would carry over.
        """
        async with self.configuring:
            same = {"tls-cert-file": self.config["tls-cert-file"]}
            try:
                if self.bus is not None:
                    self.bus.check(same)
                staged = self.endpoint.stage(same)
                self._apply(same)
            except SetError as error:
                raise TlsError(str(error)) from None
            self.endpoint.commit(staged)
            if self.bus is not None:
                self.bus.configure(same)
            await self.broadcast({"op": "config", "changes": same})

    async def remove_shard(self, number: int, in_exec: bool) -> None:
        """Remove the given shard. Raises GrowthError, SetError."""
        async with self.configuring:
            count = self.growth.choose(number)
            try:
                changes = self._check([(b"shards", b"%d" % count)], False, in_exec)
                await self._change(changes, in_exec)
            except SetError:
                self.growth.forget_choice()
                raise

    def _check(
        self, pairs: list[tuple[bytes, bytes]], local: bool, in_exec: bool
    ) -> dict[str, Any]:
        """Validate a CONFIG SET and return the new values. Raises SetError."""
        is_loading = (
            self.supervisor.is_loading or self.resync.is_active or self.restarts.is_reloading_shard
        )
        changes = self.config.prepare(pairs, local, is_loading)
        self.workers.check(changes, in_exec, auto=self.reshaper.active)
        self.growth.check(changes, in_exec)
        if self.bus is not None:
            self.bus.check(changes)
        return changes

    async def _change(
        self, changes: dict[str, Any], in_exec: bool, keeps_users: bool = False
    ) -> None:
        moves_files = not changes.keys().isdisjoint(("appendonly", "dir"))
        disables_aof = not changes.get("appendonly", True)
        if disables_aof:
            await self.supervisor.settlement.await_outcomes()
        if moves_files:
            async with self.rewriter.committing:  # nothing is awaited from here to the commit
                pass
        if disables_aof and self.supervisor.settlement.needs_logs():
            raise set_failed(
                "appendonly",
                "Crash recovery still needs the AOF. Retry once all processes are up.",
            )
        shards = self.config["shards"]
        if turns_auto := changes.get("shards") == AUTO:
            changes["shards"] = shards
        fit_maxclients(changes, self.config.values)
        staged = self.endpoint.stage(changes)
        try:
            self._claim_directory(changes)
            self._apply(changes)
        except SetError:
            staged.abandon()
            self._release_directories(changes)
            raise
        switched = changes.get("appendonly", self.config["appendonly"])
        switched = switched != self.config["appendonly"]
        if switched:
            self.rewriter.switched(changes["appendonly"])
        elif self.config["appendonly"] and "dir" in changes:
            self.rewriter.place.stay(Path(changes["dir"]))
        self.config.commit(changes)
        self._release_directories(changes)
        self.endpoint.commit(staged)
        if self.bus is not None:
            self.bus.configure(changes)
        self.monitor.apply({name: self.config[name] for name in DIRECTIVES})
        if "requirepass" in changes and not keeps_users:
            await self.tell_users(self.acl.set_password(changes["requirepass"]))
        if "shards" in changes:
            await self.reshaper.configured(auto=turns_auto)
        self.acl.log.trim(self.config["acllog-max-len"])
        await self.broadcast({"op": "config", "changes": changes})
        await self.endpoint.hand_over(staged)
        if changes.get("appendfsync") == "always" and self.config["appendonly"]:
            # From now on, no write may depend on one that another shard has not fsynced.
            await self.supervisor.ask(
                self.supervisor.shards, {"op": "sync-all-logs"}, patient=False
            )
        await self.replication.reconfigure()
        await self.saver.reconfigure()
        if moves_files:
            await DATA_DISK.drain()
        if "io-workers" in changes:
            await self.workers.resize(changes["io-workers"])
            follow_process_count(self.config, self.supervisor)
        if changes.get("shards", shards) != shards:
            await self._resize_shards(changes["shards"])
        if switched and changes["appendonly"]:
            await self._begin_log(in_exec)

    def _claim_directory(self, changes: dict[str, Any]) -> None:
        try:
            self.rewriter.place.claim_for(changes)
        except DirectoryInUse as error:
            name = next(one for one in ("dir", "appendonly", "save") if one in changes)
            raise set_failed(name, str(error)) from None

    def _release_directories(self, changes: dict[str, Any]) -> None:
        if not changes.keys().isdisjoint(("appendonly", "dir")):
            self.rewriter.place.hold()

    async def _resize_shards(self, count: int) -> None:
        try:
            await self.growth.resize(count)
        except GrowthError as error:
            present = {"shards": len(self.supervisor.shards)}
            note_shards(self.config, present["shards"])
            await self.broadcast({"op": "config", "changes": present})
            raise set_failed("shards", str(error)) from None

    async def _begin_log(self, in_exec: bool) -> None:
        """Enable the AOF. On failure, set appendonly back to no and raise SetError."""
        try:
            await self.moves.ownership.keep_map()
            await self.rewriter.begin_log(in_exec)
        except (MoveError, SaveError):
            off = {"appendonly": False}
            self.rewriter.switched(False)
            self.config.commit(off)
            await self.broadcast({"op": "config", "changes": off})
            raise set_failed("appendonly", "Unable to turn on AOF. Check server logs.") from None

    async def dispatch(self, message: Message) -> Message:
        """Run an ADMIN command forwarded by a worker, and return a message with its reply."""
        caller: Caller = message["caller"]
        aliased = self.aliased(message["args"])
        args: list[bytes] = aliased or message["args"]
        reply = Reply(caller.get("resp", 2))
        command = self._find(args)
        if isinstance(command, bytes):
            self._error(reply, command)
            return {"reply": reply.take()}
        figures = self.commands.setdefault(command.name.lower(), [0, 0, 0, 0])
        if not _fits(command, len(args)) or command.handler is None:
            figures[2] += 1
            self._error(reply, wrong_count(command.name.encode()).message)
            return {"reply": reply.take()}
        # The session has only checked the permission for the alias.
        if aliased and not self.acl.permits(caller["user"], args):
            figures[2] += 1
            self._deny(reply, caller, command.name.lower())
            return {"reply": reply.take()}
        if not aliased and (refusal := self._rename_refusal(command.name.lower())):
            figures[2] += 1
            self._error(reply, refusal)
            return {"reply": reply.take()}
        waits = Waits()
        _waits.set(waits)
        begun = time.perf_counter_ns()
        try:
            await command.handler(self, caller, args, reply)
        except CommandError as error:
            self._error(reply, error.message)
        except Exception:
            _log.exception("%s failed", command.name)
            self._error(reply, b"ERR internal error")
        figures[0] += 1
        elapsed = max(time.perf_counter_ns() - begun - waits.ns, 0)
        figures[1] += elapsed // 1000
        if self.config["latency-tracking"]:
            self.histograms.record(command.id, elapsed)
        if elapsed // 1000 >= self.monitor.least_us:
            self.monitor.note(
                _without_secrets(args),
                elapsed // 1000,
                caller.get("id", 0),
                caller.get("address", ""),
                caller.get("name", b""),
                fast=F.FAST in command.flags,
            )
        figures[3] += bool(reply.errors)
        return {"reply": reply.take()}

    def aliased(self, args: list[bytes]) -> list[bytes] | None:
        """The SHARDIS command that `args` is an older spelling of, or None.

        Renaming SHARDIS disables the aliases, which would otherwise bypass the rename.
        """
        found = resolve_alias(args)
        if found is None or self.is_renamed("shardis"):
            return None
        return found if _fits(self.table[f"SHARDIS|{found[1].decode()}"], len(found)) else None

    def is_renamed(self, name: str) -> bool:
        return any(old.lower() == name for old, _ in self.config.lines.get("rename-command", []))

    def _rename_refusal(self, name: str) -> bytes | None:
        """The error for a SHARDIS subcommand that would bypass a rename of BGSAVE or SHUTDOWN."""
        former = FORMER_COMMANDS.get(name)
        if former and self.is_renamed(former) and not self.is_renamed("shardis"):
            return RENAMED % (name.encode(), former.encode())
        return None

    def _deny(self, reply: Reply, caller: Caller, name: str) -> None:
        user, context = caller["user"], MULTI if caller.get("exec") else TOPLEVEL
        self.denials.note(DENIED_COMMAND, context, name.encode(), user, caller["id"], name)
        self._error(reply, NO_PERMISSION % (user, name.encode()))

    async def sample(self) -> None:
        """Sample the rates and peak memory for the lifetime of the server."""
        while True:
            await asyncio.sleep(SAMPLE_SECONDS)
            self.supervisor.plan.locate_files()
            self.supervisor.plan.before_send()  # for changes that need no message
            if self.cron_paused:
                continue
            shards = range(len(self.supervisor.shards))
            self.node_rates = [self.rates_of(shard) for shard in shards]
            for rates in (self.rates, self.replication_rates, *self.node_rates):
                rates.sample()
            self.peak_memory = max(self.peak_memory, self.supervisor.plan.page.total("used_memory"))

    def histogram_figures(self) -> dict[str, list[tuple[int, int]]]:
        """Return the latency histograms of commands run here, for stats.merged_histograms."""
        return {
            self.table.by_id[id].name.lower(): pairs
            for id, pairs in self.histograms.pairs().items()
        }

    def reset_stats(self) -> None:
        """The router's own part of CONFIG RESETSTAT."""
        self.commands.clear()
        self.errors.clear()
        self.denials.reset()
        self.reshaper.decisions.clear()
        self.histograms.clear()
        self.worker_ledgers.reset()
        self.shard_ledgers.reset()
        self.replicator_ledgers.reset()
        self.replication.replicator.status.stats = SyncStats()
        if self.bus is not None:
            self.bus.reset_stats()
        self._begin_rates()

    def _begin_rates(self) -> None:
        page = self.supervisor.plan.page
        self.rates = Rates(page.total)
        self.replication_rates = Rates(partial(page.worker, REPLICATOR))
        self.node_rates = []

    def rates_of(self, shard: int) -> Rates:
        """Return a shard's per-second rates."""
        if shard < len(self.node_rates):
            return self.node_rates[shard]
        return Rates(partial(self.supervisor.plan.page.shard, shard))

    def _find(self, args: list[bytes]) -> Command | bytes:
        """Look up the command for these arguments, or return the error message."""
        name = args[0].decode("latin-1").upper()
        if name not in self.table:
            return unknown_command(args).message
        command = self.table[name]
        if command.subcommands and len(args) > 1:
            full = f"{name}|{args[1].decode('latin-1').upper()}"
            if full not in self.table:
                return unknown_subcommand(args).message
            command = self.table[full]
        return command

    def _error(self, reply: Reply, message: bytes) -> None:
        code = message.partition(b" ")[0].decode("latin-1")
        self.errors[code] = self.errors.get(code, 0) + 1
        reply.error(message)


def _fits(command: Command, count: int) -> bool:
    return count == command.arity if command.arity > 0 else count >= -command.arity


def _without_secrets(args: list[bytes]) -> list[bytes]:
    """Redact passwords from the arguments, for the slow log."""
    if [arg.lower() for arg in args[:2]] in ([b"acl", b"setuser"], [b"shardis", b"share"]):
        return [*args[:2], *[REDACTED] * (len(args) - 2)]
    if [arg.lower() for arg in args[:2]] != [b"config", b"set"]:
        return args
    return [
        REDACTED if index >= 3 and index % 2 and is_sensitive(args[index - 1]) else arg
        for index, arg in enumerate(args)
    ]
