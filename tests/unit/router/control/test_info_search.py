"""The fields of INFO search, from made-up shard stats."""

from types import SimpleNamespace

from router.control.info.search import search


def test_a_shard_that_has_never_answered_is_left_out():
    shard = {"search_bytes": 7, "indexes": [(b"books", 3, 7, 0, 1.0)]}
    fields = dict(search(SimpleNamespace(shards=[None, shard])))
    assert fields["search_used_memory_indexes"] == 7
    assert fields["search_index_0"].startswith("name=books,docs=3,")
