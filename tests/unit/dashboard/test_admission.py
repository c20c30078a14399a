"""Which visitors of the dashboard could also connect to the server."""

import pytest
from starlette.requests import Request

from dashboard.admission import could_connect, open_addresses

PLAIN = {"port": 6379, "tls-port": 0, "tls-auth-clients": "yes"}


@pytest.mark.parametrize(
    ("bind", "dialled", "expected"),
    [
        ("* -::*", "192.0.2.1", True),
        ("* -::*", "2001:db8::1", True),
        ("0.0.0.0", "192.0.2.1", True),
        ("0.0.0.0", "2001:db8::1", False),
        ("127.0.0.1 -::1", "192.0.2.1", False),
        ("127.0.0.1 192.0.2.1", "192.0.2.1", True),
        ("192.0.2.2", "192.0.2.1", False),
        ("", "192.0.2.1", False),
    ],
)
def test_a_remote_visitor_must_have_dialled_an_address_of_the_server(bind, dialled, expected):
    scope = {"type": "http", "headers": [], "client": ("192.0.2.9", 1), "server": (dialled, 8379)}
    addresses = open_addresses(PLAIN | {"bind": bind})
    assert could_connect(Request(scope), addresses, is_protected=False) is expected
    assert not could_connect(Request(scope), addresses, is_protected=True)


@pytest.mark.parametrize("header", [b"forwarded", b"x-forwarded-for", b"x-real-ip"])
@pytest.mark.parametrize("hop", ["127.0.0.1", "192.0.2.1"])
def test_only_a_wildcard_address_covers_a_proxied_visitor(header, hop):
    scope = {"type": "http", "headers": [(header, b"")], "client": (hop, 1), "server": (hop, 8379)}
    for bind, expected in (hop, False), ("*", True):
        addresses = open_addresses(PLAIN | {"bind": bind})
        assert could_connect(Request(scope), addresses, is_protected=False) is expected
