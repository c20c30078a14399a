"""A model of one client's keys, which computes the replies that the client may receive.

The model usually knows a key's value exactly. After a fault, it tracks several possible values:

- If a connection is lost, each unanswered write may or may not have run.
- If a shard crashes, it loses its data, and a command may have run before or after the crash.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import product

LOADING = b"-LOADING Redis is loading the dataset in memory\r\n"
NOT_INTEGER = b"-ERR value is not an integer or out of range\r\n"
NO_SUCH_KEY = b"-ERR no such key\r\n"
NULL = b"$-1\r\n"
OK = b"+OK\r\n"

Value = bytes | None
Key = tuple[int, bytes]  # database, name
Possible = tuple[Value, int]  # a value that a key may have had after its shard's nth crash, and n
Outcome = tuple[bytes, tuple[Value, ...]]
Effect = Callable[[tuple[Value, ...]], Outcome]


def bulk(value: Value) -> bytes:
    return NULL if value is None else b"$%d\r\n%b\r\n" % (len(value), value)


def integer(number: int) -> bytes:
    return b":%d\r\n" % number


@dataclass(slots=True)
class Request:
    """A command, with its encoded form, its keys and its effect on their values."""

    text: str  # for the trace
    raw: bytes
    keys: tuple[Key, ...]
    effect: Effect
    writes: bool = False
    large: bool = False  # its reply may be large enough for the bulk link
    sent_us: int | None = None  # when its last byte had reached the worker


@dataclass(slots=True)
class Model:
    """Tracks the values that each of one client's keys may have.

    A key can have several, because a write with no reply may or may not have run, and a crash may
    have lost the key.
    """

    deaths: Callable[[bytes], list[int]]  # by key name: when its slot's contents were lost
    values: dict[Key, frozenset[Possible]] = field(default_factory=dict)

    def possible(self, key: Key) -> frozenset[Possible]:
        return self.values.get(key, frozenset({(None, 0)}))

    def now(self, key: Key, sent_us: int) -> list[Possible]:
        """Return the states in which a command sent at `sent_us` may find `key`.

        A state is (value, number of times that the key's shard has crashed). For example, suppose
        that the key held b"x" and its shard crashed with the command in flight. The states are then
        (b"x", 0) and (None, 1).
        """
        deaths = self.deaths(key[1])
        least = sum(1 for death in deaths if death <= sent_us)
        found: dict[Possible, None] = {}
        for value, lived in self.possible(key):
            for count in range(max(lived, least), len(deaths) + 1):
                found[value if count == lived else None, count] = None
        return sorted(found, key=lambda one: (one[1], one[0] or b"", one[0] is None))

    def outcomes(self, request: Request) -> dict[bytes, dict[Key, set[Possible]]]:
        """Map each valid reply to `request` to the states that its keys may have afterwards."""
        assert request.sent_us is not None
        found: dict[bytes, dict[Key, set[Possible]]] = {}
        for state in product(*(self.now(key, request.sent_us) for key in request.keys)):
            reply, values = request.effect(tuple(value for value, _ in state))
            after = found.setdefault(reply, {key: set() for key in request.keys})
            for key, value, (_, lived) in zip(request.keys, values, state, strict=True):
                after[key].add((value, lived))
        return found

    def settle(self, after: dict[Key, set[Possible]]) -> None:
        for key, possible in after.items():
            self.values[key] = frozenset(possible)

    def may_have_run(self, request: Request) -> None:
        """Record that `request` will never get a reply, so it may or may not have taken effect."""
        if request.writes:
            for after in self.outcomes(request).values():
                for key, possible in after.items():
                    self.values[key] = self.possible(key) | possible
