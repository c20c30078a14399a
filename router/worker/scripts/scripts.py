"""Runs a Lua script in the worker, if it cannot run on one shard or be batched with others.

The script runs in a cross-shard transaction, and its redis.call commands are sent to the shards
several at a time (router/worker/calls). The transaction locks the keys that the script uses. It
locks the whole server instead if the script uses many keys or calls a command such as KEYS.

If a client pipelines several calls of the same short script, they run as a *group*: one
transaction, whose round trips they share.

With one shard, the transaction is the worker's, but the script runs on the shard (only_shard.py).
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from operator import truediv
from typing import Final

from lua.hosted import HostedScripts
from lua.runaways import Runaways
from protocol.commands import Command, ScriptBy
from protocol.errors import CommandError
from protocol.knobs import knob
from router.worker.calls.fiber import run_in_fiber, running_ns, wait
from router.worker.calls.guesses import Ungroup
from router.worker.calls.log import CallLog
from router.worker.scripts.attempt import Attempt, begin_script
from router.worker.scripts.followers import peek_followers, skip_followers
from router.worker.scripts.homes import Homes
from router.worker.scripts.only_shard import run_on_only_shard
from router.worker.transactions.async_transaction import EXCLUSIVE
from router.worker.transactions.merge import array, bulk, items
from router.worker.transactions.needs import LockConflict, Needs, ScriptStopped
from router.worker.transactions.scope import Shards
from router.worker.transactions.shard_client import ShardClient, ShardLost

NO_SCRIPT: Final = b"NOSCRIPT No matching script. Please use EVAL."
INTERPRETERS_MAX: Final = 16  # concurrent scripts in this worker; others wait
PROFILES_MAX: Final = 512
SOURCE_BYTES_MAX: Final = 64 << 10  # the longest source that a profile caches
CONTENDED_BYTES_MAX: Final = 2 << 10  # limit on the contended key names in a profile
CONTENDED_RUNS: Final = 16
GROUP_SIZE_MAX: Final = 48
GROUP_COST: Final = 1000, 512 << 10, 6 << 10
"""The target limits for one script group: its calls, their bytes, and the bytes of its keys."""
GROUP_ATTEMPTS_MAX: Final = 2
GROUP_BACKOFF_RUNS: Final = 64
TRIPS_MIN: Final = 2  # one round trip for the calls, and one for the commit
# Subtracted from `Profile.round_trips` after each batch, so that a script that needed many round
# trips is eventually tried in the worker again.
TRIPS_DECAY: Final = 0.25
SETUP_COST: Final = 3
"""The fixed extra CPU cost of running a script in the worker instead of a batch, in round trips."""
# An interpreter that uses more memory than this drops its cached scripts when it goes idle.
IDLE_BYTES_MAX: Final = knob("idle-interpreter-bytes", 32 << 20, lowest=0)


@dataclass(slots=True)
class Profile:
    """What a script's earlier executions suggest about how to lock and run it next time.

    A wrong profile makes the script slower, but never changes its result.
    """

    source: bytes | None = None  # its text or library, which a shard must confirm
    needs_server: bool = False
    contended: set[bytes] = field(default_factory=set)  # keys of attempts that had a lock conflict
    contended_runs: int = 0  # executions left that lock `contended` up front
    group_size: int = 1
    backoff: int = 0  # executions left before grouping is tried again
    habits: dict[int, bytes | None] = field(default_factory=dict)  # usual replies; see Guesser
    round_trips: float = TRIPS_MIN  # in its last execution in this worker
    copy_cost: int = 0  # cost of copying its keys when last alone in a batch, in round trips

    @property
    def beats_copies(self) -> bool:
        return not self.needs_server and SETUP_COST + self.round_trips < self.copy_cost


class StaleSource(Exception):
    """A script's cached source is outdated: the script was flushed, or its library replaced."""


