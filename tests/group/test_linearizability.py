"""The linearizability checker agrees with a brute-force search, and reports known anomalies."""

from __future__ import annotations

import itertools
import math
from random import Random

import pytest

from tests.group.linearizability import ANY, Operation, first_violation, queue, register

NEVER = math.inf


def op(start, end, name, value=None, result=ANY, expected=None):
    return Operation(start, end, name, value, expected, result)


@pytest.mark.parametrize(
    ("model", "history"),
    [
        pytest.param(register, [op(0, 1, "set", "a"), op(2, 3, "get", result=None)], id="lost"),
        pytest.param(
            register,
            [op(0, NEVER, "set", "a"), op(1, 2, "get", result="a"), op(3, 4, "get", result=None)],
            id="a read is undone",
        ),
        pytest.param(register, [op(0, 1, "get", result="a")], id="a refused write ran"),
        pytest.param(
            register, [op(0, 1, "get", result="a"), op(2, NEVER, "set", "a")], id="read too early"
        ),
        pytest.param(
            register, [op(0, 3, "cas", "a", None), op(1, 2, "cas", "b", None)], id="granted twice"
        ),
        pytest.param(
            queue,
            [op(0, 1, "push", "a"), op(2, 3, "pop", result="a"), op(2, NEVER, "pop", result="a")],
            id="delivered twice",
        ),
        pytest.param(
            queue,
            [op(0, 1, "push", "a"), op(2, 3, "push", "b"), op(4, 5, "pop", result="b")],
            id="out of order",
        ),
    ],
)
def test_an_anomaly_is_reported(model, history):
    assert first_violation(model, history)


def has_an_order(model, history):
    def explains(order):
        state = None
        for at, one in enumerate(order):
            state, result = model(state, one)
            if one.result not in (ANY, result) or any(x.end < one.start for x in order[at:]):
                return False
        return True

    # An unanswered operation that never ran is equivalent to one that ran last.
    return any(map(explains, itertools.permutations(history)))


def random_history(random, model):
    """Return five random, overlapping operations, which may or may not be linearizable.

    `model` is `register` or `queue`.
    """
    history, state = [], None
    for at in range(5):
        name = random.choice(["push", "pop"] if model is queue else ["get", "set", "swap", "cas"])
        value = None if name in ("get", "pop") else str(at)
        one = op(at - 2 * random.random(), at + 2 * random.random(), name, value, expected=state)
        state, result = model(state, one)
        history.append(one._replace(result=result))
    # The history is correct so far. Now give some operations the result of another one.
    for one, other in itertools.permutations(range(5), 2):
        if history[one].name == history[other].name and random.random() < 0.2:
            history[one] = history[one]._replace(result=history[other].result)
    # A write may also lose its reply.
    if model is register and (lost := history[random.randrange(5)]).value:
        history[history.index(lost)] = lost._replace(end=NEVER, result=ANY)
        seen = {one.result for one in history}
        history = [x._replace(expected=x.expected if x.expected in seen else None) for x in history]
    return history


@pytest.mark.parametrize("model", [register, queue])
def test_it_agrees_with_a_search_of_all_orders(model):
    verdicts = set()
    for seed in range(300):
        history = random_history(Random(seed), model)
        verdicts.add(expected := has_an_order(model, history))
        assert (first_violation(model, history) is None) == expected, history
    assert verdicts == {True, False}
