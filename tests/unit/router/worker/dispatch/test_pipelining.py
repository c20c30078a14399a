"""Which commands a worker sends together with a WATCH, or with a change of subscriptions."""

import pytest

from tests.support.rig import Rig, Shard, reply_to


def names(runs):
    return [run.raw.split()[2].decode().removeprefix("SHARDIS.") for run in runs]


@pytest.mark.parametrize("shards", [1, 3])
def test_a_watch_on_one_shard_does_not_stop_the_pipeline(shards):
    rig = Rig(shards)
    key = rig.key(0)
    rig.send(rig.client(), ("SET", key, 1), ("WATCH", key), ("GET", key), ("UNWATCH",))
    assert names(rig.shards[0].runs()) == ["SET", "WATCH", "GET", "UNWATCH"]


def test_exec_waits_until_its_watch_is_answered():
    rig = Rig()
    key = rig.key(0)
    rig.send(rig.client(), ("WATCH", key), ("MULTI",), ("SET", key, 1), ("EXEC",))
    (watch,) = rig.shards[0].runs()
    rig.shards[0].answer(reply_to(watch, b"+OK\r\n"))
    rig.tick()
    (block,) = rig.shards[0].runs()
    assert block.watches


def test_a_watch_on_two_shards_waits_for_earlier_replies():
    rig = Rig()
    rig.send(rig.client(), ("GET", rig.key(0)), ("WATCH", rig.key(0), rig.key(1)))
    assert [names(shard.runs()) for shard in rig.shards] == [["GET"], [], []]


def test_a_watch_waits_for_a_cross_shard_write():
    rig = Rig()
    rig.send(rig.client(), ("MSET", rig.key(0), 1, rig.key(1), 1), ("WATCH", rig.key(0)))
    assert "WATCH" not in names(rig.shards[0].runs())


@pytest.mark.parametrize(
    ("shards", "sent"), [(1, ["GET", "SUBSCRIBE"] * 2 + ["GET"]), (3, ["GET"])]
)
def test_only_a_single_shard_gets_subscriptions_among_other_commands(shards, sent):
    rig = Rig(shards)
    get = "GET", rig.key(0)
    changes = ("SUBSCRIBE", "a"), ("PSUBSCRIBE", "b"), get, ("UNSUBSCRIBE",)
    rig.send(rig.client(), ("HELLO", 3), get, *changes, get)
    assert names(rig.shards[0].runs()) == sent


def test_a_new_shard_is_told_of_a_change_in_flight():
    rig = Rig(1)
    rig.send(rig.client(), ("SUBSCRIBE", "news"))
    rig.dispatcher.set_shard_count(2)
    rig.shards.append(added := Shard(1))
    rig.up(1, added)
    assert added.link.fetch().endswith(b"news")
    rig.dispatcher.subscriptions.check()


def test_a_change_outlives_its_shard():
    rig = Rig(1)
    rig.send(client := rig.client(), ("SUBSCRIBE", "news"), ("PING",))
    assert client.take() == b""
    rig.dispatcher.shard_down(0)
    rig.tick()
    assert client.take().split()[2::2] == [b"subscribe", b"news", b"*2", b"pong"]
    rig.up(0, restarted := Shard(2))
    assert restarted.link.fetch().endswith(b"news")
    rig.dispatcher.subscriptions.check()
