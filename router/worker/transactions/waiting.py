"""A client that waits in a blocking command whose keys are on several shards: `Wait`.

    the command is tried as an ordinary transaction; it finds nothing, and before it lets its locks
    go it leaves a place in the queues of its keys, in each shard (`register`)
    a key is made, and its turn has come: the shard locks its keys there for a transaction of the
    same id, and tells by a claim message (`claimed`)
    the whole command is tried again under that id: shards where it has its turn grant at once, the
    others if they can. If one refuses, all is let go, no turn is taken for a while (`pause`), and
    the locks are asked for in the order of shards.

XREAD takes nothing, so its turn locks nothing: it leaves all queues, and tries as if it came anew.

Nothing is taken before all locks are granted, and none of it for a client that has gone. The places
in the queues stay until the end, whatever ends it: a reply, the time, CLIENT UNBLOCK, the client,
or one of the shards. A claim that comes later is let go by `Host.claimed`. When this process dies,
the shards forget its places and its turns (router/control/supervisor/fence).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from protocol.errors import UNBLOCKED
from protocol.slots import key_slot
from router.worker.transactions.transactions import ShardLost, Transaction

if TYPE_CHECKING:
    from router.worker.host import Host
    from sessions.core.session import Session


WOKEN_READERS_MAX: Final = 16
"""Clients whose XREAD is tried again at once, of those who wait for the same keys: a writer has its
turn after them, not after all."""
ABSENCE_SECONDS: Final = 0.1
"""Between two looks for a shard that can't take part now."""


