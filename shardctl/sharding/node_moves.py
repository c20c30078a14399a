"""Moves slots between cluster nodes with SETSLOT and MIGRATE, which Redis nodes understand too."""

from __future__ import annotations

import contextlib
import json
import signal
import time
from collections.abc import Iterator, Sequence
from typing import Final

from shardctl.common.client import (
    CLIENT_ERRORS,
    Client,
    ServerError,
    Target,
    checked,
)
from shardctl.common.key_slots import SLOTS
from shardctl.common.node_address import connect_to_node
from shardctl.common.nodes import Node, is_node, take_cluster
from shardctl.common.options import refuse
from shardctl.common.status import take_keyspace
from shardctl.sharding.move import Job, show_progress

KEYS_PER_STEP: Final = 100
COUNTS_PER_STEP: Final = 1024
MIGRATE_TIMEOUT_MS: Final = 60_000
AGREEMENT_SECONDS: Final = 10.0
RETRY_SECONDS: Final = 0.2


class Primaries(contextlib.ExitStack):
    """Connections to all primaries of a cluster, with the same credentials."""

    def __init__(self, seed: Target) -> None:
        super().__init__()
        self.seed = seed
        self.nodes: list[Node] = []
        self.clients: list[Client] = []
        self.owners: list[int] = []

    def connect(self) -> None:
        """Find the cluster's primaries and connect to each. Exit if moving slots is unsafe."""
        with Client(self.seed) as client:
            if not is_node(client):
                refuse(
                    "--cluster needs a cluster node (cluster-enabled yes, cluster-member server)"
                )
            cluster = take_cluster(client)
        for node in cluster.nodes:
            if node.slots and node.health != "online":
                refuse(f"Cannot rebalance: {node.address} is {node.health}")
        self.nodes = [n for n in cluster.nodes if (n.role, n.health) == ("primary", "online")]
        for node in self.nodes:
            try:
                client = connect_to_node(node, cluster, self.seed)
            except CLIENT_ERRORS as error:
                refuse(f"Cannot connect to {node.address}: {error}")
            self.clients.append(self.enter_context(client))
        deadline = time.monotonic() + AGREEMENT_SECONDS
        while len(maps := {self._owners_seen_by(client) for client in self.clients}) != 1:
            if time.monotonic() > deadline:
                refuse("Cannot rebalance: the nodes disagree about who owns which slots")
            time.sleep(RETRY_SECONDS)
        self.owners = list(maps.pop())
        if -1 in self.owners:
            refuse(f"Cannot rebalance: slot {self.owners.index(-1)} is not assigned")

    def _owners_seen_by(self, client: Client) -> tuple[int, ...]:
        indexes = {node.id: index for index, node in enumerate(self.nodes)}
        owners = [-1] * SLOTS
        for node in take_cluster(client).nodes:
            if node.open_slots:
                refuse(
                    f"Cannot rebalance: slot {node.open_slots[0]} is being migrated. If that has "
                    f"stopped, run: redis-cli --cluster fix {node.address}"
                )
            for first, last in node.slots:
                owners[first : last + 1] = [indexes.get(node.id, -1)] * (last + 1 - first)
        return tuple(owners)

    def check_databases(self, moves: Sequence[tuple[list[int], int, int]]) -> None:
        """Exit if the source of a move has keys in a database that the move's target lacks.

        Each move is (slots, source index, target index).
        """
        for source, target in sorted({(source, target) for _, source, target in moves}):
            try:
                for database in used_databases(self.clients[source]):
                    self.require_database(source, target, database)
            except ServerError as error:
                refuse(f"Cannot rebalance: {error}")

    def require_database(self, source: int, target: int, database: int) -> None:
        """Raise ServerError if the node `target` lacks a `database` that the node `source` uses.

        Both are indexes into `nodes`. Without this check, MIGRATE would put the keys in the wrong
        database.
        """
        try:
            with selected(self.clients[target], database):
                pass
        except ServerError as error:
            raise ServerError(
                f"{self.nodes[source].address} has keys in database {database}, which "
                f"{self.nodes[target].address} cannot take ({error})"
            ) from None

    def index_of(self, name: str) -> int:
        """Return the index of the primary whose address is `name`, or whose ID starts with `name`.

        Raises ValueError unless exactly one primary matches.
        """
        (index,) = (
            index
            for index, node in enumerate(self.nodes)
            if name == node.address or (name and node.id.startswith(name))
        )
        return index


def used_databases(client: Client) -> list[int]:
    """Return database 0 and every other database that has keys.

    A Valkey cluster node can have several, with `cluster-databases`.
    """
    return sorted({0, *take_keyspace(client)})


@contextlib.contextmanager
def selected(client: Client, database: int) -> Iterator[None]:
    """Select `database` for the block, then select database 0 again unless the block raises."""
    if database:
        client.call("SELECT", str(database))
    yield
    if database:
        client.call("SELECT", "0")