class ScriptHost:
    """Runs Lua scripts in a worker.

    It owns the interpreters, and a `Profile` per script with hints from that script's earlier runs.
    """

    def __init__(
        self, shard_client: ShardClient, new_interpreter: Callable[[], HostedScripts], homes: Homes
    ) -> None:
        self.shard_client = shard_client
        self.new_interpreter = new_interpreter
        self.idle: list[HostedScripts] = []
        self.places = asyncio.Semaphore(INTERPRETERS_MAX)
        self.profiles: OrderedDict[int, Profile] = OrderedDict()
        self.homes = homes
        self.interpreters: list[HostedScripts] = []  # all of them, idle or not
        self.refused_writes: bytes | None = None  # the error for writes while they are refused
        self.refused_data: bytes | None = None

    @property
    def lua_bytes(self) -> int:
        """Return the memory used by all interpreters."""
        return sum(one.used for one in self.interpreters)

    def beats_copies(self, command: Command, args: list[bytes]) -> bool:
        """Whether running a script in this worker is probably cheaper than copying its keys.

        The alternative is to copy all its keys to one shard and run it there. The estimate comes
        from the script's earlier runs, and assumes that no other command shares the copies.
        """
        return self._profile(name_of(command, args)).beats_copies

    def note_copies(self, command: Command, args: list[bytes], cost: int) -> bool:
        """Record the `cost` of copying a script's keys to one shard in order to run it there.

        The unit is one round trip to a shard. Return True if running the script in this worker,
        without copies, would probably be cheaper.
        """
        profile = self._profile(name_of(command, args))
        profile.copy_cost = cost
        profile.round_trips = max(profile.round_trips - TRIPS_DECAY, TRIPS_MIN)
        return profile.beats_copies

    async def run(self, shards: Shards, command: Command, args: list[bytes]) -> bytes:
        """Run an EVAL-family command, and return its raw reply. Raises CommandError, ShardLost."""
        run = transact_on_only_shard if shards.count == 1 else self._run_with_followers
        try:
            return await run(shards, command, args)
        except ScriptStopped as stopped:
            shards.executed_ns = stopped.elapsed_ns
            return stopped.reply

    async def _run_with_followers(
        self, shards: Shards, command: Command, args: list[bytes]
    ) -> bytes:
        name = name_of(command, args)
        profile = self._profile(name)
        async with self.places:
            followers, size = self._followers(shards, command, args, profile)
            if followers:
                try:
                    replies = await self._run(shards, command, [args, *followers], name, profile)
                except Ungroup, CommandError:
                    profile.backoff = GROUP_BACKOFF_RUNS
                else:
                    skip_followers(shards.session, size)
                    share = shards.executed_ns = shards.executed_ns // len(replies)
                    for one, reply in zip(followers, replies[1:], strict=True):
                        shards.dispatcher.count_call(shards.session, command.id, share, one, reply)
                    return b"".join(replies)
            return (await self._run(shards, command, [args], name, profile))[0]

    def _followers(
        self, shards: Shards, command: Command, args: list[bytes], profile: Profile
    ) -> tuple[list[list[bytes]], int]:
        if profile.backoff:
            profile.backoff -= 1
        elif not (
            profile.needs_server or shards.dispatcher.is_full or self.homes.awaits_sample(args[1])
        ):
            found = peek_followers(shards.session, command.id, args[1], profile.group_size - 1)
            if found[0] and not shards.context.copy_budget.is_near_oom:
                return found
        return [], 0

    async def _run(
        self,
        shards: Shards,
        command: Command,
        group: list[list[bytes]],
        name: tuple[bytes, bytes],
        profile: Profile,
    ) -> list[bytes]:
        transact = partial(self._transact, shards, command, group, profile)
        if has_text(command):
            # Caching the script on one shard is enough, because a lookup by digest asks all shards.
            text = group[0][1]
            return await transact(text, ([b"SHARDIS.CACHE", text], lambda _: None))
        if (source := profile.source) is not None:
            check = [b"SHARDIS.SCRIPT", *name], partial(confirm_source, source)
            try:
                return await transact(source, check)
            except StaleSource:
                profile.source = None
        source = await source_of(shards, name)
        if len(source) <= SOURCE_BYTES_MAX:
            profile.source = source
        return await transact(source, None)

    async def _transact(
        self,
        shards: Shards,
        command: Command,
        group: list[list[bytes]],
        profile: Profile,
        source: bytes,
        precheck: tuple[list[bytes], Callable[[bytes], None]] | None,
    ) -> list[bytes]:
        needs = Needs({key: True for args in group for key in shards.keys(command, args)})
        allowance = len(needs.keys) + (GROUP_COST[0] if len(group) > 1 else 0)
        if profile.needs_server:
            needs.add_server(exclusive=True)
        elif profile.contended_runs:
            profile.contended_runs -= 1
            add_contended(shards, profile, needs)
        attempts = 0

        async def attempt() -> list[bytes]:
            nonlocal attempts
            attempts += 1
            if len(group) > 1 and (needs.mode == EXCLUSIVE or attempts > GROUP_ATTEMPTS_MAX):
                raise Ungroup
            shards.transaction.precheck = precheck
            log = begin_script(shards, allowance)
            replies = await run_in_fiber(
                shards.host, self._evaluate, shards, log, command, group, source, profile
            )
            await shards.transaction.commit()
            load = max(map(truediv, log.cost, GROUP_COST, strict=False)) / len(group)
            profile.group_size = int(1 / max(load, 1 / GROUP_SIZE_MAX))
            profile.needs_server = log.needs_server
            profile.round_trips = shards.transaction.round_trips
            log.report()
            return replies

        return await shards.transact(needs, attempt)

    def run_in_block(
        self, shards: Shards, log: CallLog, command: Command, args: list[bytes]
    ) -> bytes:
        """Run a script that was queued in a MULTI, and return its raw reply.

        This blocks, so the EXEC must be running under `run_in_fiber`.
        """
        if shards.count == 1:
            return evaluate_on_only_shard(shards, log, command, args)
        name = name_of(command, args)
        if name not in log.sources:
            if has_text(command):
                cache = shards.transaction.publisher, [b"SHARDIS.CACHE", args[1]]
                if not wait(shards.transaction.look([cache]))[0].startswith(b"-"):
                    log.sources[name] = args[1]
            else:
                log.sources[name] = wait(source_of(shards, name))
        # Unlike `run`, do not wait for a free interpreter (`self.places`). That could deadlock,
        # because the running scripts may be waiting for this EXEC's locks.
        source = log.sources.get(name, args[1])
        return self._evaluate(shards, log, command, [args], source, self._profile(name))[0]

    def _profile(self, name: tuple[bytes, bytes]) -> Profile:
        known: Profile | None = self.profiles.pop(hash(name), None)
        profile = self.profiles[hash(name)] = known or Profile()
        if len(self.profiles) > PROFILES_MAX:
            self.profiles.popitem(last=False)
        return profile

    def _evaluate(
        self,
        shards: Shards,
        log: CallLog,
        command: Command,
        group: list[list[bytes]],
        source: bytes,
        profile: Profile,
    ) -> list[bytes]:
        if not self.idle:
            self.idle.append(self.new_interpreter())
            self.interpreters.append(self.idle[-1])
        scripts, began_ns = self.idle.pop(), running_ns()
        scripts.busy_ms = int(shards.settings.get("busy-reply-threshold", 0))
        script = group[0][1]
        scripts.calls_all = bool(shards.settings.get("disable-deny-scripts", False))
        scripts.refused_writes = self.refused_writes
        scripts.refused_data = self.refused_data
        is_sample = len(group) == 1 and self.homes.awaits_sample(script)
        calls, earlier_keys = group, log.keys() if is_sample else None
        try:
            if command.script is ScriptBy.FUNCTION:
                scripts.require_library(source, group[0][1])
                shards.on_abort.append(partial(scripts.functions.discard_run, group[0][1]))
            else:
                calls = [[args[0], source, *args[2:]] for args in group]
            with time_limit(shards, script) as limit_ms:
                scripts.limit_ms = limit_ms
                replies = Attempt(shards, log, scripts).run(command, calls, profile.habits)
        except LockConflict:
            note_conflict(shards, profile)
            raise
        finally:
            shards.executed_ns += running_ns() - began_ns
            if scripts.allocated > IDLE_BYTES_MAX:
                scripts.flush()
            self.idle.append(scripts)
        if earlier_keys is not None:
            self.homes.learn(group[0], log.keys() - earlier_keys)
        return replies

    async def find(self, digest: bytes) -> tuple[bytes | None, set[int]]:
        """Look up a script by SHA1, and return (its source, the shards that have it cached).

        Only available shards are asked. The source is None if none of them has it.
        """
        client, ask = self.shard_client, [b"SHARDIS.SCRIPT", b"EVALSHA", digest]
        absence_of = client.dispatcher.absence_of
        shards = [one for one in range(len(client.epochs)) if not absence_of([one])]
        calls = [client.call(one, ask) for one in shards]
        answers = await asyncio.gather(*calls, return_exceptions=True)
        found = first_known(answers)
        holders = {
            one for one, answer in zip(shards, answers, strict=True) if first_known([answer])
        }
        return found[1] if found else None, holders

    async def flags_of(self, how: bytes, name: bytes) -> int | None:
        """Return the ScriptFlags of a script or function, or None if no available shard knows it.

        `how` is b"EVALSHA" if `name` is a script's digest, or b"FCALL" if it is a function's name.
        """
        client, ask = self.shard_client, [b"SHARDIS.SCRIPT", how, name, b"FLAGS"]
        shards = range(len(client.epochs))
        calls = [client.call(one, ask) for one in shards if not client.dispatcher.absence_of([one])]
        for call in asyncio.as_completed(calls):
            with contextlib.suppress(ShardLost):
                if found := first_known([await call]):
                    return int(found[0])
        return None