class Wait:
    """`args` are the command's, with what they stand for while it waits; `keys` says where its keys
    are among them, also those that it does not wait for.
    """

    def __init__(
        self,
        host: Host,
        session: Session,
        args: list[bytes],
        *,
        moves: bool,
        reads: bool = False,
        keys: Iterable[int] = (),
    ) -> None:
        self.host = host
        self.session = session
        self.args = args
        self.moves = moves  # something from one shard to another
        self.reads = reads  # and takes nothing: its turns lock nothing
        self.id = host.coordinator.next_id()
        self.shards: list[int] = []  # where it has places
        self.queue: tuple[int | bytes, ...] = ()  # its database, and the keys that it waits for
        self.keys = keys
        self.slots: frozenset[int] = frozenset()  # of all its keys, while it waits
        self.paused = False
        self.since_ns = 0  # when its client was last blocked
        self.has_turn = False  # a shard has told so, and it has not been tried since
        self.is_put_off = False  # it has no places, and is tried again soon
        self.answer: bytes | None = None  # why it waits no longer
        self.lost = False  # one of the shards
        self.in_vain = null(session.resp)  # the reply when its time is up
        self.is_barrier = False  # a pause has to wait for its task when that does not wait
        self.changed: asyncio.Future[None] | None = None
        self.timer: asyncio.TimerHandle | None = None
        task = asyncio.current_task()
        assert task is not None
        self.task = task
        self.asked: list[tuple[bytes, asyncio.Future[bool]]] = []  # by CLIENT UNBLOCK
        host.waits[self.id] = host.waits_by_slot[session.slot] = self
        host.coordinator.holders += 1

    @property
    def registered(self) -> bool:
        """Whether it has places in queues."""
        return bool(self.shards)

    def joins(self, keys: Iterable[bytes]) -> bool:
        """Whether it comes anew, and others of this worker wait for the same keys."""
        return not self.shards and self.host.queues[self.session.database, *keys] > 0

    # The transaction that tries

    async def register(
        self,
        transaction: Transaction,
        wanted: bytes,
        keys: Iterable[bytes],
        timeout_ms: int,
        *,
        group: bytes | None = None,
    ) -> None:
        """Leave places in queues, the first time, before the transaction lets its locks go.

        group: XREADGROUP's, which is told as well when a key goes.
        """
        if self.shards:
            return
        groups: dict[int, list[bytes]] = {}
        for key in dict.fromkeys(keys):
            groups.setdefault(self.host.shard_of(key), []).append(key)
        self.slots = frozenset(key_slot(self.args[at]) for at in self.keys)
        if self.timer is None:  # else it has had places before, in other shards
            self.limit(timeout_ms, self.in_vain)
        self.shards = sorted(groups)
        self.queue = (transaction.database, *keys)
        self.host.queues[self.queue] += 1
        if self.moves:
            self.host.begin_moving()
        readers = [] if group is None else [b"GROUP", group]
        await transaction.together(
            transaction.hop(shard, (0, [[b"SHARDIS.WAIT", wanted, *readers, b"KEYS", *names]]))
            for shard, names in groups.items()
        )

    def limit(self, timeout_ms: int, in_vain: bytes) -> None:
        """Wait for so long, 0: for ever, and then be answered this."""
        self.in_vain = in_vain
        if timeout_ms:
            self.timer = self.host.loop.call_later(timeout_ms / 1000, self.stop, in_vain)

    def pause(self, transaction: Transaction, granted: Iterable[int]) -> None:
        """It will wait for locks, and so must not be given turns, which are locks, elsewhere."""
        for shard in self.shards:
            if shard in granted:
                words = [b"SHARDIS.TURN", b"PAUSE"]
                transaction.last_words.setdefault(shard, []).append(words)
            else:
                self.host.dispatcher.send_turn(shard, self.id, False)
        self.paused = bool(self.shards)

    def before_release(self, transaction: Transaction) -> None:
        """An attempt has ended: with it the pause, so that what came meanwhile counts."""
        if self.paused:
            self.paused = False
            for shard in self.shards:
                transaction.last_words.setdefault(shard, []).append([b"SHARDIS.TURN", b"RESUME"])

    # What happens meanwhile

    async def turn(self) -> bytes | None:
        """Wait for the next turn; or the reply that ends the waiting. Raises ShardLost."""
        self.host.begin_waiting(self)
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
                if self.has_turn and self._is_held:
                    self.leave()
                if self.has_turn:
                    if self.reads:
                        self.leave()  # it tries like one that comes anew
                    self.has_turn = self.is_put_off = False
                    return None
                self.changed = self.host.loop.create_future()
                await self.changed
        finally:
            self.changed = None
            self.host.end_waiting(self)

    def _change(self) -> None:
        if self.changed is not None and not self.changed.done():
            self.changed.set_result(None)

    # Keys that change their shard

    @property
    def _is_held(self) -> bool:
        held = self.host.held
        return held is not None and any(held[slot] for slot in self.slots)

    def hold(self) -> None:
        """Some slots change their shard: if they are its own, it has no turn until they have."""
        if self._is_held and self.changed is not None:  # else it is being tried, and ends that
            self.leave()

    def settle(self) -> None:
        """They have, or not: wait for them where they are now. `hold` came before."""
        if self._is_held:
            self.leave()
            self.has_turn = True
            self._change()

    def leave(self) -> None:
        """Leave the queues, and any turn."""
        for shard in self.shards:
            self.host.dispatcher.send_turn(shard, self.id, True)
        if self.moves and self.shards:
            self.host.end_moving()
        if self.shards:
            self.host.queues[self.queue] -= 1
            if not self.host.queues[self.queue]:
                del self.host.queues[self.queue]
        self.shards = []
        self.paused = self.has_turn = False

    def put_off(self) -> None:
        """A shard that it needs can take part in nothing now: try again a little later."""
        self.leave()
        self.is_put_off = True
        self.host.loop.call_later(ABSENCE_SECONDS, self.claimed)

    def as_reader(self) -> asyncio.Semaphore:
        """To be held while it reads again: the places of those who wait for the same keys."""
        places = asyncio.Semaphore(WOKEN_READERS_MAX)
        return self.host.woken_readers.setdefault(self.queue, places)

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
        future: asyncio.Future[bool] = self.host.loop.create_future()
        self.asked.append((b"-%b\r\n" % UNBLOCKED if error else self.in_vain, future))
        self._change()
        return future

    def end(self) -> None:
        """It waits no more: leave the queues, and any turn."""
        if self.host.waits.pop(self.id, None) is not None:
            self.host.coordinator.holders -= 1
        self.host.waits_by_slot.pop(self.session.slot, None)
        if self.timer is not None:
            self.timer.cancel()
        for _, future in self.asked:
            if not future.done():
                future.set_result(False)
        self.leave()


def null(resp: int) -> bytes:
    return b"*-1\r\n" if resp == 2 else b"_\r\n"
