"""Replays commands recorded on RediSearch 2.10.5 and RedisJSON 2.8.3, and compares our replies.

Each line of the recording is [command, reply]. Most commands were generated at random.

Search scores were recorded for one document at a time, with INKEYS. With several documents, that
RediSearch version can leave some terms of an OR query out of a score.
"""

import json
from pathlib import Path

import pytest

from shards.modules.search.query import scoring
from tests.support.resp_client import parse
from tests.support.shard import Shard

RECORDING = Path(__file__).parents[1] / "data" / "module-replies.txt"


def plain(node):
    if isinstance(node.value, list):
        return [plain(child) for child in node.value]
    if node.value is None:
        return None
    return int(node.value) if node.kind == ":" else node.value.decode()


def pairs(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def scores(reply):
    return {key: float(score) for key, score in pairs(reply[1:]).items()}


def test_replies_match_the_recording(monkeypatch):
    monkeypatch.setattr(scoring, "B", 0.5)  # Redis 8 changed it to 0.75
    shard = Shard()
    for line in RECORDING.read_text().splitlines():
        command, theirs = json.loads(line)
        ours = plain(parse(shard.call(*command)))
        if "WITHSCORES" in command:
            assert scores(ours) == pytest.approx(scores(theirs), rel=1e-5), command
        elif command[0] == "FT.AGGREGATE":  # its total is not meaningful in Redis
            assert list(map(pairs, ours[1:])) == list(map(pairs, theirs[1:])), command
        elif command[:2] == ["FT.SEARCH", "h"] and "RETURN" not in command:
            # In Redis, the order of a hash's fields depends on the earlier results.
            assert (ours[0], ours[1::2]) == (theirs[0], theirs[1::2]), command
            assert list(map(pairs, ours[2::2])) == list(map(pairs, theirs[2::2])), command
        else:
            assert ours == theirs, command
