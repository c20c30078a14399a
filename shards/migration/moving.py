"""Sends or receives a shard's keys when slots migrate between the shards of one server.

The slots stay available for most of a migration:

1. The source shard copies their keys to the target shard, which hides them from clients.
2. The source sends the keys that have changed meanwhile.
3. The source "seals" the slots: it sends the last changes, and stops serving the slots. The target
   stores those changes, and starts serving the slots.
4. The target becomes their owner, and the source deletes its copy of the keys.

The router (router/control/topology/slot_migration) directs these steps with the messages below.
Quoted words are message fields, and -> marks the reply.

    source  slots-measure   -> the sizes of the leading slots (shards/migration/inventory.py)
            slots-pinned    -> the memory that the collections of these slots keep resident
            slots-memory    -> the shard's slack, its search indexes, and the room below maxmemory
            slots-compact   release the pages of moved keys, until the slack is at most "slack"
            slots-blocked   -> how many blocked commands the workers would have to resend to the
                            target, and how many keys they wait for
            slots-leave     start tracking changes in these slots. "keys" is the approximate number
                            of keys per slots-read; 0 means as many as fit. If a value has a piece
                            larger than "piece", slots-read replies only with its slot and size
            slots-read      write up to "bytes" of keys to shared memory (actors/ipc/passage): first
                            the existing keys, then those changed since. Data that does not fit is
                            split, and each part but the last is marked "cut". If "seals" is set,
                            write all remaining keys, then seal the slots: hide them and refuse
                            their commands. The message is ignored after the deadline "until"
            slots-awaited   find the clients blocked on these slots -> all slots that they wait on
                            (one BLPOP may name keys in several slots)
            slots-left      -> the slots with changed keys still to send; all migrating slots if
                            there are many such keys
            slots-credit    stop counting the sent keys towards maxmemory; "bytes" is their size
    target  slots-await     wait until leftover keys in these slots are deleted, then begin the
                            import -> 0, or the number of keys that remain and prevent the import
            slots-put       store these keys, hidden from counts, scans and commands. If "sealed" is
                            set, they are the last ones, so start serving the slots. If "indexed" is
                            set, reply only once they are in the search indexes. The message is
                            ignored after the deadline "until"
                            -> how many bytes to send next time; 0 if the copy must start over
            slots-received  -> the memory of the imported keys, which maxmemory does not count yet
            slots-charge    start counting that memory towards maxmemory; sent after slots-credit
    both    slots-unseal    undo the seal: the source serves the slots again, the target hides them
            topology        assign the slots to the target; the source deletes their keys in the
                            background
            open-slots      mark these slots as open: their keys are migrating one by one
                            (router/control/topology/shard_ports/open_slots.py)
            slots-stay, slots-drop      abort the move
            slots-size      like slots-await, but never begins an import
            slots-count     -> the key count of each slot, four bytes each, in one or all databases
            slots-have      -> which of these keys exist in database 0 here, one byte each

Keys are sent in the format of persistence/migration/transfer. A large value is sent as a snapshot,
in chunks. The commands that have changed it since then follow (shards/migration/following). If it
is overwritten meanwhile, it is sent again. So is a large JSON document after any change, because
it has no snapshot.

A migration is not replicated, but it is logged: the target writes the new keys to its AOF, and the
source writes their deletion. After a crash between the two, a shard may load keys that it does not
own. `forget_foreign` deletes them.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Mapping
from enum import IntEnum
from functools import partial
from itertools import islice
from struct import Struct
from typing import Any, Final

from actors.ipc.control import split_chunks
from actors.ipc.messages import Migration, PutSlots, ReadSlots, ToRouter
from actors.ipc.passage import PLACE_BYTES, Passage
from persistence.migration.parcel import Parcel, Streamed
from persistence.migration.piece_log import PieceLog
from persistence.migration.transfer import WHOLE, Cargo, forget, item, keep
from persistence.rdb.dump import as_restore
from protocol.knobs import knob
from protocol.slots import SLOTS, key_slot, mask_of
from sessions.core.session import Session
from shards.commands.cluster import GIVES, TAKES
from shards.execution.batch.executor import Executor
from shards.execution.batch.replay import run_followed
from shards.execution.call.runner import Runner
from shards.execution.state.locks import Locks
from shards.execution.state.memory_limit import TransitAccount
from shards.lane.effects import TO_AOF
from shards.lane.pace import DEMAND, Pace
from shards.migration.compaction import Compactor
from shards.migration.following import Following
from shards.migration.inventory import (
    STEP_SECONDS,
    count_keys,
    measure_slots,
    memory_of,
    pinned_bytes,
)
from shards.migration.leaving import Changes
from shards.migration.sizing import measure_slot

BYTES_AT_ONCE: Final = knob("move-message-bytes", 512 << 10, lowest=256)
"""The target size of the key data in one message."""
PUT_SECONDS: Final = 0.003
PUT_BYTES_MIN: Final = 32 << 10
"""Messages shrink to what the target can store in PUT_SECONDS, but not below this size.

