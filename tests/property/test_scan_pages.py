"""The shards' replies to one SCAN call merge into the reply that a single shard would give."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocol.replies import ReplyError
from protocol.scan_pages import merge_pages
from protocol.slots import key_slot
from tests.support.resp_client import encode, parse


def page(keys, cursor, count):
    """Return the encoded SCAN reply that a shard holding `keys` would send to its worker.

    `keys` must be sorted by slot, and `cursor` is the slot to start at. Keys that end in "0" are
    scanned but not returned, as if MATCH had rejected them.
    """
    later = [key for key in keys if key_slot(key) >= cursor]
    # Scan `count` keys, and then the rest of the last one's slot.
    visited = [key for key in later if key_slot(key) <= key_slot(later[:count][-1])]
    following = key_slot(later[len(visited)]) if len(visited) < len(later) else 0
    slots = b"".join(key_slot(key).to_bytes(2, "little") for key in visited)
    shown = encode(*(key for key in visited if not key.endswith(b"0")))
    return b"*4\r\n:%d\r\n:%d\r\n$%d\r\n%b\r\n%b" % (following, count, len(slots), slots, shown)


@given(st.sets(st.integers(0, 200), max_size=60), st.integers(1, 5), st.integers(1, 30))
def test_merged_pages_equal_those_of_one_shard(numbers, shards, count):
    keys = sorted((b"{%d}%d" % (number // 3, number) for number in numbers), key=key_slot)
    owned = [[key for key in keys if key_slot(key) % shards == one] for one in range(shards)]
    cursor = None
    while cursor != 0:
        expected, merged = (
            parse(merge_pages([], [page(one, cursor or 0, count) for one in layout])).value
            for layout in ([keys], owned)
        )
        assert merged[0] == expected[0]
        assert sorted(key.value for key in merged[1].value) == sorted(
            key.value for key in expected[1].value
        )
        cursor = int(merged[0].value)


@pytest.mark.parametrize("raw", [b"", b"*4\r\n:0\r\n", b"*4\r\n:0\r\n:1\r\n$9\r\nab\r\n*0\r\n"])
def test_a_truncated_page_is_refused(raw):
    with pytest.raises(ReplyError):
        merge_pages([], [raw])
