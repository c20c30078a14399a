"""Compares CLIENT TRACKING with a model: a change notifies only the key's readers, once each."""

from __future__ import annotations

import bisect

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from tests.probes.methods import set_current_client, take_invalidations, track

from protocol.slots import SLOTS
from shards.execution.state.tracking import Tracking
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings
from tests.support.invalidations import entries
from tests.support.soak import scaled

pytestmark = pytest.mark.long

Entry = tuple[int, int, int, bytes, list[int]]  # kind, changed by, transaction, key, clients
KEY, BROADCAST, ALL = range(3)  # envelope.InvalidKind
PORT = 0xFFFFFFFF
LINKS = (0, 1, PORT)  # the shard's connections: to two workers, and to its own port's clients
CLIENTS = st.integers(1, 12)  # a client's ID determines its link (see link_of)
KEYS = st.one_of(
    st.sampled_from([b"", b"a", b"ab", b"b", b"abc"]), st.integers(0, 300).map(b"k%d".__mod__)
)


def link_of(client: int) -> int:
    return LINKS[client % 3]


class TrackingMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.keyspace = Keyspace(2, bytes(16), 1)
        self.context = Context(self.keyspace, Settings({}), None, 2)
        self.tracking = Tracking(self.keyspace)
        for link in LINKS[:2]:
            self.tracking.add_link(link)
        self.read: dict[bytes, list[int]] = {}
        self.gone: set[int] = set()
        self.prefixes: dict[int, set[bytes]] = {}

    def told(self) -> dict[int, list[Entry]]:
        """Remove and return the shard's pending invalidation messages, grouped by connection.

        Clients that have disconnected are left out of the messages.
        """
        told: dict[int, list[Entry]] = {link: [] for link in LINKS}
        for link in LINKS:
            for kind, by, transaction, key, ids in entries(take_invalidations(self.tracking, link)):
                if kind != KEY or self.present(ids):
                    told[link].append((kind, by, transaction, key, self.present(ids)))
        return told

    def present(self, clients: list[int]) -> list[int]:
        return [client for client in clients if client not in self.gone]

    def expected(self, key: bytes, by: int, cause: int) -> dict[int, list[Entry]]:
        """Return the invalidations that a change of `key` should send, grouped by connection.

        `by` is the ID of the client whose command was running. `cause` is the client ID to expect
        in BCAST invalidations: `by` for a write, or 0 if the key expired.
        """
        readers = [client for client in self.read.pop(key, []) if client not in self.gone]
        found: dict[int, list[Entry]] = {}
        for link in LINKS:
            mine = [client for client in readers if link_of(client) == link]
            found[link] = [(KEY, by, 0, key, mine)] if mine else []
            if any(key.startswith(prefix) for prefix in self.prefixes.get(link, ())):
                found[link].append((BROADCAST, cause, 0, key, []))
        return found

    @rule(client=CLIENTS, keys=st.lists(KEYS, max_size=5))
    def track(self, client: int, keys: list[bytes]) -> None:
        while client in self.gone:
            client += 12  # IDs are never reused
        track(self.tracking, client, link_of(client), keys)
        for key in keys:
            readers = self.read.setdefault(key, [])
            if client not in readers:
                bisect.insort(readers, client)

    @rule(client=CLIENTS, key=KEYS, event=st.sampled_from([b"set", b"del", b"expired"]))
    def change(self, client: int, key: bytes, event: bytes) -> None:
        set_current_client(self.tracking, client)
        self.context.changed(key, event)
        set_current_client(self.tracking, 0)
        cause = 0 if event == b"expired" else client
        assert self.told() == self.expected(key, client, cause)

    @rule(key=KEYS)
    def change_of_no_content(self, key: bytes) -> None:
        self.context.notify(key, b"keymiss")
        self.context.notify(key, b"new")
        assert not any(self.told().values())

    @precondition(lambda self: self.read)
    @rule(data=st.data())
    def forget_a_reader(self, data: st.DataObject) -> None:
        self.forget(data.draw(st.sampled_from(sorted(set().union(*self.read.values())))))

    @rule(client=CLIENTS)
    def forget(self, client: int) -> None:
        while client in self.gone:
            client += 12
        self.gone.add(client)
        self.tracking.forget(client)
        for readers in self.read.values():
            if client in readers:
                readers.remove(client)
        self.read = {key: readers for key, readers in self.read.items() if readers}

    @rule(link=st.sampled_from(LINKS), prefixes=st.sets(st.sampled_from([b"", b"a", b"k1", b"zz"])))
    def listen(self, link: int, prefixes: set[bytes]) -> None:
        self.tracking.listen(link, bool(prefixes), prefixes)
        self.prefixes[link] = prefixes

    @rule(client=CLIENTS)
    def flush(self, client: int) -> None:
        set_current_client(self.tracking, client)
        self.tracking.flushed(7)
        set_current_client(self.tracking, 0)
        self.read.clear()
        assert self.told() == {
            link: [(ALL, client, 7, b"", [])] if self.prefixes.get(link) else [] for link in LINKS
        }

    @rule(keys_max=st.integers(1, 5))
    def limit(self, keys_max: int) -> None:
        before = dict(self.read)
        self.tracking.keys_max = keys_max
        for _ in range(10):
            self.tracking.sweep()
        self.tracking.keys_max = 0
        left = self.tracking.tracked()
        assert self.tracking.figures[0] <= max(keys_max, 0)
        heard: dict[bytes, set[int]] = {}
        for told in self.told().values():
            for kind, by, _, key, clients in told:
                assert (kind, by) == (KEY, 0)
                heard.setdefault(key, set()).update(clients)
        self.read = {key: readers for key, readers in before.items() if left.get(key)}
        assert heard == {
            key: set(readers) for key, readers in before.items() if key not in self.read
        }

    @rule()
    def sweep(self) -> None:
        for _ in range(70):
            self.tracking.sweep()
        assert self.tracking.tracked() == self.read

    @invariant()
    def it_knows_what_the_model_knows(self) -> None:
        self.tracking.check()
        left = {key: self.present(ids) for key, ids in self.tracking.tracked().items()}
        assert {key: ids for key, ids in left.items() if ids} == self.read


