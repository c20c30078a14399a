"""A shardis replica stays consistent while its Redis 8 or Valkey 9 primary migrates slots."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.bus.fleet import OURS, Fleet, Member
from tests.bus.test_failover import replicate

pytestmark = pytest.mark.extended

SLOT_OF_B, SLOT_OF_C, SLOT_OF_A = 3300, 7365, 15495


@pytest.fixture
def fleet() -> Iterator[Fleet]:
    with Fleet() as fleet:
        yield fleet


def launch(fleet: Fleet, release: str, *options: str) -> tuple[Member, ...]:
    """Start two primaries that run `release`, and a shardis node with `options`.

    Return (source, target, shardis node). The primaries form a cluster, in which the source owns
    the lower slots and has a few keys to migrate.
    """
    source, target, ours = fleet.launch(Member(release), Member(release), Member(OURS, *options))
    fleet.join(source, target)
    for line in ("SET b 1", "HSET {b}h f v", "XADD {b}s * f v", "SET c 1", "SET {c}2 1"):
        source.ask(line)
    return source, target, ours


def migrate(source: Member, target: Member, slot: int) -> None:
    if source.kind == "redis8":
        target.ask(f"CLUSTER MIGRATION IMPORT {slot} {slot}")
    else:
        source.ask(f"CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target.id}")


def promote(fleet: Fleet, replica: Member) -> None:
    assert replica.ask("CLUSTER FAILOVER TAKEOVER") == "OK"
    fleet.until(lambda: replica.ask("ROLE")[0] == "master")


def keys(member: Member) -> int:
    return int(member.ask("DBSIZE"))


@pytest.mark.parametrize("release", ["redis8", "valkey9"])
def test_atomic_migrations_in_both_directions(release: str, fleet: Fleet) -> None:
    source, target, ours = launch(fleet, release)
    replicate(fleet, (target, ours))
    migrate(source, target, SLOT_OF_B)
    fleet.until(lambda: keys(ours) == 3 and keys(source) == 2 and fleet.agrees())
    if release == "valkey9":
        target.ask("SET a 1")
        fleet.until(lambda: keys(ours) == 4)
        assert target.ask(f"CLUSTER FLUSHSLOT {SLOT_OF_A}") == "OK"
        fleet.until(lambda: keys(ours) == 3)
    migrate(target, source, SLOT_OF_B)
    fleet.until(lambda: keys(ours) == 0)
    assert ours.follows(target)
    assert "sync_full:1\r\n" in target.ask("INFO stats")


@pytest.mark.parametrize(
    ("release", "syncs_first"), [("redis8", True), ("valkey9", True), ("valkey9", False)]
)
def test_a_promotion_drops_an_unfinished_import(
    release: str, syncs_first: bool, fleet: Fleet
) -> None:
    source, target, ours = launch(fleet, release)
    target.ask("SET a 1")
    if syncs_first:
        replicate(fleet, (target, ours))
    if release == "redis8":
        assert source.ask("DEBUG ASM-FAILPOINT migrate-main-channel handoff-prep") == "OK"
    else:
        assert source.ask("DEBUG SLOTMIGRATION PREVENT-PAUSE 1") == "OK"
    migrate(source, target, SLOT_OF_C)
    if not syncs_first:
        fleet.until(lambda: target.ask("CLUSTER GETSLOTMIGRATIONS"))
        replicate(fleet, (target, ours))
    fleet.until(lambda: keys(ours) == 3)
    target.crash()
    promote(fleet, ours)
    fleet.until(lambda: keys(ours) == 1)


def test_a_replica_restarts_after_a_sync_during_an_import(fleet: Fleet) -> None:
    """A replica can restart after a full sync from a Valkey primary that is importing slots."""
    source, target, ours = launch(fleet, "valkey9", "--appendonly", "no", "--save", "")
    assert source.ask("DEBUG SLOTMIGRATION PREVENT-PAUSE 1") == "OK"
    migrate(source, target, SLOT_OF_C)
    fleet.until(lambda: target.ask("CLUSTER GETSLOTMIGRATIONS"))
    replicate(fleet, (target, ours))
    # Without persistence, a replica normally keeps the sync's RDB file as dump.rdb. It must not
    # keep this one, because startup refuses a file that was saved during a slot import.
    ours.crash()
    ours.start()
    fleet.until(lambda: keys(ours) == 2)


def test_a_promoted_replica_continues_valkeys_setslot(fleet: Fleet) -> None:
    source, target, ours = launch(fleet, "valkey9")
    replicate(fleet, (source, ours))
    for line in (
        f"{SLOT_OF_B} MIGRATING {target.id}",
        f"{SLOT_OF_A} IMPORTING {target.id}",
        f"{SLOT_OF_C} MIGRATING {target.id}",
        f"{SLOT_OF_C} STABLE",
    ):
        assert source.ask(f"CLUSTER SETSLOT {line} TIMEOUT 60000") == "OK"
    fleet.until(lambda: ours.ask("CLUSTER NODES").count("[") == 2)
    source.crash()
    promote(fleet, ours)
    with ours.client(60) as client:
        assert client.call("GET", "{b}moved").startswith(b"-ASK 3300")
        assert client.call("GET", "{c}missing") == b"$-1\r\n"
        assert client.pipeline([["ASKING"], ["GET", "a"]])[1] == b"$-1\r\n"
    assert ours.ask("CONFIG GET cluster-databases") == ["cluster-databases", "1"]
    assert ours.ask("CONFIG SET cluster-databases 1") == "OK"
    with ours.client(60) as client:
        assert b"only one database" in client.call("CONFIG", "SET", "cluster-databases", 2)
