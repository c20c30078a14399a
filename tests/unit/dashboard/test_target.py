"""How the dashboard reaches its server."""

import pytest

from dashboard.connection import Target
from router.config import Config
from tests.support import certificates


def target(changes):
    return Target.of({**Config().values, **changes})


@pytest.mark.skipif(not certificates.HAS_OPENSSL, reason="no openssl command")
def test_the_client_certificate_is_loaded_with_its_own_passphrase():
    files = certificates.certificates()
    values = {
        "port": 0,
        "tls-port": 6380,
        "tls-ca-cert-file": files.ca_crt,
        "tls-cert-file": files.server_crt,
        "tls-key-file": files.server_key,
        "tls-client-cert-file": files.rsa_crt,
        "tls-client-key-file": files.rsa_key,
    }
    assert target(values | {"tls-client-key-file-pass": certificates.PASSWORD}).context
    with pytest.raises(OSError, match=r"rsa\.key"):
        target(values | {"tls-client-key-file-pass": "wrong"})


@pytest.mark.parametrize("bind", ["", "-192.0.2.1"])
@pytest.mark.parametrize("ports", [{"port": 6379}, {"port": 0, "tls-port": 6380}])
def test_a_port_without_an_address_is_not_dialled(bind, ports):
    assert target(ports | {"bind": bind, "unixsocket": "s"}) == Target(path="s")
    with pytest.raises(OSError, match="no address"):
        target(ports | {"bind": bind})


@pytest.mark.parametrize("bind", ["* -::*", "-127.0.0.1", "-192.0.2.1 127.0.0.1"])
def test_the_first_available_address_is_dialled(bind):
    assert target({"bind": bind, "unixsocket": "s"}) == Target("127.0.0.1", 6379)
