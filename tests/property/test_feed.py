"""Compares `Feed`, a process's buffer of MONITOR lines, with a model made of Python lists."""

from __future__ import annotations

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from protocol.table import NativeTable
from router.table import full_table
from sessions.stats.feed import Feed, text
from tests.probes import methods
from tests.support.soak import scaled

TABLE = NativeTable(full_table())
ECHO, CONFIG = TABLE.table["ECHO"].id, TABLE.table["CONFIG|GET"].id
HEADER_BYTES = 12  # before each line
TIME_BYTES = len("+1700000000.000000")
ESCAPES = {34: '\\"', 92: "\\\\", 10: "\\n", 13: "\\r", 9: "\\t", 7: "\\a", 8: "\\b"}


def line(word: bytes) -> bytes:
    """Return the MONITOR line for `ECHO word`, without the timestamp."""
    shown = "".join(
        ESCAPES.get(byte, chr(byte) if 32 <= byte < 127 else f"\\x{byte:02x}") for byte in word
    )
    return b' [3 lua] "echo" "%b"\r\n' % shown.encode()


class FeedMachine(RuleBasedStateMachine):
    """Models a Feed, which buffers one process's MONITOR lines.

    `settled` has the committed lines, which can be read. `fresh` has the running command's lines,
    which cannot be read yet and may still be retracted.
    """

    def __init__(self) -> None:
        super().__init__()
        self.feed = Feed(TABLE)
        self.feed.bytes_max = 500
        self.feed.on_due = self.hear
        self.told = self.expected_told = 0
        self.settled: list[bytes] = []
        self.fresh: list[bytes] = []
        self.lost = False
        self.is_told = False

    def hear(self) -> None:
        self.told += 1

    def size(self, lines: list[bytes]) -> int:
        return sum(HEADER_BYTES + TIME_BYTES + len(one) for one in lines)

    @rule(words=st.lists(st.binary(max_size=60), min_size=1, max_size=3))
    def note(self, words: list[bytes]) -> None:
        for word in words:
            self.feed.note_arguments(ECHO, b"lua", 3, [b"echo", word])
            self.feed.note_arguments(CONFIG, b"lua", 3, [b"config", b"get", b"secret"])  # hidden
            if not self.lost and self.size(self.settled + self.fresh) > self.feed.bytes_max:
                self.lost = True
                self.settled, self.fresh = [], []
            if not self.lost:
                self.fresh.append(line(word))

    @rule()
    def settle(self) -> None:
        self.feed.settle_all()
        self.settled += self.fresh
        self.fresh = []
        if not self.is_told and (self.settled or self.lost):
            self.is_told = True
            self.expected_told += 1

    @rule()
    def retract(self) -> None:
        methods.feed_retract_all(self.feed)
        self.fresh = []

    @rule()
    def keep_last(self) -> None:
        methods.feed_retract_all_but_last(self.feed)
        self.fresh = self.fresh[-1:]

    @rule(bytes_max=st.integers(1, 600))
    def take(self, bytes_max: int) -> None:
        """Check that `Feed.take` returns whole lines, stopping once they reach `bytes_max`."""
        lines, until_ns, lost = self.feed.take(bytes_max)
        count = len(self.settled)
        if self.size(self.settled) > bytes_max:
            count = next(n for n in range(count + 1) if self.size(self.settled[:n]) >= bytes_max)
        found = text(lines, 0)
        for expected in self.settled[:count]:
            assert found[TIME_BYTES:].startswith(expected)
            found = found[TIME_BYTES + len(expected) :]
        assert found == b""
        assert bool(until_ns) == (self.size(self.settled) > bytes_max)
        assert lost == self.lost
        self.settled, self.fresh = self.settled[count:], []
        self.is_told, self.lost = bool(self.settled), False

    @invariant()
    def is_whole(self) -> None:
        self.feed.check()
        assert self.told == self.expected_told


TestFeed = FeedMachine.TestCase
TestFeed.settings = settings(max_examples=scaled(20, 60), stateful_step_count=30)
