"""Works out which locks a transaction needs for its commands."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from protocol.commands import Command, F, Place
from protocol.slots import key_slot
from router.worker.transactions.async_transaction import EXCLUSIVE, KEYS_ONLY, SHARED
from router.worker.transactions.shard_client import ShardClient
from shards.series_tables.link_windows import has_joined


class NeedsMore(Exception):
    """A command needs locks that its transaction lacks: on `keys`, or the whole server if None.

    Waiting for them could deadlock, so the transaction is rolled back and retried.
    """

    def __init__(self, keys: Mapping[bytes, bool] | None) -> None:
        self.keys = keys


class LockConflict(NeedsMore):
    """A lock requested mid-transaction was refused, so the transaction must be retried.

    `keys`, the additional keys to lock for the retry, is empty. The refused keys are already among
    those that the retry will lock.
    """

    def __init__(self) -> None:
        super().__init__({})


class ScriptStopped(Exception):
    """A script was stopped after `elapsed_ns`. Its transaction must be rolled back."""

    def __init__(self, error: bytes, elapsed_ns: int) -> None:
        self.reply = b"-%b\r\n" % error
        self.elapsed_ns = elapsed_ns


def is_script(command: Command) -> bool:
    return F.NO_MANDATORY_KEYS in command.flags


def names_all_keys(command: Command, args: list[bytes]) -> bool:
    """Return whether every key that the command may access appears in its arguments.

    Scripts and SORT (through its BY and GET patterns) can discover more keys as they run.
    """
    complete = len(args) <= 2 or all(spec.first or spec.keyword for spec in command.keys)
    return complete and not is_script(command)


class Needs:
    """The locks that a transaction needs. `keys` maps each key to whether its lock is exclusive."""

    def __init__(self, keys: Mapping[bytes, bool] | None = None) -> None:
        self.keys = dict(keys or {})
        self.mode = KEYS_ONLY  # the shard-wide lock; in other modes, all shards take part
        self.shards: set[int] = set()  # shards that take part even without a key
        self.announced: set[bytes] = set()  # time series keys; see announcements.py
        # The compaction destinations found for announced keys; see series_rules.py.
        self.destinations: dict[bytes, list[bytes]] = {}

    def add(self, command: Command, keys: Sequence[bytes]) -> None:
        # A write locks even its source keys exclusively. Otherwise a reader could expire one of
        # them, and log that DEL before the write.
        writes = F.WRITE in command.flags or is_script(command)
        if command.place not in (Place.SHARD, Place.FANOUT) or F.PUBSUB in command.flags:
            if command.name == "CLIENT|TRACKING":  # it is sent to all shards
                self.add_server(exclusive=False)
        elif keys:
            self.add_keys(dict.fromkeys(keys, writes))
        else:  # it concerns all keys, or its arguments are wrong
            self.add_server(exclusive=writes or F.PROTECTED in command.flags)

    def add_keys(self, keys: Mapping[bytes, bool]) -> None:
        for key, is_exclusive in keys.items():
            self.keys[key] = is_exclusive or self.keys.get(key, False)

    def add_server(self, *, exclusive: bool) -> None:
        self.mode = EXCLUSIVE if exclusive or self.mode == EXCLUSIVE else SHARED

    def require(self, keys: Mapping[bytes, bool] | None) -> None:
        """Raise NeedsMore unless the transaction has locked `keys`, given as {key: is exclusive}.

        The transaction is then retried with those locks. None stands for an exclusive lock on the
        whole server.
        """
        if self.mode != EXCLUSIVE and (
            keys is None or any(self.keys.get(key, -1) < how for key, how in keys.items())
        ):
            raise NeedsMore(keys)

    def require_announced(self, keys: set[bytes]) -> None:
        """Declare that the transaction may change the compaction rules or buckets of the `keys`.

        Other workers must be told that before the keys are locked, or their TS.ADDs could race with
        it. If they have not been told, raise NeedsMore, so that the retry tells them
        (announcements.py).
        """
        is_missing = not keys <= self.announced
        self.announced |= keys
        if is_missing and self.mode != EXCLUSIVE and has_joined():
            raise NeedsMore({})

    def by_shard(self, client: ShardClient) -> dict[int, dict[bytes, bool]]:
        """Return the locks as {shard: {key: is exclusive}}.

        A key of a migrating slot is locked on both source and target, as it may be on either.
        """
        shards = self.shards if self.mode == KEYS_ONLY else range(len(client.epochs))
        locks: dict[int, dict[bytes, bool]] = {shard: {} for shard in shards}
        shard_of, open_slots = client.dispatcher.shard_of, client.dispatcher.open_slots or {}
        for key, is_exclusive in self.keys.items():
            slot = key_slot(key)
            locks.setdefault(shard_of(slot), {})[key] = is_exclusive
            if slot in open_slots:
                locks.setdefault(open_slots[slot], {})[key] = is_exclusive
        return locks
