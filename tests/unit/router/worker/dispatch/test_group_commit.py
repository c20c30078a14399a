"""Tests how a worker groups its clients' writes to share an fsync under `appendfsync always`.

The shard and the clock are fakes.
"""

from __future__ import annotations

from tests.support.envelopes import replies
from tests.support.rig import Client, Rig, reply_to

SYNC_NS = 1_000_000
"""How long the shard takes to fsync and reply."""


class Disk:
    """A test rig with one worker, its clients, and a fake shard that replies after each fsync."""

    def __init__(self, clients: int) -> None:
        self.now = 0
        self.rig = Rig(1)
        self.rig.dispatcher.batch_bytes_kept_max = 8192
        self.rig.dispatcher.clock = lambda: self.now
        self.clients = [self.rig.client() for _ in range(clients)]
        self.position = 0
        for _ in range(2):  # so that the worker sees that replies wait for an fsync
            self.write(self.clients[0])
            assert self.sync() == 1
        self.rig.flushes_later = 0

    def write(self, *clients: Client) -> None:
        """Send a SET from each client, each in a separate event loop iteration."""
        for client in clients:
            self.rig.send(client, ["SET", "key", "value"])

    def sync(self) -> int:
        """Reply to all pending requests after one fsync, and return how many there were."""
        runs = self.rig.shards[0].runs()
        self.now += SYNC_NS
        self.position += 100
        parts = [reply_to(run, b"+OK\r\n") for run in runs]
        self.rig.shards[0].link.post(replies(1, parts, self.position))
        self.rig.tick()
        return len(runs)


def test_two_groups_of_clients_become_one() -> None:
    disk = Disk(10)
    disk.write(*disk.clients)
    assert disk.sync() == 1  # the first write had nothing to wait for
    disk.write(disk.clients[0])
    assert disk.sync() == 10
    for _ in range(3):
        disk.write(*disk.clients)
        assert disk.sync() == 10


def test_two_groups_stay_two_if_all_take_longer_to_come_than_a_sync() -> None:
    disk = Disk(10)
    first, second = disk.clients[:5], disk.clients[5:]
    disk.write(*first)
    assert disk.sync() == 1
    disk.write(first[0])
    disk.write(*second)
    assert disk.sync() == 5
    disk.write(*first[:2])
    assert disk.rig.shards[0].runs() == []
    disk.now += SYNC_NS // 2  # half of the clients should have written by now
    disk.rig.tick()
    assert disk.sync() == 7


def test_a_message_that_answers_nobody_is_no_reason_to_wait() -> None:
    """Regression: a shard's message with no replies made the worker divide by zero.

    A shard sends such an empty message when it accepts a request whose large value has not arrived
    yet.
    """
    disk = Disk(2)
    disk.write(disk.clients[0])
    assert len(disk.rig.shards[0].runs()) == 1
    disk.rig.shards[0].link.post(replies(1, [], disk.position + 100))
    disk.rig.tick()
    disk.write(disk.clients[1])
    assert len(disk.rig.shards[0].runs()) == 1


def test_a_lone_client_never_waits() -> None:
    disk = Disk(1)
    for _ in range(5):
        disk.write(*disk.clients)
        assert disk.sync() == 1
    assert disk.rig.flushes_later == 0


def test_a_client_that_does_not_come_is_not_waited_for_long() -> None:
    disk = Disk(3)
    disk.write(*disk.clients)
    disk.sync()
    disk.write(disk.clients[0])
    assert disk.sync() == 3
    disk.write(*disk.clients[:2])
    disk.rig.tick()
    assert disk.rig.shards[0].runs() == []
    assert disk.rig.flushes_later
    disk.now += 2 * SYNC_NS
    disk.rig.tick()
    assert disk.sync() == 2


def test_who_has_waited_in_vain_tries_that_less_and_less_often() -> None:
    """If delaying writes to share an fsync does not help, a worker tries it less and less often."""
    disk = Disk(3)
    # Delaying never helps here: each group of clients writes only after the other has its replies.
    here, there = disk.clients[:1], disk.clients[1:]
    disk.write(*here)
    disk.write(*there)
    waits = []
    for number in range(1, 41):
        assert disk.sync() == len(here)
        if disk.rig.flushes_later:
            waits.append(number)
            disk.rig.flushes_later = 0
            disk.now += 2 * SYNC_NS
            disk.rig.tick()
        disk.write(*here)
        here, there = there, here
    assert waits == [1, 3, 7, 15, 31]


def test_a_slow_command_is_no_slow_disk() -> None:
    disk = Disk(2)
    disk.write(*disk.clients)
    disk.now += 60_000_000_000
    disk.sync()
    disk.sync()
    disk.write(disk.clients[0])
    disk.now += 20_000_000
    disk.rig.tick()
    assert disk.sync() == 1


def test_with_several_shards_nobody_waits() -> None:
    rig = Rig(2)
    rig.dispatcher.batch_bytes_kept_max = 8192
    clients = [rig.client() for _ in range(2)]
    for position in range(1, 6):
        for client in clients:
            rig.send(client, ["SET", rig.key(0), "v"])
        for _ in range(2):
            runs = rig.shards[0].runs()
            assert len(runs) == 1
            rig.shards[0].link.post(replies(1, [reply_to(runs[0], b"+OK\r\n")], position))
            rig.tick()
    assert rig.flushes_later == 0
