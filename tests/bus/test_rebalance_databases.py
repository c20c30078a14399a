"""shardctl rebalance --cluster on Valkey nodes that have several databases."""

from __future__ import annotations

import pytest

from tests.bus.fleet import Fleet, Member
from tests.support.shardctl import shardctl
from tests.support.slots import slot

pytestmark = pytest.mark.extended

KEYS = [key for number in range(40_000) if slot(key := b"k%d" % number) < 8]


def valkey(databases: int) -> Member:
    return Member("valkey9", "--cluster-databases", str(databases))


def in_database(member: Member, database: int, *commands: tuple[object, ...]) -> list[bytes]:
    with member.client(60) as client:
        return client.pipeline([("SELECT", database), *commands])[1:]


def sizes(member: Member, *databases: int) -> list[int]:
    return [int(in_database(member, database, ("DBSIZE",))[0][1:]) for database in databases]


def test_the_keys_of_every_database_move() -> None:
    with Fleet() as fleet:
        full, empty = fleet.launch(valkey(3), valkey(3))
        fleet.join(full, empty)
        for database in (1, 2):
            in_database(full, database, *[("SET", key, database) for key in KEYS])
        done = shardctl(full, "rebalance", "--cluster", "--yes", "--pipeline", 2)
        assert done.returncode == 0, done
        (none, kept, _), (_, moved, _) = sizes(full, 0, 1, 2), sizes(empty, 0, 1, 2)
        assert kept + moved == len(KEYS) > moved > none == 0
        assert sizes(full, 2) + sizes(empty, 0, 2) == [kept, 0, moved]


def test_a_target_without_the_database_is_refused() -> None:
    with Fleet() as fleet:
        full, empty = fleet.launch(valkey(2), valkey(1))
        fleet.join(full, empty)
        in_database(full, 1, *[("SET", key, 1) for key in KEYS])
        before = full.topology()
        done = shardctl(full, "rebalance", "--cluster", "--yes")
        assert done.returncode == 1, done
        assert "has keys in database 1" in done.stderr
        assert full.topology() == empty.topology() == before
        assert sizes(full, 1) == [len(KEYS)]
