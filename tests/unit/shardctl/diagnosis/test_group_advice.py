"""`shardctl doctor` suggests a key group from the cross-shard requests that workers sampled.

A key group is a rule that keeps keys with a common prefix in one slot.
"""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from protocol.settings.key_groups import KeyGroups
from router.control.info.keys import crosskeys
from router.worker.batching.prefixes import TRACKED_MAX, PrefixCounts
from shardctl.diagnosis.group_advice import candidates, sampled_requests


def rules(counts: PrefixCounts, stored=(), active="none") -> list[str]:
    info = dict(crosskeys(Mock(workers=[{"cross_samples": counts.samples()}])))
    found = candidates(sampled_requests(info), stored, KeyGroups.decode(active))
    return KeyGroups.of(rule for _, rule in found).arguments()


@pytest.mark.parametrize(
    ("requests", "expected"),
    [
        (["cart:@:items cart:@:total"], ["cart: 2"]),
        (["cart:@ cart:@:total"], ["cart: 2"]),
        (["q:wait q:job:@"], ["q: 1"]),
        (["app:queue:@:wait app:queue:@:done"], ["app:queue: 3"]),
        (["app:queue:@:a app:queue:@:b", "app:cart:@:a app:cart:@:b"], ["app: 3"]),
        (["jobs:mail:wait jobs:mail:@", "jobs:mail:@ jobs:mail:@:lock"], ["jobs: 2"]),
        (["a,b=\\:@:x a,b=\\:@:y"], ['"a,b=\\\\:" 2']),
        (["user_@_cart user_@_name"], ["user_ 2x_"]),
        (["pending working:@"], ["working: {pending}"]),
        (["only:@:one"], []),
        (["cart:@:{a} cart:@:{b}"], []),
    ],
)
def test_the_narrowest_rule_that_covers_the_requests_is_chosen(requests, expected) -> None:
    counts = PrefixCounts(lambda: 0.0)
    for number in range(20):
        for request in requests:
            counts.note(request.replace("@", str(number)).encode().split(), 7)
    assert rules(counts) == expected


def test_undeclared_keys_of_other_scripts_in_the_batch_do_not_widen_the_rule() -> None:
    counts = PrefixCounts(lambda: 0.0)
    for number in range(3):
        counts.note_script([b"jobs:mail:id"], [b"jobs:sms:4", b"jobs:mail:%d" % number], 100)
    assert rules(counts) == ["jobs: 2"]


def test_a_frequent_prefix_survives_many_rare_ones() -> None:
    counts = PrefixCounts(lambda: 0.0)
    for number in range(4 * TRACKED_MAX):
        counts.note([b"%d:a" % number, b"%d:b" % number], 1)
        counts.note([b"hot:%d:a" % number, b"hot:%d:b" % number], 1)
    assert rules(counts) == ["hot: 2"]
    assert counts.top()[0][:2] == (b"hot:", 2)


def test_no_rule_gathers_unrelated_keys_that_are_most_of_the_data() -> None:
    counts = PrefixCounts(lambda: 0.0)
    for number in range(60):
        counts.note([b"left:%d" % number, b"right:%d" % number], 7)
    assert rules(counts, [b"right:%d" % number for number in range(60)]) == []


@pytest.mark.parametrize(
    ("active", "keys", "expected"),
    [
        ("job:={schedule}", "retry job:@", ["retry {schedule}"]),
        ("bull:=2", "bull:mail:wait audit", ["audit {bull:mail}"]),
        ("bull:=2", "bull:mail:wait bull:sms:@", ["bull: 1"]),
        ("bull:=2", "cart:@:a cart:@:b", ["cart: 2"]),
    ],
)
def test_advice_keeps_together_what_the_active_rules_do(active, keys, expected):
    counts = PrefixCounts(lambda: 0.0)
    for number in range(20):
        counts.note(keys.replace("@", str(number)).encode().split(), 7)
    assert rules(counts, active=active) == expected


@pytest.mark.parametrize("is_mixed", [False, True])
def test_sharing_a_batch_does_not_relate_two_applications(is_mixed):
    counts = PrefixCounts(lambda: 0.0)
    for number in range(20):
        counts.note_script([b"ids"], [b"job:%d" % number], 7, is_mixed=is_mixed)
        counts.note_script([b"q:id"], [b"job:1", b"q:%d" % number], 7, is_mixed=True)
    assert rules(counts) == ["job: {ids}", "q: 1"][is_mixed:]
