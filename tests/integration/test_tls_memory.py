"""A memory shortage limits new TLS connections, but locks nobody out."""

import contextlib
import itertools

import pytest

from actors.system.descriptors import RESERVED_CLIENTS
from sessions.net.admission import TOO_MANY
from tests.support.certificates import HAS_OPENSSL, client_context
from tests.support.memory_peak import MemoryPeak
from tests.support.patience import until
from tests.support.replicas import info
from tests.support.resp_client import RespClient, bulk

MB = 1 << 20
VALUE = bytes(20_000)

pytestmark = [
    pytest.mark.long,
    pytest.mark.fresh_interpreter,
    pytest.mark.usefixtures("ours_only"),
    pytest.mark.skipif(not HAS_OPENSSL, reason="no openssl command to make certificates with"),
]


def test_new_connections_are_refused_only_while_memory_is_short(own_server):
    server = own_server(shards=1, workers=1, transport="tls", extra=("--memory-limit", "128mb"))
    context = client_context()

    def connect(stack):
        with contextlib.suppress(OSError):
            client = stack.enter_context(RespClient(server.tls_port, tls=context))
            if (reply := client.call("GET", 0)) != TOO_MANY:
                assert reply == bulk(VALUE)
                return client
        return None

    def is_served(client):
        with contextlib.suppress(OSError):
            return client.call("PING") == b"+PONG\r\n"
        return False

    with RespClient(server.port) as plain, MemoryPeak(server.pid) as memory:
        assert set(plain.pipeline(("SET", n, VALUE) for n in range(700))) == {b"+OK\r\n"}
        with contextlib.ExitStack() as stack:
            clients = []
            while len(clients) < 950 and (client := connect(stack)):
                clients.append(client)
            # The last ones were in the reserve, which they have to leave.
            until(lambda: not is_served(clients[-1]))
            served = [is_served(client) for client in clients]
            assert 300 < served.index(False) < 950 - RESERVED_CLIENTS
            assert served.count(False) <= int(info(server, "stats")["rejected_connections"])
            assert until(lambda: connect(stack))
            assert memory.peak_bytes() < 124 * MB
        with contextlib.ExitStack() as stack:
            until(lambda: connect(stack))
        until(lambda: plain.call("SET", "after", 1) == b"+OK\r\n", 30)


def test_a_full_server_with_a_pool_of_clients_accepts_an_administrator(own_server):
    server = own_server(shards=1, workers=1, transport="tls", extra=("--memory-limit", "128mb"))
    context = client_context()
    with contextlib.ExitStack() as stack:
        pool = [stack.enter_context(RespClient(server.tls_port, tls=context)) for _ in range(200)]
        for number in itertools.count():
            if pool[0].call("SET", number, VALUE).startswith(b"-OOM"):
                break
        for key in range(10):
            administrator = stack.enter_context(RespClient(server.tls_port, tls=context))
            assert administrator.call("DEL", key) == b":1\r\n"
