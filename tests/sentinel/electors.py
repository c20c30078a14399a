"""Models of a primary and its replicas that use the real min-sync-replicas election rules.

A server's data is a list of writes. `Ledger` checks that each new primary starts with every write
that an earlier primary acknowledged.
"""

from __future__ import annotations

import itertools

from replication.election.ballot import NONE, Ballot, choose
from replication.election.elector import Elector, Offer, Point, promise_at_start


class Ledger:
    def __init__(self):
        self.ids = itertools.count()
        self.told = {}  # by epoch: the longest list of writes that a client has seen
        self.starts = {}  # by epoch: the writes that its primary started with

    def tell(self, epoch, log):
        if len(log) > len(self.told.get(epoch, ())):
            self.told[epoch] = log
            self._check([epoch], self.starts)

    def start(self, epoch, log):
        assert epoch not in self.starts, "two primaries in one epoch"
        self.starts[epoch] = log
        self._check(self.told, [epoch])

    def _check(self, told, starts):
        for earlier, later in itertools.product(told, starts):
            log = self.told[earlier]
            assert later <= earlier or self.starts[later][: len(log)] == log, "a write was lost"


class Node:
    def __init__(self, ledger, members=3):
        self.ledger, self.members = ledger, members
        self.log, self.priority, self.is_durable = (), 100, False
        self.elector, self.led, self.stored_epoch = Elector(), NONE, NONE
        self.stored_promise = NONE
        self.restart(0, 0)

    def restart(self, kept, voted):
        """Simulate a restart after which the node has only its first `kept` writes.

        `kept=None` simulates a wiped disk. `voted` is the number of the sentinels' latest election,
        or None if the caller will `inform` the node later.
        """
        self.stored_epoch = max(self.stored_epoch, self.ballot().epoch) if self.log else NONE
        if kept is None:  # a wiped disk loses the stored election epochs too
            self.stored_epoch = self.led = self.stored_promise = NONE
        self.log, self.replid = self.log[: kept or 0], str(next(self.ledger.ids))
        self.elector, self.source, self.is_primary = Elector(), None, False
        if voted is not None:
            self.inform(0, voted)

    def inform(self, elected, voted):
        elected = max(elected, self.stored_epoch)
        self.elector.learn(promise_at_start(self.stored_promise, elected, voted))
        self.stored_promise = self.elector.promised

    def crash_shard(self):
        self.log, self.replid = self.log[::2], str(next(self.ledger.ids))
        self.source, self.is_primary, self.stored_epoch = None, False, NONE
        self.elector.lose()

    @property
    def at(self):
        return Point(self.replid, len(self.log))

    def ballot(self):
        stored = Ballot(
            self.members,
            epoch=self.stored_epoch,
            offset=len(self.log),
            priority=self.priority,
            has_led=self.led == self.stored_epoch,
            is_durable=self.is_durable,
            has_keys=bool(self.log),
        )
        return self.elector.ballot(stored, self.at)

    def write(self):
        if self.is_primary:
            self.log += (next(self.ledger.ids),)

    def follow(self, primary, full=False):
        offer = primary.ballot()
        if primary is self or not offer.is_serving or not self.elector.accepts(offer.epoch):
            return False
        full |= primary.log[: len(self.log)] != self.log
        self.elector.follow(Offer(offer.epoch, offer.since, primary.at), self.at, is_full=full)
        self.source, self.replid, self.is_primary = primary, primary.replid, False
        self.log = primary.log if full else self.log
        return True

    @property
    def is_linked(self):
        return bool(self.source and self.source.is_primary and self.source.replid == self.replid)

    def receive(self, count=1):
        """Replicate up to `count` more of the primary's writes, and acknowledge them."""
        if self.is_linked:
            self.log = self.source.log[: len(self.log) + count]
            # The replica's writes count as acknowledged to clients, but only once it has caught up
            # with those that the primary had when it was elected.
            if len(self.log) >= len(self.ledger.starts[epoch := self.source.led]):
                self.ledger.tell(epoch, self.log)

    def promise(self, epoch, leader="leader"):
        if not self.elector.promise(epoch, leader):
            return None
        if self.elector.promised == epoch:
            self.source, self.is_primary = None, False
        self.stored_promise = self.elector.promised
        self.elector.report(epoch, self.at)
        return self.ballot()

    def lead(self, epoch):
        if not self.elector.lead(epoch):
            return False
        self.replid, self.source, self.is_primary = str(next(self.ledger.ids)), None, True
        self.led = self.stored_epoch = epoch
        self.ledger.start(epoch, self.log)
        return True


class Trio:
    """Replicated servers that elect a primary, in steps that the test can run in any order.

    There are three by default. `nodes[0]` starts as the primary, elected in epoch 1.
    """

    def __init__(self, members=3):
        self.ledger, self.voted, self.ballots = Ledger(), 0, {}
        self.nodes = [Node(self.ledger, members) for _ in range(members)]
        assert self.elect(*self.nodes) is self.nodes[0]
        for node in self.nodes[1:]:
            node.follow(self.nodes[0])

    def begin(self):
        self.voted += 1
        self.ballots[self.voted] = {}
        return self.voted

    def ask(self, epoch, node):
        if epoch in self.ballots and (ballot := node.promise(epoch)):
            self.ballots[epoch][node] = ballot

    def finish(self, epoch):
        """Finish election number `epoch`: choose the winner from its ballots and promote it.

        Return the new primary, or None if there is no winner or the winner refuses to lead.
        """
        if winner := choose(self.ballots.get(epoch, {}), self.nodes[0]):
            del self.ballots[epoch]
            return winner if winner.lead(epoch) else None
        return None

    def elect(self, *nodes):
        epoch = self.begin()
        for node in nodes:
            self.ask(epoch, node)
        return self.finish(epoch)
