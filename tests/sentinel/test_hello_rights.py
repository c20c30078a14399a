"""Only those who could replace the primary anyway can make a sentinel believe a hello message."""

from __future__ import annotations

import socket

import pytest

from sentinel.core.messages import HELLO_CHANNEL
from tests.sentinel.fleet import Fleet
from tests.sentinel.network import IP
from tests.sentinel.world import Redis, World

APPLICATION = "~app:* &* +@all -@dangerous +info"
REDIS_DOCUMENTED = (
    "allchannels +multi +slaveof +ping +exec +subscribe +config|rewrite +role +publish +info "
    "+client|setname +client|kill +script|kill"
)
LIBRARY = (
    "#!lua name=l\nredis.register_function('f', function(k, a) return redis.call(unpack(a)) end)"
)
STRANGER = "f" * 40


@pytest.fixture
def fleet():
    with Fleet() as fleet:
        yield fleet


@pytest.mark.parametrize("renames", [{}, {"SLAVEOF": "", "REPLICAOF": "R"}, {"PUBLISH": "SAY"}])
def test_a_hello_takes_the_right_to_change_roles(own_server, renames):
    options = (word for pair in renames.items() for word in ("--rename-command", *pair))
    server, publish = own_server(extra=tuple(options)), renames.get("PUBLISH", "PUBLISH")
    hello, other = (publish, HELLO_CHANNEL, "m"), (publish, HELLO_CHANNEL + "2", "m")
    script = "EVAL", "return redis.call(unpack(ARGV))"
    ways = (
        lambda words: [words],
        lambda words: [("MULTI",), words, ("EXEC",)],
        lambda words: [
            ("MULTI",),
            ("MSET", "app:1", 1, "app:2", 1, "app:3", 1),
            words,
            ("EXEC",),
        ],
        lambda words: [(*script, 0, *words)],
        lambda words: [(*script, 3, "app:1", "app:2", "app:3", *words)],
        lambda words: [("FCALL", "f", 0, *words)],
        lambda words: [("MULTI",), (*script, 0, *words), ("EXEC",)],
    )
    with server.client() as admin, server.client() as client, server.client() as listener:
        admin.call("FUNCTION", "LOAD", LIBRARY)
        listener.call("SUBSCRIBE", HELLO_CHANNEL)
        for rules, is_allowed in (
            (APPLICATION, False),
            (f"{APPLICATION} +replicaof|no +failover", False),
            (f"~* &{HELLO_CHANNEL} &{HELLO_CHANNEL}2 +@all -replicaof -slaveof", False),
            (f"{APPLICATION} +replicaof", True),
            (f"{APPLICATION} (+slaveof)", True),
            (f"~* {REDIS_DOCUMENTED} +eval +fcall +mset", True),
        ):
            assert (
                admin.call("ACL", "SETUSER", "u", "reset", "on", ">p", *rules.split())[:1] == b"+"
            )
            client.call("AUTH", "u", "p")
            for way in ways[:3] if "PUBLISH" in renames else ways:  # scripts lack renamed commands
                assert client.pipeline(way(other))[-1].endswith(b":0\r\n"), (rules, way(other))
                replies = b"".join(client.pipeline(way(hello)))
                assert (b"access a channel" not in replies) == is_allowed, (rules, replies)
                admin.call(publish, HELLO_CHANNEL, "end")
                for text in [b"m"] * is_allowed + [b"end"]:
                    assert listener.read_reply(10).split()[-1] == text
        assert HELLO_CHANNEL.encode() in admin.call("ACL", "LOG")


def test_a_queued_hello_is_refused_once_the_right_is_gone(own_server):
    server = own_server()
    with server.client() as admin, server.client() as client:
        admin.call("ACL", "SETUSER", "u", "on", ">p", *REDIS_DOCUMENTED.split())
        client.pipeline([("AUTH", "u", "p"), ("MULTI",), ("PUBLISH", HELLO_CHANNEL, "m")])
        admin.call("ACL", "SETUSER", "u", "-slaveof")
        assert b"NOPERM" in client.call("EXEC")


