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


def rules(counts: PrefixCounts, stored=()) -> list[str]:
    info = dict(crosskeys(Mock(workers=[{"cross_samples": counts.samples()}])))
    found = candidates(sampled_requests(info), stored)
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
