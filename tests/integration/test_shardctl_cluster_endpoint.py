"""Tests shardctl against a TLS cluster whose nodes share one hostname.

The hostname resolves to a different node on each connection.
"""

from __future__ import annotations

import socket
import subprocess
from contextlib import ExitStack
from itertools import combinations, cycle

import pytest

from shardctl.common.client import Target
from shardctl.migrate.servers import MigrationError, Source
from shardctl.sharding.node_moves import Primaries
from tests.support import certificates
from tests.support.durable import started
from tests.support.migrations import AT_ONCE, run, shardctl
from tests.support.patience import until
from tests.support.replicas import running
from tests.support.servers import Oracle, free_port, free_ports

pytestmark = [
    pytest.mark.extended,
    pytest.mark.usefixtures("ours_only"),
    pytest.mark.skipif(not certificates.HAS_OPENSSL, reason="needs openssl"),
]

NAME = "cluster.invalid"
SLOTS_BY_KEY = {"b": "0 5460", "c": "5461 10922", "a": "10923 16383"}


def tls_settings(directory, name):
    """Issue a certificate for `name` only, and return the CONFIG SET that installs it."""
    files, crt, key = certificates.certificates(), directory / "crt", directory / "key"
    command = (
        f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -noenc -keyout {key} "
        f"-out {crt} -subj /CN={name} -addext subjectAltName=DNS:{name} "
        f"-CA {files.ca_crt} -CAkey {files.ca_key}"
    )
    subprocess.run(command.split(), check=True, capture_output=True)
    return f"CONFIG SET tls-cert-file {crt} tls-key-file {key}"


def link_states(node):
    return [line.split()[7] for line in run(node, "CLUSTER NODES").splitlines()]


@pytest.fixture(scope="module")
def cluster():
    """A Redis cluster with TLS, as a dict from TLS port to node."""
    with ExitStack() as stack:
        nodes = {}
        for slots in SLOTS_BY_KEY.values():
            port = free_port()
            tls = ("--tls-port", str(port), *certificates.server_options())
            node = nodes[port] = Oracle(*AT_ONCE, "--cluster-enabled", "yes", *tls)
            node.port = free_ports(1)
            stack.enter_context(started(node))
            run(node, f"CLUSTER ADDSLOTSRANGE {slots}")
            run(node, tls_settings(node.directory, NAME))
        for node, other in combinations(nodes.values(), 2):
            run(node, f"CLUSTER MEET 127.0.0.1 {other.port}")
        for node, key in zip(nodes.values(), SLOTS_BY_KEY, strict=True):
            until(lambda node=node: b"state:ok" in run(node, "CLUSTER INFO"))
            until(lambda node=node: link_states(node) == [b"connected"] * len(nodes))
            run(node, f"SET {key} {key}")
        yield nodes


@pytest.fixture
def resolve(monkeypatch):
    """Return a function that makes the hostname NAME resolve to a given list of local ports.

    Each DNS lookup of NAME then returns 127.0.0.1 with the next port, round-robin.
    """
    real = socket.getaddrinfo

    def to(ports):
        turns = cycle(ports)

        def getaddrinfo(host, port, *args, **options):
            address = ("127.0.0.1", next(turns)) if host == NAME else (host, port)
            return real(*address, *args, **options)

        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)

    return to


@pytest.fixture(scope="module")
def target():
    with running() as server:
        yield server


@pytest.mark.parametrize("mode", ["scan", "replica"])
def test_every_primary_is_migrated(cluster, target, resolve, monkeypatch, mode):
    resolve(port for port in cluster for _ in range(2))
    monkeypatch.setenv("SSL_CERT_FILE", certificates.certificates().ca_crt)  # like a public CA
    run(target, "FLUSHALL")
    shardctl(target, "migrate", f"--from=rediss://{NAME}", f"--mode={mode}", "--yes")
    assert run(target, "MGET a b c") == [b"a", b"b", b"c"]


def test_a_node_with_a_certificate_for_another_name_is_refused(cluster, target, resolve):
    first, second, _ = cluster
    resolve([first])
    node, authority = cluster[second], f"--from-cacert={certificates.certificates().ca_crt}"
    (node.directory / "other").mkdir()
    run(node, tls_settings(node.directory / "other", "other.invalid"))
    try:
        done = shardctl(target, "migrate", f"--from=rediss://{NAME}", authority, "--check", code=1)
        assert f"not valid for '{NAME}'" in done.output
    finally:
        run(node, tls_settings(node.directory, NAME))


def test_an_address_that_leads_to_another_node_is_refused(cluster):
    one, other, _ = cluster.values()
    with pytest.raises(MigrationError, match="expected cluster node"):
        Source(Target(port=one.port, node_id=run(other, "CLUSTER MYID").decode()))


def test_rebalance_connects_to_each_primary(cluster, resolve):
    resolve(cluster)
    with Primaries(Target(NAME, tls=True, ca_file=certificates.certificates().ca_crt)) as primaries:
        primaries.connect()
        reached = [client.call("CLUSTER", "MYID") for client in primaries.clients]
        assert reached == [node.id for node in primaries.nodes]
