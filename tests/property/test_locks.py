"""Compares a shard's locks with a model in which a request waits for earlier conflicting ones."""

from __future__ import annotations

from random import Random

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from shards.execution.state.locks import ALONE, CHANGES, READS_ALL, SHARES, Locks, Ticket
from shards.keyspace.keyspace import Keyspace
from tests.support.soak import scaled

KEYS = st.integers(0, 7).map(lambda number: b"k%d" % number)
MANY = [b"of many %d" % number for number in range(150)]
AGREE = {
    frozenset(modes)
    for modes in ((SHARES,), (CHANGES,), (SHARES, CHANGES), (SHARES, READS_ALL), (READS_ALL,))
}


class LockMachine(RuleBasedStateMachine):
    """Requests and releases a shard's locks at random, and checks which requests are granted."""

    def __init__(self) -> None:
        super().__init__()
        self.locks = Locks(Keyspace(1, bytes(16), 1))
        # The model: a (ticket, keys, mode) for each lock request, oldest first.
        # `keys` maps each key to True for an exclusive lock, or False for a shared one.
        # `mode` locks the whole shard, such as READS_ALL for KEYS or ALONE for FLUSHALL.
        self.tickets: list[tuple[Ticket, dict[bytes, bool], int]] = []

    def granted(self, position: int) -> bool:
        """Return whether the lock request `self.tickets[position]` should have been granted."""
        _, wants, _ = self.tickets[position]
        # Its key locks must not conflict with those of any earlier request.
        for _, others, _ in self.tickets[:position]:
            if any(key in others and (alone or others[key]) for key, alone in wants.items()):
                return False
        # The shard-wide modes of this request and all earlier ones must be pairwise compatible.
        held: list[int] = []
        for _, _, mode in self.tickets[: position + 1]:
            if not all(frozenset((mode, other)) in AGREE for other in held):
                return False
            held.append(mode)
        return True

    def all_granted(self) -> list[Ticket]:
        return [one for at, (one, _, _) in enumerate(self.tickets) if self.granted(at)]

    def ask(self, wants: dict[bytes, bool], mode: int) -> None:
        ticket = self.locks.ticket(wants, mode, None)
        self.tickets.append((ticket, wants, mode))
        assert self.locks.request(ticket) == self.granted(len(self.tickets) - 1)

    @rule(
        wants=st.dictionaries(KEYS, st.booleans(), max_size=6),
        mode=st.sampled_from([SHARES, SHARES, CHANGES, CHANGES, CHANGES, READS_ALL, ALONE]),
    )
    def request(self, wants: dict[bytes, bool], mode: int) -> None:
        self.ask(wants, mode)

    @rule(alone=st.booleans())
    def request_many(self, alone: bool) -> None:
        self.ask(dict.fromkeys(MANY, alone), CHANGES)

    @precondition(lambda self: self.tickets)
    @rule(chance=st.randoms(use_true_random=False), keys=st.sets(KEYS, max_size=6))
    def extend(self, chance: Random, keys: set[bytes]) -> None:
        """Try to add exclusive locks on `keys` to a random lock request that is already granted.

        The attempt never waits. It must fail if there is any conflict.
        """
        granted = [at for at in range(len(self.tickets)) if self.granted(at)]
        at = chance.choice(granted)
        ticket, wants, mode = self.tickets[at]
        others = [one for place, one in enumerate(self.tickets) if place != at]
        are_free = all(
            wants[key] if key in wants else not any(key in other for _, other, _ in others)
            for key in keys
        )
        modes_agree = all(frozenset((CHANGES, one)) in AGREE for _, _, one in self.tickets)
        done = self.locks.extend(
            ticket, self.locks.ticket(dict.fromkeys(keys, True), CHANGES, None)
        )
        holds_all = mode == CHANGES and all(wants.get(key) for key in keys)
        assert done == (mode == ALONE or holds_all or (are_free and modes_agree))
        if done and mode != ALONE:
            self.tickets[at] = ticket, wants | dict.fromkeys(keys, True), CHANGES

    @rule(chance=st.randoms(use_true_random=False))
    def release(self, chance: Random) -> None:
        if self.tickets:
            before = self.all_granted()
            ticket, _, _ = self.tickets.pop(chance.randrange(len(self.tickets)))
            after = self.locks.release(ticket)
            assert {*after} == {*self.all_granted()} - {*before}
            assert len({*after}) == len(after)

    @invariant()
    def what_is_granted_is_right(self) -> None:
        self.locks.check([ticket for ticket, _, _ in self.tickets])
        assert [one for one, _, _ in self.tickets if one.granted] == self.all_granted()
        for key in (b"k0", b"k7", MANY[0]):
            assert self.locks.is_locked(key) == any(key in wants for _, wants, _ in self.tickets)


TestLocks = LockMachine.TestCase
TestLocks.settings = settings(max_examples=scaled(20, 60), stateful_step_count=40, deadline=None)
