"""A client that waits in a blocking command whose keys are on several shards: `Wait`.

    the command is tried as an ordinary transaction; it finds nothing, and before it lets its locks
    go it leaves a place in the queues of its keys, in each shard (`register`)
    a key is made, and its turn has come: the shard locks its keys there for a transaction of the
    same id, and tells by a claim message (`claimed`)
    the whole command is tried again under that id: shards where it has its turn grant at once, the
    others if they can. If one refuses, all is let go, no turn is taken for a while (`pause`), and
    the locks are requested again.

XREAD takes nothing, so its turn locks nothing: it leaves all queues, and tries as if it came anew.

Nothing is taken before all locks are granted, and none of it for a client that has gone. The places
in the queues stay until the end, whatever ends it: a reply, the time, CLIENT UNBLOCK, the client,
or one of the shards. A claim that comes later is let go by `BlockedClients.claimed`. When this
process dies, the shards forget its places and its turns (router/control/supervisor/fence).

While one of its slots is held for a move, a wait is *displaced* and takes no turn (handover.py).
So is one whose turn comes while writes are paused, until the pause ends.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any, Final
from weakref import WeakValueDictionary

from protocol.errors import UNBLOCKED
from protocol.slots import key_slot
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.merge import null
from router.worker.transactions.shard_client import ShardLost
from router.worker.transactions.transactions import Transaction
from sessions.core.dispatcher import SHARD_AWAY
from sessions.core.session import Session
from sessions.host.barriers import Barriers

WOKEN_READERS_MAX: Final = 16
"""Clients whose XREAD is tried again at once, of those who wait for the same keys: a writer has its
turn after them, not after all."""
ABSENCE_SECONDS: Final = 0.1
"""Between two looks for a shard that can't take part now."""
POLL_SECONDS: Final = 0.02
"""Between attempts while slots are migrating, when a key can appear in either of two shards."""
PAUSED_TURN_SECONDS: Final = 0.05
"""How long a turn's locks are kept in a pause, so that a short one lets nobody overtake it."""


