"""Whether a slot's key list counts as complete."""

import asyncio
import json

import pytest
from starlette.requests import Request

from dashboard import keys
from shardctl.common.key_slots import SLOTS

SLOT = 15891  # of the hash tag {t}


class FakeSession:
    """Every SCAN returns `count` keys, of which the first `expired` are gone afterwards."""

    def __init__(self, databases, count, expired, cursor):
        self.keyspace = b"".join(b"db%d:keys=1\r\n" % number for number in range(databases))
        self.names = [b"{t}%d" % number for number in range(count)]
        self.gone = self.names[:expired]
        self.cursor = cursor

    async def call(self, _, section):
        return self.keyspace if section == "keyspace" else b""

    async def read_all(self, *commands):
        replies = {"SCAN": [self.cursor, self.names], "TYPE": b"string"}
        return [
            keys.MISSING if one[-1] in self.gone and one[0] == "PTTL" else replies.get(one[0], 1)
            for one in commands
        ]


@pytest.mark.parametrize(
    ("databases", "count", "expired", "cursor", "expected"),
    [
        (1, 100, 0, 0, (100, True)),
        (1, 101, 0, 0, (100, False)),
        (1, 50, 10, SLOT + 1, (40, True)),
        (1, 150, 10, 0, (90, False)),
        (1, 100, 10, SLOT + SLOTS, (90, False)),
        (1, 0, 0, SLOT + SLOTS, (0, False)),  # the scan runs out of steps
        (2, 50, 0, 0, (100, True)),
        (2, 60, 10, 0, (90, False)),
    ],
)
def test_a_list_is_complete_if_no_key_was_left_out(databases, count, expired, cursor, expected):
    request = Request({"type": "http", "path_params": {"slot": SLOT}, "query_string": b""})
    session = FakeSession(databases, count, expired, cursor)
    answer = json.loads(asyncio.run(keys.keys_of_slot(request, session)).body)
    assert (len(answer["keys"]), answer["complete"]) == expected
