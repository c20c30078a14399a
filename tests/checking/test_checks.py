"""Negative controls: the ledger and the bank notice each kind of broken promise."""

import math
from contextlib import nullcontext

import pytest

from tests.checking.bank import Account, Payment, replay
from tests.checking.ledger import Ledger, Outcome, Write


def expecting(problem):
    return pytest.raises(AssertionError, match=problem) if problem else nullcontext()


@pytest.mark.parametrize(
    ("outcome", "witness", "counts", "may_lose", "problem"),
    [
        (Outcome.ACKNOWLEDGED, "", (0, 0), False, "lost"),
        (Outcome.ACKNOWLEDGED, "", (0, 0), True, None),
        (Outcome.CONFIRMED, "", (0, 0), True, "lost"),
        (Outcome.CONFIRMED, "", (2, 2), True, "repeated"),
        (Outcome.REFUSED, "", (1, 1), True, "applied"),
        (Outcome.REFUSED, "a subscriber", (0, 0), True, "applied"),
        (Outcome.ABSENT, "", (1, 1), True, "applied"),
        (Outcome.IN_DOUBT, "", (1, 0), True, "torn"),
        (Outcome.IN_DOUBT, "", (1, 1), False, None),
        (Outcome.IN_DOUBT, "", (0, 0), False, None),
        (Outcome.IN_DOUBT, "a subscriber", (0, 0), False, "lost.*a subscriber"),
        (Outcome.IN_DOUBT, "a subscriber", (0, 0), True, None),
    ],
)
def test_the_ledger_reports_each_broken_promise(outcome, witness, counts, may_lose, problem):
    ledger = Ledger()
    write = ledger.begin(("a",), ("b",))
    write.answer(outcome)
    write.observe(witness)
    if may_lose:
        ledger.allow_loss(-math.inf)
    with expecting(problem):
        ledger.check(lambda _: {"a": [write.token] * counts[0], "b": [write.token] * counts[1]})


@pytest.mark.parametrize(
    ("payer", "payee", "reply", "audit", "problem"),
    [
        (("t", -100), ("td", 101), [(2, 101)], {0: ("t", -100), 1: ("t", 100)}, None),
        (("", 0), ("d", 1), [(1, 1)], {}, None),
        (("", 0), ("d", 101), None, {}, "account 1 has"),
        (("", 0), ("d", 1), [(2, 101)], {}, "d got"),
        (("", 0), ("td", 101), None, {}, "torn"),
        (("tu", -200), ("ut", 200), None, {}, "no order"),
        (("u", -100), ("ud", 101), None, {}, "no order"),
        (("t", -100), ("t", 100), None, {0: (None, 0), 1: ("t", 100)}, "no order"),
        (("", 0), ("d", 1), None, {1: ("d", 101)}, "a read saw"),
    ],
)
def test_the_bank_notices_what_no_history_explains(payer, payee, reply, audit, problem):
    """The transfer t is concurrent with the deposit d. The transfer u follows d's reply."""
    payments = {
        "t": Payment(Write("t", (), sent=0), (0, 1), 100),
        "d": Payment(Write("d", (), sent=0, answered=1), (1,), 1, reply=reply),
        "u": Payment(Write("u", (), sent=2), (0, 1), 100),
    }
    accounts = [Account(list(log), balance, []) for log, balance in (payer, payee)]
    with expecting(problem):
        replay(accounts, payments, [audit])
