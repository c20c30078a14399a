"""What a subscriber hears from a script that publishes, and is then refused a write."""

from __future__ import annotations

import pytest

from tests.support.resp_client import parse
from tests.support.servers import Configuration

SCRIPT = "redis.call('PUBLISH', 'news', 'early') redis.call('INCR', 'a') redis.call('INCR', 'b')"


def outcome(server, script, keys):
    with server.client() as client, server.client() as subscriber:
        client.call("DEL", "a", "b")
        subscriber.call("SUBSCRIBE", "news")
        client.call("CONFIG", "SET", "min-replicas-to-write", 1)
        try:
            reply = client.call("EVAL", script, len(keys), *keys)
        finally:
            client.call("CONFIG", "SET", "min-replicas-to-write", 0)
        client.call("PUBLISH", "news", "end")
        heard = []
        while (message := parse(subscriber.read_reply()).value[-1].value) != b"end":
            heard.append(message)
        return reply, heard, client.call("EXISTS", "a", "b")


@pytest.mark.parametrize("keys", ["", "a", "ab"])
@pytest.mark.parametrize(("shebang", "heard"), [("", [b"early"]), ("#!lua\n", [])])
def test_only_a_shebang_refuses_a_script_at_its_start(shebang, heard, keys, oracle, server_pool):
    expected = outcome(oracle, shebang + SCRIPT, keys)
    assert expected[0].startswith(b"-NOREPLICAS")
    assert expected[1:] == (heard, b":0\r\n")
    ours = server_pool.get(Configuration(shards=4, workers=2))
    assert outcome(ours, shebang + SCRIPT, keys) == expected
