"""What INFO and `shardctl doctor` report about cross-shard work."""

from __future__ import annotations

import re

import pytest

from tests.support.shardctl import as_json, shardctl

pytestmark = pytest.mark.usefixtures("ours_only")


def test_the_doctor_reports_the_share_and_the_hot_key(shardis, connect):
    client, hot = connect(), b"{a}\x1b[2J"
    client.call("CONFIG", "RESETSTAT")
    client.pipeline([("SUNION", hot, b"{b}%d" % n) for n in range(70)])
    client.pipeline([("MGET", "a", "b")] * 30 + [("GET", "a")] * 100)
    found = as_json(shardis, "doctor")["cross_shard"]
    assert found["commands"] == 100
    assert found["batches"] * found["batch_size"] == pytest.approx(70, rel=0.05)
    assert 45 < found["percent"] <= 50
    assert found["keys"] == [{"key": r"{a}\x1b[2J", "requests": 70}]
    assert r"'{a}\x1b[2J'" in shardctl(shardis, "doctor").stdout

    client.call("ACL", "SETUSER", "stats", "on", "nopass", "+info")
    viewer = connect()
    viewer.call("AUTH", "stats", "any")
    seen = viewer.call("INFO", "batching", "crosskeys")
    client.call("ACL", "DELUSER", "stats")
    assert b"cross_shard_commands:100" in seen
    assert b"cross_key" not in seen


def test_a_script_in_a_batch_is_not_charged_for_the_scripts_before_it(connect):
    client = connect()
    script = "redis.call('STRLEN', KEYS[1]) for i = 1, 20000 do end return 1"
    client.call("CONFIG", "RESETSTAT")
    client.pipeline([("EVAL", script, 2, "a", "b")] * 500)
    stats = client.call("INFO", "commandstats")
    spent = dict(re.findall(rb"cmdstat_(\w+):calls=500,usec=(\d+)", stats))
    assert int(spent[b"strlen"]) < int(spent[b"eval"])