def count_keys(client: Client) -> list[float]:
    """Return the number of keys in each slot on one node, summed over its databases."""
    with contextlib.suppress(ServerError):
        return list(json.loads(client.call("SHARDIS", "SLOT-KEYS")))
    by_database = []
    for database in used_databases(client):
        with selected(client, database):
            by_database.append(_count_selected_keys(client))
    return [sum(counts) for counts in zip(*by_database, strict=True)]


def _count_selected_keys(client: Client) -> list[int]:
    queries = [("CLUSTER", "COUNTKEYSINSLOT", str(slot)) for slot in range(SLOTS)]
    steps = (queries[at : at + COUNTS_PER_STEP] for at in range(0, SLOTS, COUNTS_PER_STEP))
    return [count for step in steps for count in checked(client.call_all(step))]


class Mover:
    """Migrates slots between cluster primaries, one slot at a time.

    The first Ctrl-C stops the migration after the current slot, and a second one interrupts it.
    """

    def __init__(self, primaries: Primaries, max_rate: int | None, pipeline: int | None) -> None:
        self._primaries = primaries
        self._max_rate = max_rate
        self._step_keys = str(pipeline or KEYS_PER_STEP)
        self._stopping = False
        seed = primaries.seed
        self._auth = ["AUTH", seed.password] if seed.password else []
        if seed.user:
            self._auth = ["AUTH2", seed.user, seed.password]

    def run(self, moves: Sequence[tuple[list[int], int, int]], *, quiet: bool) -> list[Job]:
        """Carry out `moves` in order, and return a dict with the state and stats of each.

        A move is (slots, source, target), where the last two are indexes into the list of
        primaries. `quiet` hides the progress bars.
        """
        signals = signal.SIGINT, signal.SIGTERM
        previous = {number: signal.signal(number, self._interrupt) for number in signals}
        try:
            return show_progress(self._steps(moves), quiet=quiet)
        finally:
            for number, handler in previous.items():
                signal.signal(number, handler)

    def _interrupt(self, *_: object) -> None:
        if self._stopping:
            raise KeyboardInterrupt
        self._stopping = True

    def _steps(self, moves: Sequence[tuple[list[int], int, int]]) -> Iterator[list[Job]]:
        nodes = self._primaries.nodes
        counters = dict.fromkeys(("slots_moved", "keys", "bytes", "seconds", "pause_ms_max"), 0)
        jobs: list[Job] = [
            {"id": id, "state": "waiting", "error": "", "target": nodes[target].address}
            | {"slots": len(slots), **counters}
            for id, (slots, _, target) in enumerate(moves, 1)
        ]
        for job, (slots, source, target) in zip(jobs, moves, strict=True):
            started = time.monotonic()
            job["state"] = "moving"
            for slot in slots:
                if self._stopping:
                    job["state"] = "cancelled"
                    break
                try:
                    for _ in self._move_slot(job, slot, source, target):
                        if self._max_rate:
                            due = started + job["bytes"] / self._max_rate
                            time.sleep(max(due - time.monotonic(), 0))
                        job["seconds"] = round(time.monotonic() - started, 3)
                        yield jobs
                except CLIENT_ERRORS as error:
                    fix = f"redis-cli --cluster fix {nodes[source].address}"
                    job.update(state="failed", error=f"slot {slot}: {error}. To repair, run: {fix}")
                    self._stopping = True
                    break
            else:
                job["state"] = "done"
        yield jobs

    def _move_slot(self, job: Job, slot: int, source: int, target: int) -> Iterator[None]:
        nodes, clients = self._primaries.nodes, self._primaries.clients
        giver, to = clients[source], nodes[target]
        setslot = "CLUSTER", "SETSLOT", str(slot)
        clients[target].call(*setslot, "IMPORTING", nodes[source].id)
        giver.call(*setslot, "MIGRATING", to.id)
        for database in used_databases(giver):  # a migrating slot gets no new keys
            with selected(giver, database):
                yield from self._move_keys(job, slot, source, target, database)
        # Tell the target first: if we stop after that, gossip still spreads its ownership.
        clients[target].call(*setslot, "NODE", to.id)
        try:
            giver.call(*setslot, "NODE", to.id)
        except ServerError as error:
            if "only with masters" not in str(error):  # a node without slots became a replica
                raise
        job["slots_moved"] += 1
        yield

    def _move_keys(
        self, job: Job, slot: int, source: int, target: int, database: int
    ) -> Iterator[None]:
        giver, to = self._primaries.clients[source], self._primaries.nodes[target]
        migrate = "MIGRATE", to.host, str(to.port), "", str(database), str(MIGRATE_TIMEOUT_MS)
        while keys := giver.call("CLUSTER", "GETKEYSINSLOT", str(slot), self._step_keys):
            self._primaries.require_database(source, target, database)
            sizes = giver.call_all([("MEMORY", "USAGE", key) for key in keys])
            started = time.monotonic()
            giver.call_patiently(*migrate, *self._auth, "KEYS", *keys)
            pause_ms = round((time.monotonic() - started) * 1000, 1)
            job["pause_ms_max"] = max(job["pause_ms_max"], pause_ms)
            job["keys"] += len(keys)
            job["bytes"] += sum(size for size in sizes if isinstance(size, int))
            yield
