"""The model of the checking workload: a few hot accounts, whose writes depend on each other.

Every write appends its token to the log of each account that it uses. The logs therefore give the
order of the writes that survived, and replaying those must reproduce every reply and the data. A
write that was built on a lost one shows up as a difference.
"""

from __future__ import annotations

import bisect
import itertools
from collections import Counter
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter

from tests.checking.ledger import Write


@dataclass
class Payment:
    """Adds `amount` to the last account, and takes it from the first if there are two."""

    write: Write
    accounts: tuple[int, ...]
    amount: int
    is_conditional: bool = False  # the amount is 0 if the payer has less than the payee
    moves_coin: bool = False  # a random one of the payer's, or else a new one
    reply: list[tuple[int, float]] | None = None  # each account's log length and balance


@dataclass
class Account:
    log: list[str]
    balance: float
    coins: list[str]


Audit = dict[int, tuple[str | None, float]]
"""One atomic read of some accounts: the last token and the balance of each."""


def replay(accounts: list[Account], payments: dict[str, Payment], audits: list[Audit]) -> None:
    """Assert that one order of the surviving payments explains the replies, audits and data."""
    found = Counter((token, at) for at, account in enumerate(accounts) for token in account.log)
    survivors = {token: payments[token] for token, _ in found}
    for token, payment in survivors.items():
        counts = [found[token, at] for at in payment.accounts]
        assert set(counts) == {1}, f"torn or repeated: {token} ran {counts} times"
    # Whether an audit may have seen a lost write is for the ledger to judge.
    audits = [one for one in audits if all(not t or t in survivors for t, _ in one.values())]
    lengths, balances, coins = Counter(), Counter(), Counter()
    for node in _order(accounts, survivors, audits):
        if isinstance(node, int):
            for at, (token, balance) in audits[node].items():
                assert balance == balances[at], f"a read saw {balance} after {token}"
        elif payment := survivors.get(node):
            _apply(payment, balances, coins)
            lengths.update(payment.accounts)
            expected = [(lengths[at], balances[at]) for at in payment.accounts]
            assert payment.reply in (None, expected), (
                f"built on a lost write: {node} got {payment.reply}, but the logs give {expected}"
            )
    for at, account in enumerate(accounts):
        stored, expected = (account.balance, len(account.coins)), (balances[at], coins[at])
        assert stored == expected, (
            f"built on a lost write: account {at} has {stored}, but its log gives {expected}"
        )
    owned = [coin for account in accounts for coin in account.coins]
    assert len(survivors.keys() & owned) == len(owned), "a coin is duplicated, or was never made"


def _apply(payment: Payment, balances: Counter, coins: Counter) -> None:
    payer, payee = payment.accounts[0], payment.accounts[-1]
    if not (payment.is_conditional and balances[payer] < balances[payee]):
        balances[payee] += payment.amount
        balances[payer] -= payment.amount * (payer != payee)
    if payment.moves_coin:
        coins[payer] = max(coins[payer] - 1, 0)
        coins[payee] += 1


def _order(accounts: list[Account], survivors: dict[str, Payment], audits: list[Audit]) -> list:
    """Sort tokens, audit indexes and (time,) tuples by the logs, and payments by real time too."""
    graph, successors = TopologicalSorter(), {}
    for at, account in enumerate(accounts):
        for earlier, later in itertools.pairwise([None, *account.log]):
            graph.add(later, earlier)
            successors[at, earlier] = later
    for index, audit in enumerate(audits):
        for at, (token, _) in audit.items():
            graph.add(index, token)
            if (at, token) in successors:
                graph.add(successors[at, token], index)
    times = sorted({payment.write.answered for payment in survivors.values()})
    for earlier, later in itertools.pairwise(times):
        graph.add((later,), (earlier,))
    for token, payment in survivors.items():
        graph.add((payment.write.answered,), token)
        if before := bisect.bisect_left(times, payment.write.sent):
            graph.add(token, (times[before - 1],))
    try:
        return list(graph.static_order())
    except CycleError as error:
        raise AssertionError(f"no order explains {error.args[1][:20]}") from None