@contextlib.contextmanager
def time_limit(shards: Shards, script: bytes) -> Iterator[int]:
    """Yield a script's time limit in milliseconds, or 0. Count a stop, which may shorten it."""
    full_ms = int(shards.settings.get("script-time-limit", 0))
    limit_ms = 0 if shards.session.no_script_limit else full_ms
    if limit_ms and shards.runaways is not None:
        limit_ms = shards.runaways.limit_ms(script, full_ms)
    try:
        yield limit_ms
    except ScriptStopped as stopped:
        shards.runaways = shards.runaways or Runaways()
        stopped.reply = shards.runaways.note_stop(script, full_ms, stopped.reply)
        raise


def evaluate_on_only_shard(
    shards: Shards, log: CallLog, command: Command, args: list[bytes]
) -> bytes:
    with time_limit(shards, args[1]) as limit_ms:
        return run_on_only_shard(shards, log, command, args, limit_ms)


async def transact_on_only_shard(shards: Shards, command: Command, args: list[bytes]) -> bytes:
    async def attempt() -> bytes:
        log = begin_script(shards, 0)
        reply = await run_in_fiber(shards.host, evaluate_on_only_shard, shards, log, command, args)
        await shards.transaction.commit()
        log.report()
        return reply

    needs = Needs()
    needs.add_server(exclusive=True)
    return await shards.transact(needs, attempt)


