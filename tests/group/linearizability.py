"""Checks that the recorded operations on one register or queue are linearizable.

That means that they could have run one at a time, each at some instant between its request and its
reply.

The checker goes through the requests and replies in time order, and tracks every state that the
object could be in. Each reply rules out the states that cannot explain it. If no state is left, the
history is not linearizable.

No two writes in a history may write the same value.
"""

from __future__ import annotations

import math
from typing import Any, NamedTuple

ANY = "(unknown)"


class Operation(NamedTuple):
    start: float
    end: float  # infinite if there was no reply: it may take effect at any later time, or never
    name: str
    value: str | None = None  # the value written, if any
    expected: str | None = None  # the value that "cas" expects, or the destination key of "pop"
    result: Any = ANY


def register(state, operation):
    """Apply an operation to a register (a single value), and return (new value, result).

    The operation is "get", "set", "swap" or "cas" (compare-and-set). Locks use this model too, with
    "cas" to acquire and release them.
    """
    match operation.name:
        case "set":
            return operation.value, True
        case "swap":
            return operation.value, state
        case "cas" if state == operation.expected:
            return operation.value, state
    return state, state


def queue(state, operation):
    items = state or ()
    match operation.name:
        case "push":
            return (*items, operation.value), len(items) + 1
        case "pop":
            return items[1:], items[0] if items else None
    return items, items


def resolved(history):
    """Yield the operations in `history`, with an end time for writes that got no reply.

    For example, if SET x got no reply but a GET returned x, the SET must have taken effect by the
    end of that GET. A write without a reply is dropped if no operation returned its value.
    """
    seen = {}
    for one in sorted(history, key=lambda one: one.end, reverse=True):
        values = one.result if isinstance(one.result, tuple) else [one.result]
        seen.update(dict.fromkeys(values, one.end))
    for one in history:
        if one.end < math.inf or one.result != ANY:
            yield one
        elif one.value is not None and one.value in seen:
            yield one._replace(end=max(one.start, seen[one.value]))


def first_violation(model, history):
    """Return the first operation that no order can explain, and the possible states before it.

    Return None if the history is linearizable.
    """
    operations = list(resolved(history))
    events = [(one.start, False, at) for at, one in enumerate(operations)]
    events += [(one.end, True, at) for at, one in enumerate(operations)]
    # A configuration is a possible state, plus the in-flight operations that it already reflects.
    in_flight, configurations = set(), {(None, frozenset())}
    for _, is_end, at in sorted(events):
        if not is_end:
            in_flight.add(at)
            continue
        todo, visited, survivors = list(configurations), set(configurations), set()
        while todo:
            state, done = todo.pop()
            if at in done:
                survivors.add((state, done - {at}))
                continue
            for other in in_flight - done:
                after, result = model(state, operations[other])
                successor = after, done | {other}
                if operations[other].result in (ANY, result) and successor not in visited:
                    visited.add(successor)
                    todo.append(successor)
        if not survivors:
            return operations[at], {state for state, _ in configurations}
        in_flight.remove(at)
        configurations = survivors
    return None