@pytest.mark.distributed
def test_sentinels_meet_with_the_documented_user_and_an_application_cannot_join_them(fleet):
    users = f"user app on >app {APPLICATION}", f"user watcher on >w {REDIS_DOCUMENTED}"
    primary = fleet.add("shardis", *users, password="secret")
    upstream = f"replicaof {IP} {primary.port}", "masterauth secret"
    replica = fleet.add("shardis", *users, *upstream, password="secret")
    lines = (
        f"sentinel monitor main {IP} {primary.port} 2",
        "sentinel auth-user main watcher",
        "sentinel auth-pass main w",
        "user app on >app &* +@all -@dangerous",
    )
    sentinels = [fleet.add(kind, *lines, password="secret") for kind in ("ours", "theirs")]
    fleet.ready()
    fleet.until(lambda: all(x.healthy("sentinels") and x.healthy("replicas") for x in sentinels))
    with socket.create_server((IP, 0)) as trap, replica.client() as listener:
        hello = f"{IP},{trap.getsockname()[1]},{STRANGER},9,main,{IP},{replica.port},9"
        listener.pipeline([("AUTH", "secret"), ("SUBSCRIBE", HELLO_CHANNEL)])
        for target in primary, replica, sentinels[0]:
            with target.client() as client:
                assert client.call("AUTH", "app", "app") == b"+OK\r\n"
                assert client.call("PUBLISH", HELLO_CHANNEL, hello).startswith(b"-NOPERM")
        primary.ask(f"PUBLISH {HELLO_CHANNEL} replicated")
        fleet.until(lambda: listener.read_reply(10).split()[-1] == b"replicated")
        for one in sentinels:
            assert (len(one.ask("SENTINEL SENTINELS main")), one.primary_port()) == (
                1,
                primary.port,
            )
        trap.setblocking(False)
        with pytest.raises(BlockingIOError):
            trap.accept()


@pytest.mark.parametrize("primary_state", ["up", "down", "demoted"])
@pytest.mark.parametrize("named", ["stranger", "replica", "promoted replica"])
def test_a_relayed_hello_moves_only_a_failed_primary_to_a_promoted_replica(primary_state, named):
    world = World(sentinels=1, quorum=2)
    (sentinel,), (primary, replica, relay) = world.sentinels, world.servers
    stranger, sender = Redis(world, 8, None), Redis(world, 9, None)
    if named == "promoted replica":
        replica.upstream = None
    if primary_state == "down":
        primary.kill()
    elif primary_state == "demoted":
        primary.upstream = replica.port
    world.run(3500)
    assert (replica.upstream is None) == (named == "promoted replica")
    port = stranger.port if named == "stranger" else replica.port
    hello = f"{IP},{sender.port},{STRANGER},5,main,{IP},{port},5"
    relay.execute(None, ["PUBLISH", HELLO_CHANNEL, hello])
    world.run(50)
    assert STRANGER in sentinel.group.peers
    is_adopted = named == "promoted replica" and primary_state != "up"
    found = sentinel.group.primary.address.port, sentinel.group.config_epoch
    assert found == ((replica.port, 5) if is_adopted else (primary.port, 0))
    assert not stranger.sockets


def test_a_relayed_hello_cannot_give_the_new_primary_a_hostname_of_its_own():
    world = World(sentinels=1, quorum=2)
    (sentinel,), (primary, replica, relay) = world.sentinels, world.servers
    sentinel.state.settings.resolve_hostnames, sentinel.names["chosen"] = True, IP
    sender, replica.upstream = Redis(world, 9, None), None
    primary.kill()
    world.run(3500)
    hello = f"{IP},{sender.port},{STRANGER},5,main,chosen,{replica.port},5"
    relay.execute(None, ["PUBLISH", HELLO_CHANNEL, hello])
    world.run(50)
    address = sentinel.group.primary.address
    assert (address.host, address.port) == (IP, replica.port)
