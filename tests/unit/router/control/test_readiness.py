"""With min-sync-replicas, a failover needs every replica, and otherwise only one."""

import pytest

from router.control.health.readiness import problem_of


@pytest.mark.parametrize(
    ("flags", "voters", "is_ready"),
    [("slave", 2, True), ("s_down,slave", 0, True), ("s_down,slave", 2, False)],
)
def test_a_replica_that_is_down_prevents_only_an_election(flags, voters, is_ready):
    primary = {"flags": "master", "role-reported": "master", "num-slaves": "2"}
    replicas = [{"flags": one, "slave-priority": "100"} for one in ("slave", flags)]
    assert (problem_of(primary, replicas, voters) == "") == is_ready
