"""Batches concurrent appends, such as TS.ADD, to time series that have compaction rules.

Such an append may also write to the rule's destination key, which can be on another shard. It
therefore needs a transaction. A batch lets many appends share the cost of one, along with the
EXPIRE that often follows each. Reads of linked keys, such as TS.GET LATEST, queries by label with
LATEST, and changes of rules form batches of their own.

A rule's source and destination are called *linked* keys (shards/series_tables/links.pxd).
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from functools import partial
from itertools import compress, groupby
from typing import Final

from actors.ipc.pressure import PRESSURE
from protocol.commands import Command, F
from protocol.strategies import Exchange
from router.common.paths import RequestPath
from router.worker.commands.multi_shard import run_rounds
from router.worker.dispatch.appends import peek_appends, skip_appends
from router.worker.transactions.merge import is_error, items
from router.worker.transactions.needs import Needs, NeedsMore
from router.worker.transactions.scope import Services, Shards
from router.worker.transactions.series_rules import (
    Call,
    run_appends,
    run_reads,
    run_rule_changes,
    single_key_calls,
)
from router.worker.transactions.shard_client import ShardAbsent
from sessions.core.session import Session
from sessions.host.barriers import Rejected
from sessions.host.clients import Readmit
from shards.modules.timeseries.query_commands import is_small_with_latest, with_latest
from shards.series_tables.links import appends, moving_keys, needs_plan

CALLS_MAX: Final = 512
"""The most commands in one group."""
TURN_SECONDS_MAX: Final = 0.01
"""The longest that a group waits for the previous one, which may be stuck waiting for a lock."""
HINT_BYTES_MAX: Final = 8 << 20
PEERS_HINTED_MAX: Final = 8
NAME_BYTES: Final = 64
"""The estimated memory overhead of each key name counted against HINT_BYTES_MAX."""
RANGE_BYTES_MAX: Final = 2 << 20
"""For the replies to one batch of ranges, which it holds all at once, going by recent ones."""
RANGES_MAX: Final = 256
APPEND, READ, RANGE, QUERY = "append", "read", "range", "query"
KINDS: Final = {
    "TS.GET": READ,
    "TS.INFO": READ,
    "TS.RANGE": RANGE,
    "TS.REVRANGE": RANGE,
    "TS.MGET": QUERY,
    "TS.MRANGE": QUERY,
    "TS.MREVRANGE": QUERY,
    "TS.CREATERULE": "create",
    "TS.DELETERULE": "delete",
}
"""Commands of one kind can share a batch. Appends are recognized by their flags."""
REFRESHES: Final = frozenset({"EXPIRE", "PEXPIRE"})


@dataclass(slots=True)
class Member:
    session: Session
    calls: list[Call]
    """The command that the session waits for, followed by those pipelined behind it."""
    pipelined_bytes: int = 0


Group = list[Member]


class LinkedAppends:
    """Batches commands such as TS.ADD on series that have compaction rules.

    Each batch runs as one transaction. While it runs, new commands collect in the next batch.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        self._host = services.host
        # The groups that still accept members, by (database, RESP version, user, NO-TOUCH,
        # kind of command).
        self._open: dict[tuple[object, ...], Group] = {}
        self._range_bytes = RANGE_BYTES_MAX // 8  # the expected size of a range's reply
        self.count = 0  # samples appended, for `shards auto`
        self.elapsed_ns = 0  # the time that their batches took, likewise
        # Each key's last known destinations or source. Locking them up front saves a retry.
        self._destinations: dict[bytes, list[bytes]] = {}
        self._hint_bytes = 0
        self._latest: asyncio.Task[None] | None = None

    def take(self, session: Session, command: Command, args: list[bytes]) -> bool:
        """Try to add a command such as TS.ADD to the next batch, and return whether it was added.

        If so, the client gets its reply when the batch has run. If not, the caller must run the
        command.
        """
        what = self._kind_of(command, args)
        if what is None or session.tracks or session.pinned >= 0:
            return False
        kind = session.database, session.resp, session.permissions.number, session.no_touch, what
        group = self._open.get(kind)
        if group is None or len(group) >= self._calls_max(command):
            group = self._open[kind] = []
            self._latest = self._host.spawn(self._run_in_turn(kind, group, self._latest))
            self._services.barriers.add(self._latest)
            self._latest.add_done_callback(self._services.barriers.discard)
        group.append(Member(session, [(command, args)]))
        return True

    def _kind_of(self, command: Command, args: list[bytes]) -> str | None:
        """Return the kind of batch that a command can join now, or None."""
        table, coordinator = self._services.native_table, self._services.context.coordinator
        kind = KINDS.get(command.name)
        if kind is None:
            return APPEND if appends(table, command.id) else None
        if kind == QUERY:
            return kind if is_small_with_latest(command.name, args) else None
        if F.WRITE in command.flags and (coordinator.replicated or coordinator.orders_events):
            return None
        # This leaves out ranges without LATEST, and marks the keys of a rule as linked.
        return kind if kind == READ or needs_plan(table, command.id, args) else None

    def _calls_max(self, command: Command) -> int:
        if KINDS.get(command.name) not in (RANGE, QUERY):
            return CALLS_MAX
        return min(max(RANGE_BYTES_MAX // self._range_bytes, 1), RANGES_MAX)

    async def _run_in_turn(
        self, kind: tuple[object, ...], group: Group, previous: asyncio.Task[None] | None
    ) -> None:
        try:
            try:
                await self._host.clients.admit()
                if previous is not None and not previous.done():
                    await asyncio.wait([previous], timeout=TURN_SECONDS_MAX)
            finally:
                if self._open.get(kind) is group:
                    del self._open[kind]
        except Readmit:
            for member in group:
                self._host.resubmit(member.session, member.calls[0][1])
            return
        del previous
        command, args = group[0].calls[0]
        if (what := self._kind_of(command, args)) is None:  # a replica has attached, for example
            for member in group:
                self._host.resubmit(member.session, member.calls[0][1])
            return
        for member in group:
            self._add_followers(member, what, self._calls_max(command) // len(group) - 1)
        await self._run(group)

    def _add_followers(self, member: Member, kind: str, count_max: int) -> None:
        table, calls = self._services.native_table, member.calls
        by_id = table.table.by_id
        may_refresh = kind == APPEND and not self._services.context.coordinator.orders_events

        def take(id: int, args: list[bytes]) -> bool:
            command = by_id[id]
            if command.name in REFRESHES:  # of the previous key, and with a TTL that keeps it
                fits = may_refresh and args[1] == calls[-1][1][1] and b"1" <= args[2][:1] <= b"9"
            elif kind == APPEND:
                fits = appends(table, id)
            else:
                fits = self._kind_of(command, args) == kind
            if fits:
                calls.append((command, args))
            return fits

        member.pipelined_bytes = peek_appends(member.session, count_max, take)

    async def _run(self, members: list[Member]) -> None:
        calls = [call for member in members for call in member.calls]
        self._services.paths.count(RequestPath.SERIES_BATCH, len(calls))
        started = time.perf_counter_ns()
        try:
            replies = iter(await self._transact(members[0].session, calls))
        except Exception as error:
            # Retry each client separately, as some may not need the unavailable shard.
            if isinstance(error, ShardAbsent) and len(calls) > 1:
                for member in members:
                    await self._run([Member(member.session, member.calls[:1])])
                return
            for member in members:
                self._host.fail_barrier(member.session, *member.calls[0], error)
            return
        elapsed_ns = time.perf_counter_ns() - started
        self.elapsed_ns += elapsed_ns
        share_ns = elapsed_ns // len(calls)
        for member in members:
            answers = [next(replies) for _ in member.calls]
            for (command, args), reply in zip(member.calls, answers, strict=True):
                self._host.dispatcher.count_call(member.session, command.id, share_ns, args, reply)
            skip_appends(member.session, member.pipelined_bytes)
            member.session.complete_barrier(b"".join(answers))
        self._host.schedule_flush()

    async def _transact(self, session: Session, calls: list[Call]) -> list[bytes]:
        shards, needs = Shards(self._services, session), Needs()
        command = calls[0][0]
        if F.WRITE not in command.flags:
            kind = KINDS[command.name]
            replies = await (_query if kind == QUERY else self._read)(shards, calls)
            if kind != READ:
                self._range_bytes = max(self._range_bytes // 4, *map(len, replies))
            return replies
        if F.DENYOOM in command.flags and shards.dispatcher.is_full:
            raise Rejected(PRESSURE.oom_error)
        if command.name in KINDS:
            return await _change_rules(shards, calls)
        is_refresh = [command.name in REFRESHES for command, _ in calls]
        adds = [call for call, refreshes in zip(calls, is_refresh, strict=True) if not refreshes]
        needs.announced = moving_keys(self._services.native_table, adds)
        keys = [args[1] for call in adds for args in single_key_calls(*call)]
        self.count += len(keys)
        keys += [args[1] for _, args in compress(calls, is_refresh)]
        needs.keys = dict.fromkeys(keys, True)
        for key in needs.announced:
            needs.keys.update(dict.fromkeys(self._destinations.get(key, ()), True))
        # Appends do not change TTLs, so all refreshes can run after them, in one round trip.
        order = sorted(range(len(calls)), key=is_refresh.__getitem__)

        async def attempt() -> list[bytes]:
            shards.transaction.begin_undo()
            found = dict(zip(order, await _write(shards, [calls[at] for at in order]), strict=True))
            replies = [found[at] for at in range(len(calls))]
            if order != sorted(order) and _may_refresh_missing_key(calls, replies):
                order.sort()
                raise NeedsMore({})
            if shards.transaction.is_granted:
                await shards.transaction.commit()
            return replies

        replies = await shards.transact(needs, attempt)
        self._remember(needs.destinations)
        return replies

    async def _read(self, shards: Shards, calls: list[Call]) -> list[bytes]:
        # Reads only add to a hint, so a long one is dropped: it may be mostly stale.
        hints = ((args[1], self._destinations.get(args[1], [])) for _, args in calls)
        peers = {key: names if len(names) <= PEERS_HINTED_MAX else [] for key, names in hints}
        needs = Needs({name: False for key, names in peers.items() for name in (key, *names)})
        replies = await shards.transact(needs, partial(run_reads, shards, calls, peers))
        self._remember(peers)
        return replies

    def _remember(self, destinations: dict[bytes, list[bytes]]) -> None:
        for key, names in destinations.items():
            if self._destinations.get(key) != names:
                self._destinations[key] = names
                self._hint_bytes += len(key) + sum(map(len, names)) + NAME_BYTES * (2 + len(names))
        if self._hint_bytes > HINT_BYTES_MAX:
            self._destinations, self._hint_bytes = {}, 0


async def _query(shards: Shards, calls: list[Call]) -> list[bytes]:
    queries = [(command.name.lower().encode(), args[1:]) for command, args in calls]
    needs = Needs()
    needs.add_server(exclusive=False)

    def exchange() -> Exchange:
        return b"*%d\r\n%b" % (len(queries), (yield from with_latest(queries)))

    reply = await shards.transact(needs, lambda: run_rounds(shards, exchange()))
    return [reply] * len(calls) if is_error(reply) else items(reply)


async def _change_rules(shards: Shards, calls: list[Call]) -> list[bytes]:
    needs = Needs({key: True for _, args in calls for key in args[1:3]})
    needs.announced = set(needs.keys)

    async def attempt() -> list[bytes]:
        shards.transaction.begin_undo()
        replies = await run_rule_changes(shards, calls)
        await shards.transaction.commit()
        return replies

    return await shards.transact(needs, attempt)


def _is_refresh(call: Call) -> bool:
    return call[0].name in REFRESHES


def _may_refresh_missing_key(calls: list[Call], replies: list[bytes]) -> bool:
    """Whether a refresh follows a failed append. A later append may then have created its key."""
    return b"-" in b"".join(replies) and any(
        _is_refresh(call) and (is_error(before) or b"\n-" in before)
        for call, before in zip(calls[1:], replies, strict=False)
    )


async def _write(shards: Shards, calls: list[Call]) -> list[bytes]:
    replies: list[bytes] = []
    for is_refresh, some in groupby(calls, _is_refresh):
        if is_refresh:
            commands = [args for _, args in some]
            await shards.locate(args[1] for args in commands)
            replies += await shards.transaction.write(
                [(shards.of(one[1]), one) for one in commands]
            )
        else:
            replies += await run_appends(shards, list(some))
    return replies
