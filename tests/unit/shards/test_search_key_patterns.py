"""Tests `KeyPatterns.covers`, which checks ACL key patterns against key prefixes.

For example, `t*` covers the search index prefix `t1:`, because it permits every key that starts
with `t1:`.
"""

from itertools import product

import pytest

from shards.modules.search.index.acl import KeyPatterns


def strings(alphabet, length_max):
    for length in range(length_max + 1):
        yield from map(bytes, product(alphabet, repeat=length))


@pytest.mark.parametrize("pattern", [b"*", b"t*", b"t?:*", b"*:*", b"t[0-9]:*", rb"t\1*"])
def test_a_glob_that_matches_the_prefix_and_ends_in_a_star_covers_it(pattern):
    assert KeyPatterns((b"other*", pattern)).covers([b"t1:"])


def test_every_key_under_a_covered_prefix_is_permitted():
    for pattern, prefix in product(strings(b"a*?[]^-\\", 4), (b"", b"a", b"*", b"aa")):
        permits = KeyPatterns((pattern + b"*",))
        if permits.covers([prefix]):
            assert all(permits(prefix + rest) for rest in (b"a", b"z", b"z*z")), (pattern, prefix)
