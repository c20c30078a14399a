"""What a failover needs of the replicas and the sentinels."""

import pytest

from router.control.health.readiness import Outlook, after_loss, problem_of, verdict


@pytest.mark.parametrize(
    ("flags", "voters", "is_ready"),
    [("slave", 2, True), ("s_down,slave", 0, True), ("s_down,slave", 2, False)],
)
def test_a_replica_that_is_down_prevents_only_an_election(flags, voters, is_ready):
    primary = {"flags": "master", "role-reported": "master", "num-slaves": "2"}
    replicas = [{"flags": one, "slave-priority": "100"} for one in ("slave", flags)]
    assert (problem_of(primary, replicas, voters) == "") == is_ready


@pytest.mark.parametrize(
    ("sentinels", "known", "quorum", "replicas", "candidates", "state"),
    [
        ("pqr", 3, 2, "qr", "qr", None),
        ("pqr", 4, 2, "qr", "qr", "impossible"),  # a replaced sentinel is still counted
        ("pqr", 3, 3, "qr", "qr", "impossible"),
        ("pq", 3, 2, "qr", "qr", "impossible"),
        ("qr", 3, 2, "qr", "qr", None),  # the primary's sentinel is the one that is down
        ("ppq", 3, 2, "qr", "qr", "impossible"),
        ("p", 1, 1, "qr", "qr", "impossible"),
        ("pqr", 3, 2, "pq", "p", "impossible"),
        ("pqrst", 5, 3, "qr", "qr", None),
        ("xyz", 3, 2, "qr", "qr", None),
        ("xyz", 4, 2, "qr", "qr", "degraded"),
        ("p", 1, 1, "pp", "pp", None),  # all on one machine
        ("ppp", 3, 2, "pp", "pp", None),
        ("ppp", 4, 2, "pp", "pp", "impossible"),
    ],
)
def test_the_rest_must_elect_and_promote(sentinels, known, quorum, replicas, candidates, state):
    """Each letter is a machine, and the primary is on p. `sentinels` are those that answer."""
    view = known, len(sentinels), quorum, "p", list(replicas), list(candidates)
    loss = after_loss([Outlook(one, *view) for one in sentinels], list(sentinels))
    assert (loss and loss[0]) == state


@pytest.mark.parametrize(
    ("known", "state"),
    [
        ((3, 4, 4), "impossible"),  # only the replacement has forgotten its predecessor
        ((4, 4, 3), "impossible"),
        ((3, 3, 4), None),  # whichever fails, a sentinel that knows three is left
    ],
)
def test_any_sentinel_may_fail_with_the_primary_if_all_share_an_address(known, state):
    able = [Outlook("p", count, 3, 2, "p", ["p", "p"], ["p", "p"]) for count in known]
    loss = after_loss(able, ["p"] * 3)
    assert (loss and loss[0]) == state


@pytest.mark.parametrize(("down_ms", "is_ready"), [(10_000, True), (10_001, False)])
def test_a_replica_whose_link_is_long_down_is_no_candidate(down_ms, is_ready):
    primary = {"flags": "master", "role-reported": "master", "num-slaves": "1"}
    primary["down-after-milliseconds"] = "1000"
    replica = {"flags": "slave", "slave-priority": "100", "master-link-down-time": str(down_ms)}
    assert (problem_of(primary, [replica], 0) == "") == is_ready


@pytest.mark.parametrize(("down", "state"), [(0, "unknown"), (1, "unknown"), (2, "impossible")])
def test_a_step_in_doubt_rules_out_any_promise(down, state):
    problems = {("host", port): "is down" * (port < down) for port in range(3)}
    assert verdict(problems, None, ["a doubt"])[0][1] == state


@pytest.mark.parametrize(("role", "cause"), [("master", "auth-pass"), ("slave", "takes a replica")])
def test_the_password_is_blamed_only_if_no_other_cause_is_seen(role, cause):
    primary = {"flags": "s_down,master", "role-reported": role, "num-slaves": "0"}
    assert cause in problem_of(primary, [], 0)
