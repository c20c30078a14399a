"""Faults that the oracles have too, and that newer releases of Redis or Valkey have fixed."""

from __future__ import annotations

import pytest

from tests.support.resp_client import encode, parse

pytestmark = pytest.mark.usefixtures("ours_only")

OK = b"+OK\r\n"


@pytest.fixture
def client(shardis):
    with shardis.client() as client:
        yield client


@pytest.fixture
def limited(shardis, client):
    """A client that may use only the keys that begin with "own"."""
    assert client.call("ACL", "SETUSER", "limited", "on", ">secret", "+@all", "~own*") == OK
    with shardis.client() as limited:
        assert limited.call("AUTH", "limited", "secret") == OK
        yield limited
    client.call("ACL", "DELUSER", "limited")


@pytest.mark.parametrize(
    "line",
    [
        "PFMERGE {}",
        "GEORADIUS own 0 0 1 m STORE own2 STORE {}",
        "GEORADIUSBYMEMBER own member 1 m STOREDIST own2 STOREDIST {}",
        "SORT own BY nosort STORE own2 STORE {}",
    ],
)
def test_acl_rules_cover_the_key_that_is_written(client, limited, line):
    client.call("GEOADD", "own", 0, 0, "member")
    words = line.format("other").split()
    assert limited.call(*words).startswith(b"-NOPERM")
    assert limited.call("EVAL", "return redis.call(unpack(ARGV))", 0, *words).startswith(b"-")
    assert client.call("EXISTS", "other") == b":0\r\n"
    assert not limited.call(*line.format("own3").split()).startswith(b"-")
    assert client.call("EXISTS", "own3") == b":1\r\n"


def test_swapping_databases_invalidates_what_clients_have_cached(shardis, client):
    client.call("SET", "k", "v")
    with shardis.client(resp=3) as tracker:
        assert tracker.call("CLIENT", "TRACKING", "on") == OK
        tracker.call("GET", "k")
        assert client.call("SWAPDB", 0, 1) == OK
        assert tracker.read_reply() == b">2\r\n$10\r\ninvalidate\r\n_\r\n"


def test_a_monitor_sees_no_password_of_a_malformed_login(shardis, client):
    with shardis.client() as monitor:
        assert monitor.call("MONITOR") == OK
        client.send(encode("AUTH", "name", "hunter2", "more") + encode("ECHO", "end"))
        assert b"hunter2" not in monitor.read_through(b'"end"')


def test_the_new_key_event_stays_beside_all_other_classes(client):
    assert client.call("CONFIG", "SET", "notify-keyspace-events", "AEn") == OK
    shown = client.call("CONFIG", "GET", "notify-keyspace-events")
    assert client.call("CONFIG", "SET", "notify-keyspace-events", "") == OK
    assert parse(shown).value[1].value == b"AnE"


def test_restore_refuses_a_ttl_that_overflows(client):
    client.call("SET", "k", "v")
    payload = parse(client.call("DUMP", "k")).value
    assert b"invalid expire time" in client.call("RESTORE", "k", 2**63 - 1, payload, "REPLACE")
    assert client.call("TTL", "k") == b":-1\r\n"


def test_broadcasts_name_only_the_keys_that_the_user_may_read(shardis, client, limited):
    limited.call("HELLO", 3)
    assert limited.call("CLIENT", "TRACKING", "ON", "BCAST") == OK
    assert client.call("SET", "secret", 1) == client.call("SET", "own", 1) == OK
    assert limited.read_reply() == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$3\r\nown\r\n"
    assert limited.call("PING") == b"+PONG\r\n"


@pytest.mark.parametrize("revoke", [("DELUSER", "first"), ("SETUSER", "first", "resetchannels")])
def test_another_login_does_not_keep_a_revoked_subscription(shardis, client, revoke):
    for name, channels in ("first", "&*"), ("deaf", "&other"), ("second", "&news"):
        assert client.call("ACL", "SETUSER", name, "reset", "on", ">p", "+@all", channels) == OK
    with shardis.client(resp=3) as deaf, shardis.client(resp=3) as second:
        for name, subscriber in ("deaf", deaf), ("second", second):
            assert subscriber.call("AUTH", "first", "p") == OK
            subscriber.call("SUBSCRIBE", "news")
            assert subscriber.call("AUTH", name, "p") == OK
        assert not client.call("ACL", *revoke).startswith(b"-")
        assert deaf.read_to_end() == b""
        assert second.call("PING") == b"+PONG\r\n"
    client.call("ACL", "DELUSER", "first", "deaf", "second")


@pytest.mark.parametrize(
    "line", ["XCLAIM x g d 0 1-1", "XAUTOCLAIM x g d 0 0", "XREADGROUP GROUP g c STREAMS x 0"]
)
def test_a_delivery_count_stops_at_its_maximum(client, line):
    most = (1 << 63) - 1
    client.call("XADD", "x", "1-1", "f", "v")
    client.call("XGROUP", "CREATE", "x", "g", 0)
    client.call("XCLAIM", "x", "g", "c", 0, "1-1", "FORCE", "RETRYCOUNT", most)
    assert b"1-1" in client.call(*line.split())
    assert client.call("XPENDING", "x", "g", "-", "+", 1).endswith(b":%d\r\n" % most)


@pytest.mark.parametrize(("condition", "replies"), [("GT", (0, 0, 1)), ("LT", (0, 1, 0))])
def test_a_field_ttl_takes_xx_beside_a_comparison_as_in_valkey(client, condition, replies):
    client.call("HSET", "h", "none", 1, "long", 1, "short", 1)
    client.call("HEXPIRE", "h", 9000, "FIELDS", 1, "long")
    client.call("HEXPIRE", "h", 1000, "FIELDS", 1, "short")
    reply = client.call("HEXPIRE", "h", 5000, "XX", condition, "FIELDS", 3, "none", "long", "short")
    assert reply == b"*3\r\n:%d\r\n:%d\r\n:%d\r\n" % replies
