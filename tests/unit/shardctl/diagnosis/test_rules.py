"""Tests the rules that shardctl recommends for keeping related keys in one slot.

For example, if `rate:USER` and `usage:USER` are used together, it must recommend one rule per
prefix, not one per user.
"""

from itertools import product

import pytest

from protocol.settings.key_groups import NO_GROUPS
from router.shape.traffic import Kind, Request, Sample
from shardctl.diagnosis.rules import recommend


@pytest.mark.parametrize(
    "users",
    [
        ["".join(letters) for letters in product("xyz", repeat=3)],
        [str(number) for number in range(10, 40)],
        [f"10.0.{number}.7" for number in range(30)],
    ],
    ids=["names", "numbers", "addresses"],
)
def test_a_shared_tag_names_no_user(users):
    pairs = [(f"rate:{user}".encode(), f"usage:{user}".encode()) for user in users]
    sample = Sample([Request(Kind.DEPENDENT, keys) for keys in pairs] * 5)
    assert recommend(sample, NO_GROUPS).arguments() == ["rate: {rate:}", "usage: {rate:}"]


@pytest.mark.parametrize(
    "token", ["hunter", "sk-live-9Fq2xY7c", "Zx-Qw_1r-Tb", "qwertzuiopasdfghjklm"]
)
def test_a_busy_token_is_not_named_beside_rare_ones(token):
    def request(name):
        return Request(Kind.DEPENDENT, (f"limit:{name}:n".encode(), f"limit:{name}:t".encode()))

    sample = Sample([request(token)] * 50 + [request("other"), request("another")])
    (rule,) = recommend(sample, NO_GROUPS).rules
    assert token.encode() not in rule.prefix
    assert len({rule.hashed_part(key) for key in request(token).keys}) == 1
