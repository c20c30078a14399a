"""Batches of dependent commands: LMOVE, RENAME, multi-key pops, set algebra and the like.

    LOCK       every shard locks its keys, returns copies of the small ones and flags the rest
    REHEARSE   one shard, *home*, runs the ordinary handlers with the copies, and rolls back
    PREPARE    each shard receives the writes to its own keys
    COMMIT

Large values stay put: their shard is home. A command leaves the batch for
router/worker/commands/multi_shard if it would block, has large keys in two shards, or names a key
that has expired or that clients are blocked on.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from typing import Any, Final

from protocol.commands import CommandTable, F
from protocol.probes import LARGE, UNBATCHED
from protocol.replies import replies as cut_up
from router.worker.batching.backoff import Backoff, remember
from router.worker.batching.batch import Batch, commit, flagged, rehearse
from router.worker.batching.members import Member, keys_by_shard, with_keys
from router.worker.transactions.transactions import bulk

BACKOFF_RUNS: Final = 15
QUIET_EVENTS: Final = frozenset("KExe")
"""Other keyspace events need the order that a batch's parallel commit does not give them."""


class CommandRunner:
    """See the module, and `Runner` in batcher.py."""

    def __init__(self, table: CommandTable, settings: Mapping[str, Any]) -> None:
        self._lock = table["SHARDIS.PROBE"], table["SHARDIS.GIVE"]
        self._settings = settings
        self._backoff = Backoff(BACKOFF_RUNS)  # by a command's first key
        self._ready: OrderedDict[int, None] = OrderedDict()  # by the hash of that key
        self._blocking = {command.id for command in table if F.BLOCKING in command.flags}

    def found_data(self, first_key: bytes) -> None:
        """A blocking command did not have to block, so the next one probably will not either."""
        remember(self._ready, hash(first_key), None)

    def admit(self, member: Member) -> bool:
        if not (
            QUIET_EVENTS.issuperset(self._settings.get("notify-keyspace-events", ""))
            and member.session.tracker is None
            and not member.was_returned
            and member.take_command()
            and member.keys
        ):
            return False
        key = next(iter(member.keys))
        # A detour through a batch could cost a client its place among the blocked ones.
        if member.command.id in self._blocking and hash(key) not in self._ready:
            return False
        return not self._backoff.skips(key)

    async def run(self, batch: Batch) -> bytes:
        keys, transaction = keys_by_shard(batch.members), batch.begin()
        answers = await transaction.lock_named(
            {shard: with_keys(some, *self._lock) for shard, some in keys.items()}
        )
        parcels = {shard: bulk(answer[1]) for shard, answer in answers.items()}
        home, members = self._choose(batch, flagged(keys, answers))
        if not members:
            return b""
        if home is None:
            home = max(parcels, key=lambda shard: len(parcels[shard]))
        del parcels[home]
        outcome = await rehearse(transaction, home, members, parcels.values())
        if not outcome:  # clients track keys or monitor commands
            self._backoff.start_all()
            batch.expel(members)
            return b""
        if len(outcome) == 1:
            self._expel(batch, members[:1])
            return b""
        gone = [one for one in members if one.session.closed and one.command.id in self._blocking]
        if gone:  # nothing may be popped for them
            batch.expel(gone)
            return b""
        replies = await commit(transaction, parcels, outcome)
        if UNBATCHED not in replies:
            return replies
        each = list(zip(members, cut_up(replies), strict=False))
        self._expel(batch, [member for member, reply in each if reply == UNBATCHED])
        return b"".join(reply for _, reply in each if reply != UNBATCHED)

    def _choose(self, batch: Batch, flags: dict[bytes, int]) -> tuple[int | None, list[Member]]:
        """The home that large keys demand, and the members that can run there, moved up front."""
        home = None
        if not flags:
            return home, batch.members
        now, later, unfit = [], [], []
        for member in batch.members:
            special = [key for key in member.keys if key in flags]
            homes = {member.keys[key] for key in special}
            if len(homes) > 1 or any(flags[key] != LARGE for key in special):
                unfit.append(member)
            elif homes and home is not None and home not in homes:
                later.append(member)
            else:
                home = next(iter(homes), home)
                now.append(member)
        self._expel(batch, unfit)
        batch.members[:] = now + later
        return home, now

    def _expel(self, batch: Batch, members: list[Member]) -> None:
        for member in members:
            key = next(iter(member.keys))
            self._backoff.start(key)
            self._ready.pop(hash(key), None)
        batch.expel(members)
