"""No anonymous visitor or scrape gets more from the dashboard than from the server's own ports."""

from __future__ import annotations

import base64
import socket

import pytest

from tests.support import certificates
from tests.support.browsing import Browser
from tests.support.patience import until
from tests.support.replicas import call, info
from tests.support.servers import free_port

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]
needs_openssl = pytest.mark.skipif(not certificates.HAS_OPENSSL, reason="no openssl command")
OK = b"+OK\r\n"
REMOTE = {"x-forwarded-for": "192.0.2.7"}


@pytest.fixture
def start(own_server):
    def start(transport, *options):
        port = free_port()
        extra = "--dashboard-port", str(port), *options
        server = own_server(shards=1, workers=1, transport=transport, extra=extra)
        assert call(server, "ACL", "SETUSER", "admin", "on", ">secret", "+@all") == OK
        assert call(server, "ACL", "SETUSER", "guest", "on", "nopass", "+@all") == OK
        context = certificates.client_context() if transport == "tls" else None
        return server, Browser(port, context).wait()

    return start


def scrape(browser, login="", headers=None):
    basic = {"authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
    answer = browser.request("/metrics", headers=basic | (headers or {}))
    assert answer.status != 200 or b"redis_up 1.0" in answer.body
    return answer.status


def assert_needs_a_password(browser, headers=None):
    until(lambda: browser.request("/", headers=headers).status == 303)
    browser.cookies.clear()
    for login in ":", "default:", "default:anything", "guest:", "guest:anything":
        user, _, password = login.partition(":")
        answer = browser.request("/login", {"user": user, "password": password}, headers)
        assert (answer.status, browser.cookies) == (401, {}), login
        assert "has a password" in answer.json["error"]
        assert scrape(browser, login, headers) == 401, login
    assert scrape(browser, headers=headers) == 401
    assert browser.request("/login", {"user": "admin", "password": "secret"}, headers).status == 200
    assert browser.request("/api/config", headers=headers).status == 200
    assert scrape(browser, "admin:secret", headers) == 200
    assert browser.request("/healthz").json["status"] == "ok"


@pytest.mark.sample
def test_a_server_with_only_a_socket(start):
    server, browser = start("unix", "--unixsocketperm", "700")
    assert browser.request("/").status == 200
    browser.begin()
    assert call(server, "CONFIG", "SET", "port", 0) == OK
    until(lambda: browser.act("config", {"name": "hz", "value": "10"}).status == 401)
    assert_needs_a_password(browser)
    for _ in range(3):
        assert scrape(browser, "admin:secret") == 200
    assert info(server, "stats")["acl_access_denied_auth"] == "1", "one probe for each password"


@needs_openssl
@pytest.mark.parametrize("certificate", ["yes", "optional", "no"])
def test_a_server_with_only_tls(start, certificate):
    server, browser = start("tls")
    assert call(server, "CONFIG", "SET", "port", 0, "tls-auth-clients", certificate) == OK
    browser.wait()
    if certificate == "yes":
        assert_needs_a_password(browser)
    else:
        assert browser.request("/").status == scrape(browser) == 200


@needs_openssl
@pytest.mark.parametrize("certificate", ["yes", "optional"])
def test_the_server_s_certificate_logs_no_visitor_in(start, certificate):
    server, browser = start("tls", "--tls-auth-clients-user", "CN")
    assert call(server, "ACL", "SETUSER", "server", "on", "+@all") == OK  # the certificate's CN
    changes = "port", 0, "tls-auth-clients", certificate, "requirepass", "main"
    assert call(server, "CONFIG", "SET", *changes) == OK
    browser.wait()
    assert browser.request("/").status == 303
    assert browser.sign_in("", "").status == scrape(browser) == 401
    assert browser.sign_in("default", "main").status == scrape(browser, "default:main") == 200


@needs_openssl
def test_the_dashboard_presents_the_client_certificate(start, tmp_path):
    files = certificates.certificates()
    authority = certificates.issue(tmp_path / "ca.crt", "clients", 2)
    client = certificates.issue(tmp_path / "client.crt", "client", 2, authority)
    server, browser = start("tls")
    changes = (
        *("port", 0, "tls-auth-clients", "yes", "tls-ca-cert-file", str(authority)),
        *("tls-client-cert-file", str(client), "tls-client-key-file", files.server_key),
    )
    assert call(server, "CONFIG", "SET", *changes) == OK
    assert_needs_a_password(browser.wait())


def test_a_proxy_does_not_open_a_loopback_only_server(start):
    _, browser = start("unix", "--bind", "127.0.0.1", "--protected-mode", "no")
    assert_needs_a_password(browser, REMOTE)
    assert scrape(browser) == 200


@pytest.mark.parametrize(("rule", "status"), [("-info", 403), ("off", 401)])
def test_protected_mode_holds_whatever_the_default_user_may_do(start, rule, status):
    server, browser = start("unix", "--bind", "*", "--protected-mode", "yes")
    assert call(server, "ACL", "SETUSER", "default", rule) == OK
    assert browser.request("/login", {"user": "guest", "password": ""}, REMOTE).status == status
    assert scrape(browser, "guest:", REMOTE) == status
    assert scrape(browser, "guest:") == 200


def test_a_server_on_another_address_than_its_dashboard(start):
    server, browser = start("unix", "--protected-mode", "no")
    assert call(server, "CONFIG", "SET", "bind", "*") == OK
    until(lambda: scrape(browser, headers=REMOTE) == 200)
    assert browser.request("/", headers=REMOTE).status == scrape(browser, headers=REMOTE) == 200
    assert call(server, "CONFIG", "SET", "bind", "127.0.0.2") == OK
    browser.cookies.clear()
    until(lambda: scrape(browser, headers=REMOTE) == 401)
    assert_needs_a_password(browser, REMOTE)
    assert scrape(browser) == 200, "a local visitor can reach any local address"


def test_an_address_that_cannot_be_bound_leaves_the_sessions(start):
    server, browser = start("tcp", "--dashboard-bind", "127.0.0.1")
    browser.sign_in("admin", "secret")
    with socket.create_server(("127.0.0.2", browser.port)):
        reply = call(server, "CONFIG", "SET", "dashboard-bind", "127.0.0.1 127.0.0.2")
    assert b"Unable to listen" in reply
    assert browser.request("/api/session").json["user"] == "admin"
    assert call(server, "CONFIG", "SET", "dashboard-bind", "127.0.0.1 127.0.0.2") == OK
    browser.wait()
    socket.create_connection(("127.0.0.2", browser.port)).close()


def test_numbers_of_any_length_get_a_clear_error(start):
    _, browser = start("tcp")
    browser.sign_in("admin", "secret")
    for path in "slots", "slots/history", "shards/history", "replication/history":
        assert browser.request(f"/api/{path}/{'9' * 5000}").status == 404, path
    assert browser.request("/api/slots/1?first=xyz").status == 400


def test_a_former_password_does_not_sign_in_a_user_that_has_none(start):
    server, browser = start("unix")
    assert call(server, "CONFIG", "SET", "port", 0) == OK
    assert_needs_a_password(browser)
    assert call(server, "ACL", "SETUSER", "admin", "nopass") == OK
    assert browser.request("/login", {"user": "admin", "password": "secret"}).status == 401


def test_a_new_dashboard_user_takes_over_the_sampling(start):
    server, browser = start("tcp")
    assert browser.request("/").status == 200
    settings = "dashboard-user", "admin", "dashboard-password", "secret"
    assert call(server, "CONFIG", "SET", *settings) == OK
    until(lambda: b"user=admin" in call(server, "CLIENT", "LIST"))


def test_a_server_with_a_port_but_no_address(start):
    server, browser = start("unix")
    assert call(server, "CONFIG", "SET", "bind", "") == OK
    assert_needs_a_password(browser)