def note_conflict(shards: Shards, profile: Profile) -> None:
    """Remember a script's keys in its `profile`, after it has failed to get a lock midway.

    The retry and the script's next runs lock all the remembered keys up front. This avoids a
    separate retry for each key.
    """
    profile.contended.update(shards.needs.keys)
    if sum(map(len, profile.contended)) > CONTENDED_BYTES_MAX:
        profile.contended.clear()
    profile.contended_runs = CONTENDED_RUNS
    add_contended(shards, profile, shards.needs)


def add_contended(shards: Shards, profile: Profile, needs: Needs) -> None:
    if shards.dispatcher.absence_of(range(shards.count)) is None:
        needs.add_keys(dict.fromkeys(sorted(profile.contended), True))


def has_text(command: Command) -> bool:
    return command.script is ScriptBy.TEXT


def name_of(command: Command, args: list[bytes]) -> tuple[bytes, bytes]:
    """Return an identifier for the script or function that an EVAL, EVALSHA or FCALL runs.

    It is (b"EVALSHA", the script's SHA1) or (b"FCALL", the function's name).
    """
    if has_text(command):
        return b"EVALSHA", hashlib.sha1(args[1]).hexdigest().encode()
    return b"FCALL" if command.script is ScriptBy.FUNCTION else b"EVALSHA", args[1].lower()


def confirm_source(source: bytes, answer: bytes) -> None:
    if first_known([answer])[1:] != [source]:
        raise StaleSource


async def source_of(shards: Shards, name: tuple[bytes, bytes]) -> bytes:
    return await (library_of if name[0] == b"FCALL" else text_of)(shards, name[1])


async def text_of(shards: Shards, digest: bytes) -> bytes:
    """Return the source of the script with SHA1 `digest`, from any shard that has it.

    Also cache the script on the shards that lack it. Raises CommandError if no shard has it.
    """
    ask = [b"SHARDIS.SCRIPT", b"EVALSHA", digest]
    answers = await asyncio.gather(*(shards.run(shard, ask) for shard in range(shards.count)))
    if not (found := first_known(answers)):
        raise CommandError(NO_SCRIPT)
    unaware = [shard for shard, answer in enumerate(answers) if answer == array([])]
    await asyncio.gather(*(shards.run(shard, [b"SHARDIS.CACHE", found[1]]) for shard in unaware))
    return found[1]


async def library_of(shards: Shards, function: bytes) -> bytes:
    """Fetch the code of the library that defines a function. Raises CommandError."""
    if not (found := first_known([await shards.run(0, [b"SHARDIS.SCRIPT", b"FCALL", function])])):
        raise CommandError(b"ERR Function not found")
    return found[1]


def first_known(answers: Iterable[bytes | BaseException]) -> list[bytes]:
    """Return [flags, source] from the first shard that knows a script, or [] if none does.

    `answers` are the shards' raw replies to SHARDIS.SCRIPT. Exceptions among them are skipped.
    """
    known = (one for one in answers if isinstance(one, bytes) and one.startswith(b"*2"))
    return [bulk(item) for item in items(next(known, array([])))]
