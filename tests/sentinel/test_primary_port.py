"""Tests `primary-port`, the port on which any server connects its clients to the current primary.

The tests use one primary and one replica, without sentinels.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import ssl

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from actors.system.descriptors import RESERVED_CLIENTS
from sessions.net.admission import TOO_MANY
from shardctl.lifecycle.demo_balancer import Balancer
from tests.sentinel.fleet import PATIENCE_SECONDS, Fleet
from tests.support.certificates import HAS_OPENSSL, certificates
from tests.support.replicas import info
from tests.support.servers import free_ports

pytestmark = pytest.mark.distributed


class Pair(Fleet):
    def start(self, *lines):
        self.primary, self.replica = self._add(lines), self._add(lines)
        self.ready()
        return self

    def _add(self, lines):
        port = free_ports(2)
        server = self.add(
            "shardis",
            *("shards 1", "io-workers 1", "appendonly no", "health-grace-period 0"),
            *("enable-debug-command local", "enable-protected-configs local"),
            f"primary-port {port}",
            *(line.format(spare=port + 1) for line in lines),
        )
        server.front = port
        return server

    def reset(self):
        for one in self.processes:
            settings = "protected-mode no min-replicas-to-write 0 maxclients 100"
            assert one.ask(f"CONFIG SET {settings} primary-port-timeout 120") == "OK"
        self.primary.ask("REPLICAOF NO ONE")
        self.follow(self.replica, self.primary)
        # A link from before the promotion can still show as up, so compare the replication IDs.
        self.until(lambda: len({info(one)["master_replid"] for one in self.processes}) == 1)
        self.shows(self.replica, "master_link_status:up")
        self.shows(self.replica, "relayed_clients:0")
        self.primary.ask("FLUSHALL")
        return self

    def follow(self, replica, primary):
        assert replica.ask(f"REPLICAOF 127.0.0.1 {primary.port}").startswith("OK")

    def shows(self, server, line):
        self.until(lambda: f"\n{line}\r" in server.ask("INFO clients replication"))


def connect(server, **options):
    return redis.Redis(
        "127.0.0.1",
        server.front,
        socket_timeout=PATIENCE_SECONDS,
        socket_connect_timeout=PATIENCE_SECONDS,
        retry=Retry(NoBackoff(), 0),
        **options,
    )


def send(server, data):
    with socket.create_connection(("127.0.0.1", server.front), PATIENCE_SECONDS) as connection:
        connection.sendall(data + b"\r\n")
        return connection.makefile("rb")


def reply(server, data):
    with send(server, data) as stream:
        return stream.readline()


@pytest.fixture(scope="module")
def shared():
    with Pair() as pair:
        yield pair.start()


@pytest.fixture
def pair(shared):
    return shared.reset()


def test_transactions_blocking_and_pubsub_work_through_a_replica(pair):
    value = bytes(range(256)) * 20_000
    with connect(pair.replica) as client, client.pubsub() as subscriber:
        assert client.pipeline().set("a", value).get("a").execute() == [True, value]
        with send(pair.replica, b"BRPOPLPUSH jobs done 0") as blocked:
            pair.shows(pair.primary, "blocked_clients:1")
            client.rpush("jobs", "x")
            assert blocked.read(7) == b"$1\r\nx\r\n"
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=None)["type"] == "subscribe"
        assert client.publish("news", "hello") == 1
        assert subscriber.get_message(timeout=None)["data"] == b"hello"


def test_a_relayed_client_is_not_local(pair):
    for command in (b"DEBUG SLEEP 0", b"CONFIG SET dbfilename dump.rdb"):
        assert reply(pair.primary, command) == b"+OK\r\n"
        with send(pair.replica, b"RESET\r\n" + command) as stream:
            assert stream.readline() == b"+RESET\r\n"
            assert stream.readline().startswith(b"-ERR")
    with connect(pair.replica) as relayed, connect(pair.primary) as direct:
        assert relayed.client_info()["relayed-for"].startswith("127.0.0.1:")
        assert "relayed-for" not in direct.client_info()
    assert reply(pair.replica, b"AUTH nobody wrong").startswith(b"-WRONGPASS")
    assert "relayed-for=127.0.0.1:" in str(pair.primary.ask("ACL LOG 1"))
    pair.primary.ask("CONFIG SET protected-mode yes")
    assert reply(pair.primary, b"PING") == b"+PONG\r\n"
    assert reply(pair.replica, b"PING").startswith(b"-DENIED This connection was relayed")


def test_role_commands_and_bad_preambles_are_refused(pair):
    for command in (b"REPLICAOF NO ONE", b"SLAVEOF NO ONE", b"FAILOVER", b"PSYNC ? -1", b"SYNC"):
        for server in pair.processes:
            assert b"main port" in reply(server, command)
    for line in (b"\0RELAY 0 a:1", b"\0RELAY 1 a:1 user=x", b"\0" * 1000):
        assert b"invalid relay preamble" in reply(pair.primary, line)
    assert reply(pair.replica, b"\0RELAY 7 a:1") == b"+OK\r\n"
    assert b"Relay loop" in reply(pair.replica, b"\0RELAY 8 a:1")
    assert "Unable to listen" in pair.primary.ask(f"CONFIG SET port {pair.primary.front}")


def test_a_switch_closes_connections_without_an_error_reply(pair):
    with send(pair.primary, b"BLPOP a 0") as direct, send(pair.replica, b"BLPOP a 0") as relayed:
        pair.shows(pair.primary, "blocked_clients:2")
        assert pair.primary.ask("FAILOVER") == "OK"
        assert direct.read() == relayed.read() == b""
    assert [reply(one, b"INCR n") for one in pair.processes] == [b":1\r\n", b":2\r\n"]
    assert pair.replica.ask("ROLE")[0] == "master"


def test_the_fence_closes_connections_and_new_ones_wait(pair):
    with send(pair.primary, b"PING") as old:
        assert old.readline() == b"+PONG\r\n"
        pair.primary.ask("CONFIG SET min-replicas-to-write 2")
        assert old.read() == b""
    with send(pair.replica, b"INCR n") as patient:
        with send(pair.primary, b"INCR n"):
            pair.shows(pair.primary, "clients_waiting_for_primary:2")
        for one in pair.processes:
            one.ask("CLIENT KILL TYPE normal")
        pair.primary.ask("CONFIG SET primary-port-timeout 1")
        assert reply(pair.primary, b"INCR n").startswith(b"-NOPRIMARY")
        pair.primary.ask("CONFIG SET min-replicas-to-write 0")
        assert patient.readline() == b":1\r\n"
    assert pair.primary.ask("GET n") == "1"


def test_subscribers_stay_while_a_replica_lags_but_not_once_it_has_left(pair):
    pair.primary.ask("CONFIG SET min-replicas-to-write 1 min-replicas-max-lag 3")
    pair.shows(pair.primary, "min_slaves_good_slaves:1")
    with send(pair.primary, b"SUBSCRIBE news") as subscriber:
        assert subscriber.read(33).endswith(b"news\r\n:1\r\n")
        assert pair.replica.ask("CLIENT PAUSE 600000 WRITE") == "OK"  # like a long transaction
        try:
            with send(pair.primary, b"INCR n") as writer:
                assert writer.read() == b":1\r\n"
            assert pair.primary.ask("INCR n").startswith("NOREPLICAS")
            assert pair.primary.ask("PUBLISH news hi") == "1"
            assert subscriber.read(35).endswith(b"$2\r\nhi\r\n")
            assert pair.replica.ask("REPLICAOF NO ONE") == "OK"
            assert subscriber.read() == b""
        finally:
            pair.replica.ask("CLIENT UNPAUSE")
            pair.primary.ask("CONFIG SET min-replicas-max-lag 10")


def test_an_isolated_server_sends_its_clients_to_the_others(pair):
    sentinel = free_ports(3)  # nothing listens there
    front, address = sentinel + 1, sentinel + 2
    backends = pair.replica.front, front  # the balancer starts with the last
    with Pair() as lone, contextlib.closing(Balancer("127.0.0.1", address, backends)):
        server = lone.add(
            "shardis",
            *("shards 1", "appendonly no", "health-grace-period 0", "primary-port-timeout 100"),
            *(f"primary-port {front}", "sentinel-group main"),
            f"sentinel-addresses 127.0.0.1:{sentinel}",
            f"sentinel-servers 127.0.0.1:{pair.primary.port}",
        )
        server.front = front
        lone.until(lambda: server.ask("REPLICAOF NO ONE") == "OK")
        lone.until(lambda: reply(server, b"PING") == b"+PONG\r\n")
        server.ask("CONFIG SET min-replicas-to-write 1")
        with redis.Redis("127.0.0.1", address, socket_timeout=None) as client:
            assert client.incr("n") == 1
        assert pair.primary.ask("GET n") == "1"
        lone.shows(server, "sentinel_state:isolated")
        assert server.ask("CONFIG SET bind -127.0.0.1") == "OK"
        with pytest.raises(ConnectionRefusedError):
            reply(server, b"PING")
        lone.follow(server, pair.primary)
        lone.shows(server, "sentinel_state:ready")
        assert reply(server, b"INCR n") == b":2\r\n"


def test_the_blocked_clients_of_a_lost_relay_take_no_jobs(pair):
    with send(pair.replica, b"BRPOP jobs 0") as relayed, send(pair.primary, b"BRPOP jobs 0") as own:
        pair.shows(pair.primary, "blocked_clients:2")
        pids = pair.replica.pids()
        for pid in pids:  # like a lost machine, a stopped replica closes no connection
            os.kill(pid, signal.SIGSTOP)
        try:
            pair.shows(pair.primary, "blocked_clients:1")
            assert pair.primary.ask("LPUSH jobs a b") == "2"
            assert own.readline() == b"*2\r\n"
            assert pair.primary.ask("LRANGE jobs 0 -1") == ["b"]
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)
        assert relayed.read() == b""


def test_a_relayed_client_outlasts_a_short_break_of_the_link(pair):
    with send(pair.replica, b"BRPOP jobs 3") as relayed:
        pair.shows(pair.primary, "blocked_clients:1")
        assert pair.primary.ask("CLIENT KILL TYPE replica") == "1"
        assert relayed.readline() == b"*-1\r\n"


def test_a_cycle_is_reported(pair):
    pair.follow(pair.primary, pair.replica)
    pair.replica.ask("CONFIG SET primary-port-timeout 1")
    pair.until(lambda: b"Relay loop" in reply(pair.replica, b"PING"))
    for one in pair.processes:
        pair.shows(one, "clients_waiting_for_primary:0")


def test_relays_count_towards_maxclients(pair):
    with pair.replica.client(PATIENCE_SECONDS) as admin:
        with send(pair.replica, b"PING") as first:
            assert first.readline() == b"+PONG\r\n"
            admin.call("CONFIG", "SET", "maxclients", "2")
            assert b"max number of clients" in reply(pair.replica, b"PING")
        pair.until(lambda: reply(pair.replica, b"PING") == b"+PONG\r\n")
        admin.call("CONFIG", "SET", "maxclients", "100")


def test_members_get_in_when_waiting_clients_fill_maxclients(pair):
    primary = pair.primary
    assert pair.replica.ask("REPLICAOF NO ONE") == "OK"
    pair.shows(primary, "connected_slaves:0")
    assert primary.ask("CONFIG SET min-replicas-to-write 1 maxclients 5") == "OK"
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(send(primary, b"INCR n")) for _ in range(8)]
        assert b"max number of clients" in clients[-1].readline()
        sentinel, idle, reader = (stack.enter_context(primary.client()) for _ in range(3))
        assert sentinel.call("CLIENT", "SETNAME", "sentinel-1234abcd-cmd") == b"+OK\r\n"
        reader.send(b"GET n\r\n")
        for client in (reader, idle):
            assert client.read_to_end(PATIENCE_SECONDS).endswith(TOO_MANY)
        crowd = [stack.enter_context(primary.client()) for _ in range(RESERVED_CLIENTS + 1)]
        pair.follow(pair.replica, primary)
        assert clients[0].readline().startswith(b":")
        assert all(one.read_to_end(PATIENCE_SECONDS) == TOO_MANY for one in crowd)
        assert sentinel.call("PING") == b"+PONG\r\n"


@pytest.mark.skipif(not HAS_OPENSSL, reason="no openssl command")
def test_tls_runs_end_to_end():
    files = certificates()
    trust = {"ssl": True, "ssl_ca_certs": files.ca_crt}
    identity = {"ssl_certfile": files.client_crt, "ssl_keyfile": files.client_key}
    with Pair() as pair:
        pair.start(
            *("tls-port {spare}", f"tls-ca-cert-file {files.ca_crt}", "tls-auth-clients-user CN"),
            *(f"tls-cert-file {files.server_crt}", f"tls-key-file {files.server_key}"),
        ).reset()
        pair.primary.ask("ACL SETUSER client on +@all ~*")
        for server in pair.processes:
            with connect(server, **trust, **identity, decode_responses=True) as client:
                assert client.acl_whoami() == "client"
                assert ("relayed-for" in client.client_info()) == (server is pair.replica)
            with connect(server, **trust) as client, pytest.raises(redis.ConnectionError):
                client.ping()
        pair.primary.crash()
        pair.replica.ask("CONFIG SET primary-port-timeout 1")
        context = ssl.create_default_context(cafile=files.ca_crt)
        context.load_cert_chain(files.client_crt, files.client_key)
        plain = socket.create_connection(("127.0.0.1", pair.replica.front), PATIENCE_SECONDS)
        with context.wrap_socket(plain, server_hostname="localhost") as secure:
            assert secure.recv(1000).startswith(b"-NOPRIMARY")