TestTracking = TrackingMachine.TestCase
TestTracking.settings = settings(max_examples=scaled(20, 60), stateful_step_count=40)


def test_little_memory_is_taken_for_each_key_and_client() -> None:
    # The context owns the keyspace's hooks.
    context = Context(Keyspace(1, bytes(16), 1), Settings({}), None, 1)
    tracking = Tracking(context.keyspace)
    tracking.add_link(0)
    for client in range(1, 101):
        track(tracking, client, 0, [b"some:key:%d" % key for key in range(client * 1000)][-1000:])
    keys, items, _, size = tracking.figures
    assert keys == items == 100_000
    assert size / keys < 80
    for client in range(1, 101):
        track(tracking, client, 0, [b"some:key:%d" % key for key in range(1000)])
    assert tracking.figures[1] == 199_000
    assert (tracking.figures[3] - size) / 99_000 < 12
    tracking.check()


@pytest.mark.parametrize("flushes", [False, True])
def test_memory_is_given_back_as_fast_as_clients_come_and_go(flushes: bool) -> None:
    """Memory for CLIENT TRACKING stays bounded while clients keep connecting and leaving.

    Regression: discarded tracking tables were freed too slowly, so they piled up and counted
    towards maxmemory.
    """
    context = Context(Keyspace(1, bytes(16), 1), Settings({}), None, 1)
    tracking = Tracking(context.keyspace)
    tracking.add_link(0)
    sizes = []
    for client in range(1, 201):
        track(tracking, client, 0, [b"key"])
        if flushes:
            tracking.flushed()
        else:
            tracking.leave_slots(b"\1" * SLOTS)  # this invalidates and untracks the key
        tracking.forget(client)
        tracking.sweep()
        sizes.append(tracking.figures[3])
    assert max(sizes[100:]) <= max(sizes[:100])
    while tracking.attached:
        tracking.sweep()
    assert tracking.figures[3] < 10_000


def test_a_client_that_leaves_during_a_sweep_is_removed_everywhere() -> None:
    context = Context(Keyspace(1, bytes(16), 1), Settings({}), None, 1)
    tracking = Tracking(context.keyspace)
    keys = [b"%d" % key for key in range(20_000)]  # more than one step covers
    for client in (1, 2, 3):
        track(tracking, client, PORT, keys)
    tracking.forget(1)
    tracking.sweep()
    assert 40_000 < tracking.figures[1] < 60_000
    tracking.forget(2)
    for _ in range(50):
        tracking.sweep()
    assert tracking.tracked() == {key: [3] for key in keys}
    tracking.check()
