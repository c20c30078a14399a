"""Certificate rotation and login by certificate, on the main port and on a shard's port."""

from __future__ import annotations

import shutil

import pytest

from tests.support.certificates import HAS_OPENSSL, certificates, client_context, mount_secret
from tests.support.datasets import ask
from tests.support.patience import until
from tests.support.resp_client import RespClient, bulk
from tests.support.servers import Configuration, Shardis

pytestmark = [
    pytest.mark.usefixtures("ours_only"),
    pytest.mark.skipif(not HAS_OPENSSL, reason="no openssl command to make certificates with"),
]


@pytest.fixture(scope="module")
def server():
    extra = "--cluster-enabled", "yes"
    server = Shardis(Configuration(shards=1, workers=2, transport="tls", extra=extra))
    server.start()
    yield server
    server.kill()


def at_each_port(server, look, certificate=""):
    found = set()
    for port in (server.tls_port, server.tls_port + 1):
        with RespClient(port, tls=client_context(certificate), timeout=60) as client:
            found.add(look(client))
    return found


def test_changed_files_are_reloaded(server, tmp_path):
    def names():
        return at_each_port(server, lambda one: one.socket.getpeercert()["subject"][0][0][1])

    mount_secret(tmp_path, "server")
    certificate, key = str(tmp_path / "tls.crt"), str(tmp_path / "tls.key")
    with server.client() as old:
        ask(old, "CONFIG", "SET", "tls-cert-file", certificate, "tls-key-file", key)
        shutil.copy(certificates().second_crt, certificate)
        until(lambda: "Keeping the previous ones" in server.log(), 60)
        assert names() == {"server"}
        mount_secret(tmp_path, "second")
        until(lambda: "Reloaded the TLS certificates" in server.log(), 60)
        assert names() == {"second"}
        assert old.call("PING") == b"+PONG\r\n"
        files = (
            "tls-cert-file",
            certificates().server_crt,
            "tls-key-file",
            certificates().server_key,
        )
        ask(old, "CONFIG", "SET", *files)


def test_a_certificate_logs_its_user_in(server):
    def replies(certificate, *command):
        return at_each_port(server, lambda client: client.call(*command), certificate)

    refused = {b"-NOAUTH Authentication required.\r\n"}
    with server.client() as admin:
        ask(admin, "ACL", "SETUSER", "client", "on", ">secret", "+acl|whoami")
        ask(admin, "CONFIG", "SET", "requirepass", "pw", "tls-auth-clients", "optional")
        assert replies("client", "PING") == refused
        ask(admin, "CONFIG", "SET", "tls-auth-clients-user", "cn")
        assert ask(admin, "CONFIG", "GET", "tls-auth-clients-user")[1] == b"CN"
        assert replies("client", "ACL", "WHOAMI") == {bulk(b"client")}
        assert {reply[:7] for reply in replies("client", "GET", "k")} == {b"-NOPERM"}
        ask(admin, "ACL", "SETUSER", "client", "off")
        for certificate in ("", "second", "client"):
            assert replies(certificate, "PING") == refused
        logged = {(entry[3], entry[7], entry[9]) for entry in ask(admin, "ACL", "LOG")}
        assert logged >= {(b"tls-cert", b"", b"client"), (b"tls-cert", b"", b"second")}
        until(lambda: b"acl_access_denied_tls_cert:4\r" in admin.call("INFO", "stats"), 60)
        ask(admin, "CONFIG", "SET", "requirepass", "")
