"""With one shard, a change of subscriptions does not stop its connection's pipeline."""

import pytest

from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.resp_client import encode
from tests.support.servers import Configuration

PIPELINES = {
    "own message": "HELLO 3; SUBSCRIBE a; GET k; PUBLISH a x; UNSUBSCRIBE a; GET k; PUBLISH a y",
    "cancelled change": "HELLO 3; SUBSCRIBE a; PUBLISH a x; UNSUBSCRIBE a; SUBSCRIBE a; GET k",
    "pattern": "HELLO 3; PSUBSCRIBE a*; PUBLISH ab x; PUNSUBSCRIBE; PUBSUB NUMPAT",
    "shard channel": "HELLO 3; SSUBSCRIBE a; SPUBLISH a x; SUNSUBSCRIBE; SPUBLISH a y",
    "counts": "HELLO 3; PUBSUB CHANNELS; SUBSCRIBE a; PUBSUB NUMSUB a; UNSUBSCRIBE; PUBSUB NUMPAT",
    "RESP2": "SUBSCRIBE a b; GET k; PING; UNSUBSCRIBE a; PING x; UNSUBSCRIBE; GET k; PING",
    "RESET": "HELLO 3; SUBSCRIBE a; PUBLISH a x; RESET; PUBLISH a y; SUBSCRIBE b",
    "HELLO": "HELLO 3; SUBSCRIBE a; PUBLISH a x; UNSUBSCRIBE; HELLO 2; SUBSCRIBE a",
    "EXEC": "HELLO 3; SUBSCRIBE a; MULTI; PUBLISH a x; EXEC; UNSUBSCRIBE a",
    "PING in an earlier EXEC": "MULTI; SET k 1; PING; EXEC; SUBSCRIBE a",
    "EXEC of the coordinator": "HELLO 3; SUBSCRIBE a; MULTI; ECHO e; SELECT 0; INCR n; DEL n;"
    "PUBLISH a x; EXEC; UNSUBSCRIBE a; MULTI; PING; DEL n; PUBLISH a y; EXEC; SUBSCRIBE a",
    "blocking": "SUBSCRIBE a; UNSUBSCRIBE a; BLPOP none 0.01; SUBSCRIBE a",
    "REPLY OFF": "HELLO 3; CLIENT REPLY OFF; SUBSCRIBE a; GET k; CLIENT REPLY ON; UNSUBSCRIBE",
    "long name": f"HELLO 3; SUBSCRIBE {'a' * 100_000}; GET k; SUBSCRIBE {'b' * 200_000}; GET k",
}


@pytest.fixture
def shardis(server_pool):
    return server_pool.get(Configuration(shards=1, workers=2))


def send(client, pipeline):
    client.send(b"".join(encode(*line.split()) for line in pipeline.split(";")))


def transcript(server, pipeline):
    with server.client() as client:
        send(client, f"{pipeline}; QUIT")
        output = []
        with pytest.raises(ConnectionError):  # noqa: PT012
            while True:
                output.append(client.read_reply())
    return [reply for reply in output if b"$6\r\nserver" not in reply]


@pytest.mark.parametrize("name", PIPELINES)
def test_replies_and_messages_come_in_the_order_of_redis(shardis, redis8, name):
    assert transcript(shardis, PIPELINES[name]) == transcript(redis8, PIPELINES[name])


def test_an_idle_unsubscribe_does_not_bring_the_output_limit_of_subscribers(shardis):
    with shardis.client() as client:
        client.call("SET", "large", bytes(1 << 20))
        client.call("HELLO", 3)
        send(client, "GET large;" * 50 + "UNSUBSCRIBE")
        with shardis.client() as other:
            until(lambda: b"cmd=unsubscribe" in other.call("CLIENT", "LIST"))
        assert [len(client.read_reply()) > 1 << 20 for _ in range(51)] == [True] * 50 + [False]


@pytest.mark.parametrize("others", [0, 1100])
def test_resubscribing_replays_no_message_that_was_delivered(shardis, others):
    """The changes arrive while a script runs, so before it publishes, and are applied after it."""
    script = "local t=os.clock() while os.clock()<t+0.2 do end redis.call('publish','a','once')"
    names = " ".join(f"other{number}" for number in range(others)) or "b"
    changes = ["UNSUBSCRIBE a", f"SUBSCRIBE {names}", f"UNSUBSCRIBE {names}", "SUBSCRIBE c"]
    changes += ["UNSUBSCRIBE c", "SUBSCRIBE a", "UNSUBSCRIBE a", "SUBSCRIBE a", "ECHO end"]
    with shardis.client() as publisher, shardis.client(resp=3) as client:
        client.call("SUBSCRIBE", "a")
        publisher.send(encode("EVAL", script, 0))
        send(client, "; GET k; ".join(changes))
        output = list(iter(client.read_reply, b"$3\r\nend\r\n"))
        assert publisher.read_reply() == b"$-1\r\n"  # or the next test could get its message
    assert sum(b"once" in reply for reply in output) <= 1


def test_a_keyspace_event_of_the_same_pipeline_is_heard(shardis):
    channel = "__keyspace@0__:k"
    pipeline = f"HELLO 3; SET k 0; SUBSCRIBE {channel}; INCR k; UNSUBSCRIBE; DEL k"
    with shardis.client() as admin:
        admin.call("CONFIG", "SET", "notify-keyspace-events", "KA")
        try:
            events = [one.split()[-1] for one in transcript(shardis, pipeline) if b"message" in one]
        finally:
            admin.call("CONFIG", "SET", "notify-keyspace-events", "")
    assert events == [b"incrby"]


def test_a_client_that_leaves_with_changes_in_flight_is_not_counted(shardis):
    with shardis.client(resp=3) as stays, shardis.client(resp=3) as leaves:
        for client in stays, leaves:
            client.call("SUBSCRIBE", "a")
        with stopped(shardis.shard_pids()[0]):
            send(leaves, "PING; UNSUBSCRIBE a; GET k; SUBSCRIBE b; GET k; PSUBSCRIBE *")
            assert leaves.read_reply() == b"+PONG\r\n"
            leaves.abort()
        until(
            lambda: stays.call("PUBSUB", "NUMPAT") + stays.call("PUBLISH", "b", 1) == b":0\r\n" * 2
        )
        assert stays.call("PUBLISH", "a", 1) == b":1\r\n"


def test_a_message_is_not_replayed_to_a_second_subscription(shardis):
    """Both SUBSCRIBEs arrive before it is published."""
    with shardis.client(resp=3) as client, shardis.client() as publisher:
        for number in range(20):
            send(client, "SUBSCRIBE a; GET k; UNSUBSCRIBE a; GET k; SUBSCRIBE a; ECHO end")
            publisher.call("PUBLISH", "a", number)
            output = client.read_through(b"$3\r\nend\r\n")
            send(client, "UNSUBSCRIBE a; ECHO end")
            output += client.read_through(b"$3\r\nend\r\n")
            assert output.count(b"message") == 1