Storing a sorted set takes the target 30 times as long as serializing it takes the source.
"""
KEYS_AT_ONCE: Final = 128
"""The number of keys deleted in one step."""
RETRY_SECONDS: Final = 0.001
"""The retry delay while a transaction has locked the whole shard."""
HURRY_BYTES: Final = knob("move-hurry-bytes", 16 << 20, lowest=0)
"""With more command bytes than this queued behind a large value, its copy is not throttled."""
WEIGHED_MAX: Final = knob("move-weighed-keys", 256, lowest=2)
"""The number of changed keys sampled to estimate how much must be sent again."""

TIMES: Final = Struct("=qq")

ALL_SLOTS: Final = b"\1" * SLOTS


class Kind(IntEnum):
    """The type of a record that the source shard sends to the target in a slot migration."""

    WHOLE = WHOLE  # the serialized key; b"" if the key does not exist
    PIECE = 1  # a chunk of a large value
    LAST = 2  # the large value is complete
    GIVEN_UP = 3  # the large value was overwritten, and will be sent again
    COMMANDS = 4  # commands that have changed a large value since it was copied
    LOCAL_TTL = 5  # expiry times (as TIMES) of a key that a writable replica expires itself
    UNINDEXED = 6  # what SKIPINITIALSCAN has left out of the search indexes, for this key


def without(slots: bytes, others: bytes) -> bytes:
    """Return the slot mask `slots` minus the mask `others`. O(slots), with a small constant."""
    left = int.from_bytes(slots) & ~int.from_bytes(others)
    return left.to_bytes(SLOTS)


def named(slots: bytes) -> list[int]:
    """Return the numbers of the slots that are set in `slots`, a mask with one byte per slot."""
    found = []
    at = slots.find(1)
    while at >= 0:
        found.append(at)
        at = slots.find(1, at + 1)
    return found


def document_keys(items: bytes) -> Iterator[bytes]:
    """Yield the keys that the search indexes must reread after importing `items`.

    `items` is serialized slot migration data. Only keys in database 0 are yielded.
    """
    offset = 0
    while offset < len(items):
        database, key, kind, _, offset = item(items, offset)
        if database == 0 and kind not in (Kind.PIECE, Kind.UNINDEXED):
            yield key


def _oldest_first(keys: dict[tuple[int, bytes], None]) -> Iterator[tuple[int, bytes]]:
    """Yield the oldest of `keys`, which may change between steps, but must not be empty."""
    while True:
        # A new iterator skips over every deleted entry, so one per key would take quadratic time.
        yield from filter(keys.__contains__, list(islice(keys, WEIGHED_MAX)))


class Place:
    """A stand-in for a command context, with only the keyspace and the database number.

    persistence/migration/parcel needs no more than that to deserialize a key.
    """

    def __init__(self, keyspace: Any) -> None:
        self.keyspace = keyspace
        self.database = 0


class Leaving:
    """The state of a slot migration on its source shard, which sends the keys of `slots`."""

    def __init__(self, runner: Runner, locks: Locks, slots: list[int]) -> None:
        self.slots = slots
        self.keyspace = runner.keyspace
        self.locks = locks
        self.context = runner.context
        replica = runner.context.replica
        self.local_expiry = None if replica is None else replica.local_expiry
        self.changes = Changes(runner.keyspace)
        self.following = Following(self.changes, runner)
        self.cargo = Cargo(runner.keyspace)
        self.parts: deque[bytes] = deque()  # serialized keys, split to fit the transfer buffer
        self.listed = False  # the initial copy is complete
        self.unfinished: tuple[int, bytes] | None = None  # the large key in flight
        self.sent_bytes = 0  # how much of it has been sent
        self.begun: set[tuple[int, bytes]] = set()  # large keys whose transfer was ever started
        self.is_again = False  # the large key in flight is being resent
        self.sealed = False
        self.keys_at_once = self.piece_bytes_max = sys.maxsize
        self.oversized: tuple[int, int] | None = None  # the slot and size of a larger piece
        self.pace = Pace()
        self.steps = self._steps()

    def close(self) -> None:
        self.steps.close()  # releases a value that is being streamed
        self.following.close()
        self.changes.close()

    @property
    def is_done(self) -> bool:
        """Whether the target has been sent every key and every change."""
        return (
            self.listed
            and self.unfinished is None
            and not self.parts
            and not self.changes.keys
            and not self.following.waiting_bytes
        )

    @property
    def is_listed(self) -> bool:
        """Whether the initial copy is complete, so that only later changes remain to be sent."""
        return self.listed and (self.unfinished is None or self.is_again)

    def left_bytes(self) -> int:
        """Estimate how many bytes remain to be sent, once the initial copy is complete. O(1)"""
        weighed = sum(
            self.keyspace.copy_bytes(database, key) or len(key)
            for database, key in islice(self.changes.keys, WEIGHED_MAX)
        )
        left = weighed * max(len(self.changes.keys), WEIGHED_MAX) // WEIGHED_MAX
        if self.unfinished is not None:
            size = self.keyspace.copy_bytes(*self.unfinished)
            left += max(size - self.sent_bytes, 0)
        return left + sum(map(len, self.parts)) + self.following.waiting_bytes

    def left_slots(self) -> list[int]:
        """Return the migrating slots that still have modified keys to send. O(1)

        To bound the cost, return all the migrating slots if there are WEIGHED_MAX or more such
        keys.
        """
        keys = [key for _, key in islice(self.changes.keys, WEIGHED_MAX)]
        if len(keys) == WEIGHED_MAX:
            return self.slots
        if self.unfinished is not None:
            keys.append(self.unfinished[1])
        keys += [key for _, key in self.following.keys]
        return sorted({key_slot(key) for key in keys})

    def load(self, bytes_max: int, *, all_there_are: bool) -> None:
        """Serialize about `bytes_max` bytes of the next keys to send, into `self.parts`. O(keys)

        Normally this also stops after a time slice or `self.keys_at_once` keys. `all_there_are`
        lifts those two limits, for the last keys before the slots change owner.
        """
        until = time.perf_counter() + self.pace.begin(STEP_SECONDS)
        cargo = self.cargo
        keys, unfinished = cargo.keys, self.unfinished
        while next(self.steps):
            if self.unfinished not in (None, unfinished) and not all_there_are:
                bytes_max = PUT_BYTES_MIN  # the target's speed for this value is still unknown
            if cargo.size >= min(bytes_max, BYTES_AT_ONCE):
                break
            is_enough = cargo.keys - keys >= self.keys_at_once or time.perf_counter() >= until
            if is_enough and not all_there_are:
                break
        self.parts = split_chunks(self._with_omissions(cargo.take()), PLACE_BYTES)
        self.pace.end()

    def _with_omissions(self, items: bytes) -> bytes:
        """Add a record for each document in `items` that the target must not index in full."""
        if self.context.search is None:
            return items
        for key, omitted in self.context.search.follower.omissions(document_keys(items)):
            self.cargo.add(0, key, Kind.UNINDEXED, omitted)
        return items + self.cargo.take()

    def _steps(self) -> Generator[bool]:
        """Serialize keys into the send buffer (`cargo`): first all keys, then those that change.

        Yields True after each step of work, and False whenever there is nothing to send.
        """
        changes = self.changes
        for slot in self.slots:
            changes.watch(slot)
            for database in self.keyspace.slot_databases(slot):
                cursor = 0
                begun: set[bytes] = set()  # large keys, which the scan may return again
                while True:
                    cursor, large = self.cargo.add_slot(database, slot, cursor, begun)
                    begun.update(large)
                    for key in large:
                        yield from self._send_large(database, key)
                    yield True
                    if cursor == 0:
                        break
        yield from self._list_local_ttls()
        self.listed = True
        locked = 0  # consecutive large keys skipped because they are locked
        oldest = _oldest_first(changes.keys)
        while True:
            commands = self.following.take()
            if commands is not None:
                database, key, text = commands
                self.cargo.add(database, key, Kind.COMMANDS, text)
                self._add_local_ttl(database, key)
                yield True
                continue
            if locked >= len(changes.keys):
                locked = 0
                yield False
                continue
            database, key = next(oldest)
            del changes.keys[database, key]
            self._add_local_ttl(database, key)
            if self.cargo.add_key(database, key):
                yield True
            elif self._is_locked(key):
                changes.keys[database, key] = None
                locked += 1
                continue
            else:
                yield from self._send_large(database, key)
            locked = 0

    def _list_local_ttls(self) -> Iterator[bool]:
        if not self.local_expiry:
            return
        leaves = mask_of(self.slots)
        for count, (physical, key) in enumerate(self.local_expiry.names(), 1):
            if leaves[key_slot(key)]:
                self._add_local_ttl(self.local_expiry.logical(physical), key)
            if count % KEYS_AT_ONCE == 0:
                yield True

    def _add_local_ttl(self, database: int, key: bytes) -> None:
        if self.local_expiry and (times := self.local_expiry.times(database, key)):
            self.cargo.add(database, key, Kind.LOCAL_TTL, TIMES.pack(*times))

    def _is_locked(self, key: bytes) -> bool:
        """Whether the key may have uncommitted changes, which could be rolled back."""
        return self.locks.has_whole or self.locks.is_locked(key)

    def _send_large(self, database: int, key: bytes) -> Iterator[bool]:
        """Serialize a large key into the send buffer, yielding True after each chunk.

        If the key is locked, only queue it to be sent later.
        """
        changes, cargo, following = self.changes, self.cargo, self.following
        if self._is_locked(key):
            changes.keys[database, key] = None
            return
        changes.keys.pop((database, key), None)
        lent = following.begin(database, key)
        if isinstance(lent, bytes):  # the value has become small
            cargo.add(database, key, Kind.WHOLE, lent)
            cargo.keys += 1
            yield True
            return
        self.unfinished = database, key
        self.is_again = self.unfinished in self.begun
        self.begun.add(self.unfinished)
        self.sent_bytes = 0
        is_streamed = isinstance(lent, Streamed)
        while (database, key) not in changes.keys if is_streamed else following.is_copying:
            data = lent.next_piece()
            while len(data) > self.piece_bytes_max:  # until the router aborts the move
                self.oversized = key_slot(key), len(data)
                yield False
            if not data:
                following.copied()
                self.unfinished = None
                cargo.add(database, key, Kind.LAST, b"")
                cargo.keys += 1
                yield True
                return
            self.sent_bytes += len(data)
            cargo.add(database, key, Kind.PIECE, data)
            yield True
        self.unfinished = None
        cargo.add(database, key, Kind.GIVEN_UP, b"")


class Moving:
    """Handles the router's slot migration messages on one shard, as the source or the target.

    `owned` has one byte per slot, nonzero if the shard owns that slot. None means all slots.
    `moved` builds the MOVED error for a client that is connected directly to this shard. `passage`
    is the shared memory through which the shards exchange keys.
    """

    def __init__(
        self,
        runner: Runner,
        executor: Executor,
        owned: bytes | None,
        *,
        moved: Callable[[int, Session], bytes],
        call_later: Callable[[float, Callable[[], None]], object],
        on_released: Callable[[], object],
        passage: Passage,
        shard: int,
        clock: Callable[[], float] = time.monotonic,
        compactor: Compactor | None = None,
    ) -> None:
        self._runner = runner
        self._executor = executor
        self._keyspace = runner.keyspace
        self._context = runner.context
        self._moved = moved
        self._call_later = call_later
        self._on_released = on_released  # resumes the requests that waited for a lock
        self._passage = passage
        self._note_sealed = partial(passage.publish_sealed, shard)
        self._note_sealed(False)  # clear any flag left by this shard's previous process
        self._clock = clock  # for the deadline ("until") in the router's messages
        self._compactor = compactor
        self.owned = owned
        self._open: Mapping[int, bool] = {}  # slot -> True if migrating, False if importing
        self._leaving: Leaving | None = None
        self._place: Any = Place(runner.keyspace)
        self._parcel: Parcel | None = None  # the large value being received
        self._parcel_of = 0, b""  # its database and key
        self._parts: list[bytes] = []  # parts of a message too long for the transfer buffer
        self._local_ttls: dict[tuple[int, bytes], tuple[int, ...]] = {}  # for the incoming keys
        self._coming: list[int] = []  # the slots of `slots-await`
        self._arrived = False  # they are being served, ahead of the topology change
        self._hidden: set[int] = set()  # slots whose keys are not counted
        self._doomed: deque[int] = deque()  # hidden slots whose keys are queued for deletion
        self._rest = (0, 0)  # where deletion resumes in the first slot of `_doomed`
        self._deleting = Pace()
        self._freed: asyncio.Event | None = None  # set whenever a slot has been emptied
        # The number of flushes and swaps when the import began, or -1 if there is no import.
        self._exchanges = -1
        self._incoming = TransitAccount(runner.memory_limit)  # keys that the source still counts
        self._garbage = TransitAccount(runner.memory_limit)  # the keys of `_doomed`
        self._tell_runner()

    # Slot ownership

    @property
    def kept(self) -> bytes | None:
        """One byte per slot, nonzero if this shard may hold keys of it. None means all slots.

        If a slot is migrating key by key, its byte is GIVES on the source and TAKES on the target.
        """
        if not self._open:
            return self.owned
        found = bytearray(self.owned or ALL_SLOTS)
        for slot, gives in self._open.items():
            if bool(found[slot]) == gives:  # otherwise its owner has already changed
                found[slot] = GIVES if gives else TAKES
        return bytes(found)

    def _tell_runner(self) -> None:
        """Tell the command runner which slots to serve. Except during a load, only this does so."""
        kept = self.kept
        if self._sealed or self._arrived:
            served = bytearray(kept or ALL_SLOTS)
            for slot in self._sealed:
                served[slot] = 0
            for slot in self._coming if self._arrived else ():
                served[slot] = 1
            kept = bytes(served)
        self._runner.set_slots(kept)

    @property
    def _sealed(self) -> list[int]:
        """The slots that this shard has stopped serving for a migration, but still owns."""
        return self._leaving.slots if self._leaving is not None and self._leaving.sealed else []

    def open(self, slots: Mapping[int, bool]) -> None:
        """Set which slots are being migrated one key at a time, as with CLUSTER SETSLOT.

        `slots` maps each to True if it is leaving this shard, or False if it is arriving.
        """
        self._open = dict(slots)
        self._tell_runner()

    async def free(self, slots: Iterable[int]) -> None:
        """Wait until none of `slots` has keys that are still being deleted in the background.

        Such keys are left over from a slot that this shard lost, or from an aborted import.
        """
        wanted = {*slots}
        while not wanted.isdisjoint(self._doomed):
            if self._freed is None:
                self._freed = asyncio.Event()
            await self._freed.wait()

    def _tell_search(self, migrating: list[int]) -> None:
        if self._context.search is not None:
            self._context.search.follower.set_migrating(migrating)
            self._context.search.share_stops()  # a new shard has only the definitions

    def _show(self, slots: Iterable[int]) -> None:
        found = self._hidden.intersection(slots)
        self._hidden -= found
        self._keyspace.show_slots(found)

    def _hide(self, slots: Iterable[int]) -> None:
        found = set(slots) - self._hidden
        self._hidden |= found
        self._keyspace.hide_slots(found)
        self._runner.memory_limit.evictor.forget()  # its candidates may include these keys

    def answer(self, message: Migration) -> Any:
        """Handle a slot migration message. Return the reply, or an awaitable of it."""
        self._runner.refresh_time()
        match message["op"]:
            case "slots-read" | "slots-put" if not self._is_in_time(message):
                return None  # the router has stopped waiting
            case "slots-leave":
                return self._begin(message["slots"], message["keys"], message.get("piece", 0))
            case "slots-read":
                return self._read(message)
            case "slots-awaited":
                return self._executor.serving.awaited_slots(message["slots"])
            case "slots-blocked":
                return self._executor.serving.count_blocked(message["slots"])
            case "slots-measure":
                return measure_slots(self._runner, message)
            case "slots-pinned":
                return pinned_bytes(self._runner, message["slots"])
            case "slots-memory":
                return memory_of(self._runner, self._compactor)
            case "slots-compact" if self._compactor is not None:
                return self._compactor.compact(message["slack"], message["spare"])
            case "slots-received":
                return max(self._incoming.balance, 0)
            case "slots-credit":
                self._garbage.add(message["bytes"] if self._doomed else 0)
            case "slots-charge":
                self._incoming.close()
            case "slots-left":
                return self._leaving.left_slots() if self._leaving is not None else []
            case "slots-unseal":
                self._unseal()
            case "slots-stay":
                self._stay()
            case "slots-await":
                return self._await(message["slots"])
            case "slots-size":
                return self._size(message["slots"])
            case "slots-put":
                # Order this shard's next writes, such as expiries, after the source's for the
                # replicas. That executes clients' commands, whose effects must not be restricted.
                if message["sealed"] and not self._executor.take_position_in_order():
                    return 0
                began = time.thread_time()  # being preempted is no reason for smaller steps
                with self._context.effects.only(TO_AOF), self._incoming:
                    if not self._put(message):
                        return 0
                rate = message["bytes"] / max(time.thread_time() - began, 1e-6)
                size = max(int(rate * PUT_SECONDS), PUT_BYTES_MIN)
                waits = message.get("indexed") and self._context.search is not None
                return self._await_indexing(size) if waits else size
            case "slots-drop":
                self._drop(message["slots"])
            case "slots-count":
                return count_keys(
                    self._runner, self.kept, message.get("database"), message.get("slots")
                )
            case "slots-have":
                return bytes(map(self._has, message["keys"]))
        return None

    def _is_in_time(self, message: ReadSlots | PutSlots) -> bool:
        return "until" not in message or self._clock() < message["until"]

    # The source

    def _begin(self, slots: list[int], keys_at_once: int, piece_bytes_max: int) -> None:
        self._stay()
        self._leaving = Leaving(self._runner, self._executor.locks, slots)
        self._leaving.keys_at_once = keys_at_once or sys.maxsize
        self._leaving.piece_bytes_max = piece_bytes_max or sys.maxsize
        self._tell_search(slots)

    def _read(self, message: ReadSlots) -> dict[str, Any]:
        """Write the next migrating keys to shared memory, and return the progress. O(keys written)

        Return {"void": True} if no migration is running, or if a flush or SWAPDB has invalidated
        it.
        """
        place, seals = message["place"], message.get("seals", False)
        leaving = self._leaving
        if leaving is None or leaving.changes.is_void:
            return {"void": True}
        keys = leaving.cargo.keys
        if not leaving.parts:
            leaving.load(message.get("bytes") or BYTES_AT_ONCE, all_there_are=seals)
        if leaving.oversized is not None:
            return {"oversized": leaving.oversized}
        part = leaving.parts.popleft()
        self._passage.write(place, part)
        return {
            "place": place,
            "bytes": len(part),
            "cut": bool(leaving.parts),
            "keys": leaving.cargo.keys - keys,
            "void": False,
            "listed": leaving.is_listed,
            "hurries": leaving.following.waiting_bytes > HURRY_BYTES,
            "done": leaving.is_done,
            "left": leaving.left_bytes() if leaving.is_listed else 0,
            "sealed": seals and self._seal(message),
            "busy": DEMAND.is_busy(),
        }

    def _seal(self, message: ReadSlots) -> bool:
        """Try to stop serving the outgoing slots, so that they can change owner.

        Return whether that succeeded. It fails if keys are locked or still unsent, or if the
        message's deadline has passed.
        """
        leaving = self._leaving
        if leaving is None or leaving.changes.is_void or not leaving.is_done:
            return False
        locks = self._executor.locks
        # An EXEC on the shard's own port locks the whole shard.
        if locks.has_whole or locks.concerns_slots(leaving.slots):
            return False
        # Set the shared flag before checking the deadline. The router can then read the flag after
        # the deadline, and know for sure whether the slots were sealed.
        self._note_sealed(True)
        if not self._is_in_time(message):
            self._note_sealed(False)
            return False
        leaving.sealed = True
        self._hide(leaving.slots)
        self._tell_runner()
        # Blocked clients are sent to the target. Those on our own port are redirected later, when
        # the topology names the new owner.
        sealed = mask_of(leaving.slots)
        self._let_go(sealed, handed_over=True)
        self._executor.serving.leave_slots(sealed)
        self._executor.serve_waiters()
        return True

    def _let_go(self, slots: bytes, *, handed_over: bool = False) -> None:
        """Invalidate WATCH and CLIENT TRACKING for the keys in the slots that leave this shard.

        `slots` has one byte per slot. Pass `handed_over` if the workers' clients already watch
        their keys on the target shard too, so that their watches stay valid. O(watched and tracked
        keys)
        """
        self._executor.watches.leave_slots(slots, handed_over=handed_over)
        self._executor.tracking.leave_slots(slots)

    def _stay(self) -> None:
        """Stop migrating slots away from this shard, if such a migration is in progress."""
        self._unseal()
        self._tell_search([])
        if self._leaving is not None:
            self._leaving.close()
            self._leaving = None

    def _unseal(self) -> None:
        """Roll back the cutover of a slot migration on this shard.

        A source shard resumes serving the slots. On a target shard, the received keys are hidden
        from clients again.
        """
        if self._leaving is not None and self._leaving.sealed:
            self._show(self._leaving.slots)
            self._leaving.sealed = False
            self._tell_runner()
        if self._arrived:
            self._hide(self._coming)
            self._arrived = False
            self._tell_runner()
        self._note_sealed(False)

    # The target

    async def _size(self, slots: list[int]) -> int:
        await self.free(slots)
        return self._keys_in(slots)

    def _keys_in(self, slots: Iterable[int]) -> int:
        size = self._keyspace.slot_size
        return sum(size(one, slot) for slot in slots for one in self._keyspace.slot_databases(slot))

    async def _await(self, slots: list[int]) -> int:
        self._give_up_parcel()
        self._parts.clear()
        self._local_ttls.clear()
        self._exchanges = -1
        await self.free(slots)
        # Wait for any transaction that has locked the whole shard: it could log a FLUSHALL after
        # the imported keys.
        granted = asyncio.get_running_loop().create_future()
        ticket = self._executor.lock_keys({}, lambda _: granted.set_result(None))
        try:
            if not ticket.granted:
                await granted
            size = self._keys_in(slots)
            if not size:
                self._coming = slots
                self._hide(slots)
                self._tell_search(slots)
                self._exchanges = self._keyspace.exchanges
        finally:
            self._executor.unlock(ticket)
            self._on_released()
        return size

    def _put(self, message: PutSlots) -> bool:
        """Store the next migrated keys, which the source has written to shared memory. O(bytes)

        After the last keys, start serving their slots. Return False if the migration must start
        over, because its deadline has passed or earlier keys may have been lost.
        """
        # A restart, flush or SWAPDB since the import began may have lost the earlier keys.
        if self._exchanges != self._keyspace.exchanges:
            return False
        self._parts.append(self._passage.read(message["place"], message["bytes"]))
        if message["cut"]:
            return True
        items = b"".join(self._parts)
        self._parts.clear()
        if self._context.search is not None:
            self._context.search.follower.add_imported(document_keys(items))
        offset = keep(self._context, items, 0)
        while offset < len(items):
            database, key, kind, data, offset = item(items, offset)
            if not self._keep_piece(database, key, kind, data):
                return False
            offset = keep(self._context, items, offset)
        if message["sealed"]:
            self._note_sealed(True)  # before checking the deadline, as in `_seal`
            if not self._is_in_time(message):
                self._note_sealed(False)
                return False
            self._show(self._coming)
            self._arrived = True
            self._tell_runner()
            self._executor.watches.take_slots(mask_of(self._coming))
            for (database, key), times in self._local_ttls.items():
                self._context.replica.local_expiry.adopt(database, key, times)
        return True

    async def _await_indexing(self, answer: int) -> int:
        """Return `answer` once the imported keys are in the search indexes.

        Delaying the reply slows down the source shard. Otherwise unindexed keys could pile up here,
        and hold up queries after the migration.
        """
        while self._context.search.follower.imported:  # noqa: ASYNC110 - the follower does no I/O
            await asyncio.sleep(STEP_SECONDS)
        return answer

    def _keep_piece(self, database: int, key: bytes, kind: int, data: bytes) -> bool:
        self._place.database = database
        if kind == Kind.GIVEN_UP:
            self._give_up_parcel()
            return True
        if kind == Kind.LOCAL_TTL:
            self._local_ttls[database, key] = TIMES.unpack(data)
            return True
        if kind == Kind.UNINDEXED:
            if self._context.search is not None:
                self._context.search.follower.omit(key, data)
            return True
        if kind == Kind.COMMANDS:
            return run_followed(self._runner, data, database, key)
        if self._parcel is None:
            self._parcel_of = database, key
            log = PieceLog(self._keyspace, database, key) if self._context.logs else None
            self._parcel = Parcel(log)
        if kind == Kind.PIECE:
            self._parcel.add(self._place, data)
            return True
        slot = (key_slot(key),)
        is_logged = self._parcel.is_logged
        self._show(slot)
        self._keyspace.clear(database, key)  # only the source counts an earlier copy's expiry
        self._parcel.put(self._place, key)
        self._hide(slot)
        if self._context.logs and not is_logged:
            self._context.propagate(as_restore(self._context, key, database), database)
        self._parcel = None
        return True

    def _give_up_parcel(self) -> None:
        """Discard a large value that was arriving in chunks from another shard, if there is one."""
        if self._parcel is None:
            return
        with self._incoming:
            self._parcel = None
        if self._context.logs:
            database, key = self._parcel_of
            # A SWAPDB may have moved the logged key to another database, or be logged later.
            is_swapped = self._exchanges != self._keyspace.exchanges
            for one in range(self._context.databases) if is_swapped else (database,):
                with self._context.effects.only(TO_AOF):
                    self._context.propagate([b"DEL", key], one)

    def _drop(self, slots: Iterable[int]) -> None:
        """Abort the import of these slots, and delete the keys received so far."""
        self._unseal()
        self._tell_search([])
        self._give_up_parcel()
        self._parts.clear()
        self._local_ttls.clear()
        self._exchanges = -1
        self._forget(slot for slot in slots if slot in self._hidden)
        if self._doomed:
            self._garbage.add(self._incoming.balance)
        self._incoming.close()

    # Both

    def own(self, owned: bytes | None) -> None:
        """Set which slots this shard owns, and start deleting the keys of those that it has lost.

        `owned` has one byte per slot, nonzero if the shard owns that slot. None means all slots.
        """
        if owned == self.owned:
            return
        before, now = (slots or ALL_SLOTS for slots in (self.owned, owned))
        self.owned = owned
        lost, won = without(before, now), without(now, before)
        # Clients are still paused, so keep what the cutover has done instead of doing it again.
        gone = self._sealed
        was_sealed = lost == mask_of(gone)
        has_arrived = won == mask_of(self._coming if self._arrived else ())
        if was_sealed and self._leaving is not None:
            self._leaving.sealed = False
        self._arrived &= not has_arrived
        self._stay()
        self._local_ttls.clear()
        self._exchanges = -1
        if not has_arrived:
            self._show(named(won))
        if not was_sealed:
            self._hide(gone := named(lost))
        self._tell_runner()
        if gone:
            if not was_sealed:  # otherwise their watches and tracking were released at the seal
                self._let_go(lost)
            self._executor.serving.leave_slots(lost, self._moved)
            self._forget(gone)
        self._executor.serve_waiters()  # send the replies queued above

    def forget_foreign(self) -> int:
        """After a load, start deleting the keys in slots that belong to other shards. O(slots)

        Return the number of slots that had such keys.
        """
        found = [
            slot
            for slot, is_kept in enumerate(self.kept or ())
            if not is_kept and self._keyspace.slot_databases(slot)
        ]
        self._garbage.add(
            sum(size for slot in found for size, *_ in measure_slot(self._keyspace, slot))
        )
        self._hide(found)
        self._forget(found)
        return len(found)

    def _has(self, key: bytes) -> bool:
        return self._keyspace.type(0, key, counted=False) is not None

    async def forget_others(self, ask_router: Callable[[ToRouter], Awaitable[Any]]) -> None:
        """After loading a snapshot, delete the keys that have since moved to another shard.

        This checks only the slots that are migrating key by key (CLUSTER SETSLOT). O(keys in those
        slots)
        """
        for slot, gives in list(self._open.items()):
            for database in self._keyspace.slot_databases(slot):
                size = self._keyspace.slot_size(database, slot)
                keys = self._keyspace.slot_keys(database, slot, size)
                for at in range(0, len(keys), KEYS_AT_ONCE):
                    some = keys[at : at + KEYS_AT_ONCE]
                    others = bytes([not gives]) * len(some)  # only keys of database 0 move
                    if not database:
                        others = await ask_router({"op": "others-keys", "slot": slot, "keys": some})
                    for key, is_others in zip(some, others, strict=True):
                        if is_others:
                            self._keyspace.clear(database, key)

    def _forget(self, slots: Iterable[int]) -> None:
        """Delete the keys of `slots` in the background.

        The slots must already be hidden from clients, because this shard does not own them.
        """
        begins = not self._doomed
        self._doomed.extend(slots)
        if begins and self._doomed:
            self._call_later(0, self._delete_some)

    def _delete_some(self) -> None:
        if self._executor.locks.has_whole:  # a rollback could restore flushed keys
            self._call_later(RETRY_SECONDS, self._delete_some)
            return
        until = time.perf_counter() + self._deleting.begin(STEP_SECONDS)
        self._runner.refresh_time()
        while self._doomed:
            with self._context.effects.only(TO_AOF), self._garbage:
                left = forget(self._context, self._doomed[0], KEYS_AT_ONCE, *self._rest)
            if left is None:
                self._hidden.discard(self._doomed.popleft())
                if self._freed is not None:
                    self._freed.set()
                    self._freed = None
            self._rest = left or (0, 0)
            if time.perf_counter() >= until:
                break
        self._deleting.end()
        if self._doomed:
            self._call_later(self._deleting.pause_seconds, self._delete_some)
        else:
            self._garbage.close()