class Wait:
    """`args` are the command's, with what they stand for while it waits."""

    def __init__(
        self,
        blocked: BlockedClients,
        session: Session,
        args: list[bytes],
        keys: list[bytes],
        *,
        moves: bool,
        reads: bool,
    ) -> None:
        self.blocked = blocked
        self.context = blocked.context
        self.loop = blocked.host.loop
        self.session = session
        self.args = args
        self.moves = moves  # it changes more than one shard
        self.reads = reads  # and takes nothing: its turns lock nothing
        self.id = self.context.coordinator.next_id()
        self.shards: list[int] = []  # where it has places
        self.queue: tuple[int | bytes, ...] = ()  # its database, and the keys that it waits for
        self.keys = keys
        self.slots: frozenset[int] = frozenset()  # of all its keys, while it waits
        self.wanted: list[bytes] = []  # SHARDIS.WAIT's options,
        self.awaited: list[bytes] = []  # and its keys
        self.queued_ns = 0  # monotonic; a shard's queues are ordered by it
        self.is_returned = False  # it was blocked in a shard before
        self.paused = False
        self.since_ns = 0  # when its client was last blocked
        self.has_turn = False  # a shard has told so, and it has not been tried since
        self.woken_by: int | None = None  # the shard that told so last
        self.answer: bytes | None = None  # why it waits no longer
        self.lost = False  # one of the shards
        self.is_barrier = False  # a pause has to wait for its task when that does not wait
        self.changed: asyncio.Future[None] | None = None
        self.timer: asyncio.TimerHandle | None = None
        self.turn_timer: asyncio.TimerHandle | None = None  # while it has a turn in a pause
        task = asyncio.current_task()
        assert task is not None
        self.task = task
        self.asked: list[tuple[bytes, asyncio.Future[bool]]] = []  # by CLIENT UNBLOCK
        blocked.waits[self.id] = blocked.waits_by_slot[session.slot] = self

    def joins(self, keys: Iterable[bytes]) -> bool:
        """Whether it comes anew, and others of this worker wait for the same keys."""
        return not self.shards and self.blocked.queues[self.session.database, *keys] > 0

    # The transaction that tries

    async def register(
        self, transaction: Transaction, wanted: list[bytes], keys: list[bytes], timeout_ms: int
    ) -> None:
        """Join the wait queues of these keys, if it has not, while the transaction holds them."""
        if self.shards:
            return
        self.begin(wanted, keys, timeout_ms, time.monotonic_ns())
        if places := self.take_places():
            await transaction.run([(at, [b"SHARDIS.WAIT", *words]) for at, words in places.items()])

    def begin(
        self, wanted: list[bytes], keys: list[bytes], timeout_ms: int, queued_ns: int
    ) -> None:
        """Note what it waits for, and start its timeout."""
        self.wanted, self.awaited, self.queued_ns = wanted, keys, queued_ns
        self.slots = frozenset(map(key_slot, self.keys))
        if timeout_ms and self.timer is None:
            self.timer = self.loop.call_later(timeout_ms / 1000, self.stop, null(self.session.resp))

    def take_places(self) -> dict[int, list[bytes]]:
        """SHARDIS.WAIT's arguments by shard, for the caller to send. It leaves all other shards."""
        if self.context.dispatcher.open_slots is not None:
            self.put_off(POLL_SECONDS)
            return {}
        places: dict[int, list[bytes]] = {}
        for key in dict.fromkeys(self.awaited):
            shard = self.context.shard_client.shard_of(key)
            places.setdefault(shard, [*self.wanted, b"KEYS"]).append(key)
        for shard in self.shards:
            if shard not in places:
                self.context.dispatcher.send_turn(shard, self.id, True)
        if not self.shards:
            self.queue = (self.session.database, *self.awaited)
            self.blocked.queues[self.queue] += 1
        self.shards = sorted(places)
        return places

    def pause(self, transaction: Transaction, granted: Iterable[int]) -> None:
        """It will wait for locks, and so must not be given turns, which are locks, elsewhere."""
        for shard in self.shards:
            if shard in granted:
                transaction.tell([(shard, [b"SHARDIS.TURN", b"PAUSE"])])
            else:
                self.context.dispatcher.send_turn(shard, self.id, False)
        self.paused = bool(self.shards)

    def before_release(self, transaction: Transaction) -> None:
        """An attempt has ended: with it the pause, so that what came meanwhile counts."""
        if self.paused:
            self.paused = False
            transaction.tell([(shard, [b"SHARDIS.TURN", b"RESUME"]) for shard in self.shards])

    # What happens meanwhile

    async def turn(self) -> bytes | None:
        """Wait for the next turn; or the reply that ends the waiting. Raises ShardLost."""
        self.blocked.begin_waiting(self)
        try:
            while True:
                if self.lost:
                    raise ShardLost
                if self.answer is not None:
                    return self.answer
                for answer, future in self.asked:
                    if not future.done():
                        future.set_result(True)
                        return answer
                self.hold()
                if self.has_turn and self in self.blocked.displaced:
                    self._decline()
                if self.has_turn and self.is_postponed:
                    if self.turn_timer is None:
                        self.turn_timer = self.loop.call_later(PAUSED_TURN_SECONDS, self._step_back)
                elif self.has_turn:
                    if self.reads:
                        self.leave()  # it tries like one that comes anew
                    self.has_turn = False
                    return None
                self.changed = self.loop.create_future()
                await self.changed
        finally:
            self.changed = None
            if self.turn_timer is not None:
                self.turn_timer.cancel()
                self.turn_timer = None
            self.blocked.end_waiting(self)

    def _change(self) -> None:
        if self.changed is not None and not self.changed.done():
            self.changed.set_result(None)

    # Pauses

    @property
    def is_postponed(self) -> bool:
        """A pause does not wait for blocked clients, so they must not write until it ends."""
        return self.blocked.is_paused and not self.reads

    def _step_back(self) -> None:
        """The pause goes on: unlock the keys for readers, but stay in line."""
        self.turn_timer = None
        if self.has_turn and self.is_postponed:
            self.blocked.displaced.setdefault(self, True)
            self._decline()

    def pause_ended(self) -> None:
        if self.has_turn:
            self._change()

    # Keys that change their shard

    @property
    def is_held(self) -> bool:
        held = self.blocked.held
        return held is not None and any(held[slot] for slot in self.slots)

    def hold(self) -> None:
        """If one of its slots is held, take no turn. It keeps its places in shards that stay."""
        held = self.blocked.held
        if held is not None and self.is_held and self not in self.blocked.displaced:
            self.blocked.displaced[self] = False
            if any(held[slot] == SHARD_AWAY for slot in self.slots):
                self.leave()

    def _decline(self) -> None:
        """Release a turn. Those behind it in line wait until it is resumed."""
        for shard in self.shards:
            self.context.dispatcher.send_turn(shard, self.id, False)
        self.woken_by = None
        self.has_turn = False

    def leave(self) -> None:
        """Leave the queues, and any turn."""
        for shard in self.shards:
            self.context.dispatcher.send_turn(shard, self.id, True)
        if self.shards:
            self.blocked.queues[self.queue] -= 1
            if not self.blocked.queues[self.queue]:
                del self.blocked.queues[self.queue]
        self.shards = []
        self.woken_by = None
        self.paused = self.has_turn = False

    def put_off(self, seconds: float = ABSENCE_SECONDS) -> None:
        """Leave the queues, and try again a little later."""
        self.leave()
        self.loop.call_later(seconds, self.claimed)

    def as_reader(self) -> asyncio.Semaphore:
        """To be held while it reads again: the places of those who wait for the same keys."""
        places = asyncio.Semaphore(WOKEN_READERS_MAX)
        return self.blocked.woken_readers.setdefault(self.queue, places)

    def claimed(self) -> None:
        """A shard has locked its keys for it."""
        self.has_turn = True
        self._change()

    def stop(self, answer: bytes) -> None:
        """It is answered this unless an attempt that is under way finds something."""
        self.answer = answer
        self._change()

    def lose(self, shard: int) -> None:
        """A shard has died."""
        if shard in self.shards:
            self.lost = True
            self._change()

    def unblock(self, error: bool) -> asyncio.Future[bool]:
        """CLIENT UNBLOCK: whether that was what has ended it."""
        future: asyncio.Future[bool] = self.loop.create_future()
        self.asked.append((b"-%b\r\n" % UNBLOCKED if error else null(self.session.resp), future))
        self._change()
        return future

    def end(self) -> None:
        """It waits no more: leave the queues, and any turn."""
        self.blocked.waits.pop(self.id, None)
        self.blocked.displaced.pop(self, None)
        self.blocked.waits_by_slot.pop(self.session.slot, None)
        if self.timer is not None:
            self.timer.cancel()
        for _, future in self.asked:
            if not future.done():
                future.set_result(False)
        if self.is_postponed and self.shards:  # a turn may still be in flight
            self._decline()  # if it left now, a shard would serve the next client in line
            self.blocked.leaving.append(self)
        else:
            self.leave()


