"""The oracle for failing as one server: any state must be a prefix of each connection's writes.

A connection's write number N stores N in some of that connection's cells. The highest number in a
state therefore names the prefix, and that prefix determines every other cell. A missing or
overtaken write shows up as a difference, and so does half a transaction.

A cell is a string key, or the connection's field in a hash. The hashes are shared, so that
connections wait for each other's locks.
"""

from __future__ import annotations

import bisect
from collections import defaultdict

from tests.checking.workload import spread_tags

TAGS = spread_tags()
HASHES = [f"{{{tag}}}hot" for tag in TAGS]
KINDS = *["plain", "hot"] * 4, "mset", "mset", "block", "watched", "script"
SCRIPT = "for _, key in ipairs(KEYS) do redis.call('HSET', key, ARGV[1], ARGV[2]) end"


class History:
    """The writes of one connection."""

    def __init__(self, name, random, kinds=KINDS):
        self.name, self._random, self._kinds = name, random, kinds
        self.strings = [f"{{{tag}}}{name}" for tag in TAGS]
        self.sent = self.acknowledged = 0
        self._writes = defaultdict(list)  # the numbers that were sent to each key

    def pipeline(self, depth):
        return [call for _ in range(self._random.randint(1, depth)) for call in self._write()]

    def _write(self):
        kind, number = self._random.choice(self._kinds), self.sent + 1
        keys = self._random.sample(
            self.strings if kind in ("plain", "mset") else HASHES,
            1 if kind in ("plain", "hot") else 2,
        )
        for key in keys:
            self._writes[key].append(number)
        self.sent = number
        block = [("MULTI",), *(("HSET", key, self.name, number) for key in keys), ("EXEC",)]
        return {
            "plain": [("SET", keys[0], number)],
            "hot": [("HSET", keys[0], self.name, number)],
            "mset": [("MSET", keys[0], number, keys[-1], number)],
            "block": block,
            "watched": [("WATCH", f"{self.name} never changes"), *block],
            "script": [("EVAL", SCRIPT, 2, *keys, self.name, number)],
        }[kind]

    @property
    def reads(self):
        return [("GET", key) for key in self.strings] + [("HGET", key, self.name) for key in HASHES]

    def check(self, values):
        """Take the atomic results of `reads`, and return the length of the prefix in them."""
        found = dict(zip(self.strings + HASHES, (int(value or 0) for value in values), strict=True))
        length = max(found.values())
        for key, number in found.items():
            writes = self._writes[key]
            expected = writes[at - 1] if (at := bisect.bisect(writes, length)) else 0
            assert number == expected, f"{self.name}: write {length} is there, but not {expected}"
        return length


class StreamModel:
    """Applies a replication stream, and checks the state after each command or transaction."""

    def __init__(self, histories):
        self._histories, self._cells, self._changed = histories, {}, set()
        self._in_block = False
        self.states = 0

    def apply(self, args):
        name, *words = (word.decode() for word in args)
        match name.upper():
            case "MULTI" | "EXEC":
                assert self._in_block == (name == "EXEC"), f"a misplaced {name}"
                self._in_block = name == "MULTI"
            case "HSET":
                self._store(words[1], words[0], words[2])
            case "SET" | "MSET":
                for key, value in zip(words[::2], words[1::2], strict=True):
                    self._store(key.partition("}")[2], key, value)
        while self._changed and not self._in_block:
            self.length_of(self._histories[self._changed.pop()])
            self.states += 1

    def _store(self, writer, key, value):
        if writer in self._histories:
            self._cells[writer, key] = value
            self._changed.add(writer)

    def length_of(self, history):
        return history.check(self._cells.get((history.name, read[1])) for read in history.reads)
