"""Tests the cached sets of documents that an ACL user with restricted keys may read."""

import random

import pytest

from shards.modules.search.index import subsets
from shards.modules.search.index.index import Index
from shards.modules.search.schema.definition import Definition


class Tenant:
    def __init__(self, number):
        self.prefix, self.calls = b"%d:" % number, 0

    def __call__(self, key):
        self.calls += 1
        return key.startswith(self.prefix)


@pytest.mark.parametrize("limit", [3000, subsets.SUBSETS_BYTES_MAX])
def test_subsets_follow_reused_ids(limit, monkeypatch):
    monkeypatch.setattr(subsets, "SUBSETS_BYTES_MAX", limit)
    monkeypatch.setattr(subsets, "LOG_IDS_MIN", 1)
    rng, index, tenants = random.Random(0), Index(Definition(b"i")), list(map(Tenant, range(4)))
    for _ in range(2000):
        tenant = rng.choice(tenants)
        if index.delete(key := b"%b%d" % (tenant.prefix, rng.randrange(3))) is None:
            index.put(key, {})
        if rng.random() < 0.1:
            assert {index.keys[n] for n in index.subset(tenant)} == set(filter(tenant, index.ids))
            index.check()


def test_each_of_many_tenants_tests_a_key_once():
    index, tenants = Index(Definition(b"i")), list(map(Tenant, range(100)))
    for number in range(5):
        index.put(b"%d:" % number, {})
        assert sum(len(index.subset(tenant)) for tenant in tenants) == number + 1
    assert {tenant.calls for tenant in tenants} == {5}