class BlockedClients:
    """All `Wait`s of a worker. `barriers` is the host's set of tasks in flight on shards."""

    def __init__(
        self, host: Barriers, context: TransactionContext, barriers: set[asyncio.Task[None]]
    ) -> None:
        self.host = host
        self.context = context
        self.barriers = barriers
        self.tasks: dict[asyncio.Task[Any], Wait] = {}  # blocked now, rather than retrying
        self.waits: dict[int, Wait] = {}  # by transaction id
        self.waits_by_slot: dict[int, Wait] = {}  # by their session's slot
        self.queues: Counter[tuple[int | bytes, ...]] = Counter()  # how many wait for the same keys
        self.woken_readers: WeakValueDictionary[object, asyncio.Semaphore] = WeakValueDictionary()
        self.held: bytes | None = None  # slots paused for a migration, a byte for each
        self.displaced: dict[Wait, bool] = {}  # whether each has been requeued
        self.on_released: Callable[[], object] = lambda: None  # displaced waits may go on
        self.is_paused = False  # writes are
        self.leaving: list[Wait] = []  # ended in this pause, and still in the shards' queues

    def set_paused(self, is_paused: bool) -> None:
        was_paused, self.is_paused = self.is_paused, is_paused
        if was_paused and not is_paused:
            while self.leaving:
                self.leaving.pop().leave()
            for wait in self.tasks.values():
                wait.pause_ended()
            if self.displaced:
                self.on_released()

    def begin_waiting(self, wait: Wait) -> None:
        """Mark the client blocked, so CLIENT PAUSE and shutdown do not wait for it."""
        wait.session.begin_waiting()
        self.host.schedule_flush()
        task = wait.task
        wait.is_barrier = task in self.barriers
        self.barriers.discard(task)
        self.host.tasks.discard(task)
        self.tasks[task] = wait
        wait.since_ns = time.perf_counter_ns()

    def end_waiting(self, wait: Wait) -> None:
        """It goes on, or has ended."""
        session = wait.session
        session.waits_for_keys = False
        blocked_ns = time.perf_counter_ns() - wait.since_ns
        self.host.blocked_ns[session] = self.host.blocked_ns.get(session, 0) + blocked_ns
        task = wait.task
        del self.tasks[task]
        if wait.is_barrier:
            self.barriers.add(task)
        self.host.tasks.add(task)

    def input_ended(self, session: Session) -> None:
        """A client sends no more: as in Redis it waits no longer, either."""
        wait = self.waits_by_slot.get(session.slot)
        if wait is not None:
            if session.waits_for_keys:
                session.forget_input()
            wait.stop(b"")

    def unblock(self, session: Session, error: bool) -> asyncio.Future[bool]:
        """CLIENT UNBLOCK of one that waits: whether that is what ends it."""
        return self.waits_by_slot[session.slot].unblock(error)

    def claimed(self, shard: int, id: int) -> None:
        """Wake the command this shard reserved keys for. If it is gone, release the locks."""
        wait = self.waits.get(id)
        if wait is not None:
            wait.woken_by = shard if shard in wait.shards else None
            wait.claimed()
            return
        self.context.dispatcher.send_turn(shard, id, False)

    def hold(self, slots: bytes | None) -> None:
        """Let nobody have a turn for keys of slots that change their shard, until they have."""
        self.held = slots
        if slots is not None:
            for wait in self.tasks.values():  # not those that are being tried
                if wait.is_held:
                    self.displaced.pop(wait, None)
                    wait.hold()
        if self.displaced:
            self.on_released()

    def take_over(self, wait: Wait) -> None:
        """Queue a command that was blocked in a shard, once its slots are no longer held."""
        wait.is_returned = True
        wait.hold()
        self.displaced[wait] = False
        if not wait.is_held:
            self.on_released()

    def lose(self, shard: int) -> None:
        """Fail the commands that are blocked on a shard that has died."""
        for wait in list(self.waits.values()):
            wait.lose(shard)
        for wait in self.leaving:
            if shard in wait.shards:  # which may be gone when the pause ends
                wait.leave()
