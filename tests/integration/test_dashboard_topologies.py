"""The dashboard in a browser, for a group, a cluster, HTTPS and a search index."""

# ruff: noqa: F811 (imported fixtures)

from __future__ import annotations

import re

import pytest
from playwright.sync_api import expect

from tests.node.clusters import HALVES, Nodes, address
from tests.sentinel.fleet import Fleet
from tests.sentinel.groups import Group
from tests.support import certificates
from tests.support.browsing import Browser
from tests.support.chromium import (  # noqa: F401 (fixtures)
    MARKS,
    chromium,
    new_page,
    picture,
    sign_in,
)
from tests.support.servers import free_port

pytestmark = [pytest.mark.extended, *MARKS]


def opened(new_page, port):
    Browser(port).wait()
    page = new_page(port)
    page.goto("/")
    return page


def test_a_group_shows_its_sentinel_and_whether_it_could_fail_over(new_page):
    ports = [free_port() for _ in range(3)]
    with Fleet() as fleet:
        group = Group(fleet, lines=[[f"dashboard-port {port}"] for port in ports])
        group.sentinel.ask("SENTINEL DEBUG info-period 500")
        primary = group.primary()
        group.sentinel.ask("SENTINEL SET main down-after-milliseconds 60000")
        page = opened(new_page, ports[group.servers.index(primary)])
        sentinel = page.locator("#group tbody tr")
        expect(sentinel).to_have_text([f"127.0.0.1:{group.sentinel.port}ok"])
        expect(page.locator("#group-summary")).to_have_text("The group can fail over.")
        expect(page.locator("#replication .pair .state")).to_have_text(["up", "up"])
        picture(page, "group")
        group.sentinel.crash()
        expect(sentinel.locator(".state")).to_have_attribute("data-level", "warning")
        expect(page.locator("#group-summary")).not_to_have_text("The group can fail over.")
        picture(page, "group-without-sentinel")


def test_a_cluster_shows_its_nodes_and_one_that_fails(new_page):
    port = free_port()
    with Nodes() as fleet:
        small = "shards 1", "io-workers 1"
        nodes = [
            fleet.node("shardis", *small, *more) for more in ([f"dashboard-port {port}"], [], [])
        ]
        fleet.join(nodes, HALVES)
        fleet.settle(nodes)
        fleet.replicate(nodes[2], nodes[1])
        page = opened(new_page, port)
        names = (page.locator('[data-title="Node"]', has_text=address(one)) for one in nodes)
        own, other, replica = (page.locator("#nodes tr", has=name) for name in names)
        expect(own).to_contain_text("(this server)")
        expect(other.locator('[data-title="Slots"]')).to_have_text("8,192")
        expect(replica.locator('[data-title="Role"]')).to_have_text("replica")
        expect(page.locator("#nodes-summary")).to_have_attribute("data-level", "good")
        nodes[2].crash()
        for node in nodes[:2]:
            assert node.ask("CONFIG SET cluster-node-timeout 3000") == "OK"
        expect(replica.locator(".state")).to_have_text("failed")
        expect(page.locator("#nodes-summary")).not_to_have_attribute("data-level", "good")
        picture(page, "cluster")


@pytest.mark.skipif(not certificates.HAS_OPENSSL, reason="no openssl command")
def test_over_https_a_password_replaces_the_client_certificate(own_server, new_page):
    port = free_port()
    server = own_server(transport="tls", workers=1, extra=("--dashboard-port", str(port)))
    with server.client() as client:
        client.call("ACL", "SETUSER", "admin", "on", ">secret", "~*", "+@all")
        assert client.call("CONFIG", "SET", "port", 0, "tls-auth-clients", "yes") == b"+OK\r\n"
        Browser(port, certificates.client_context()).wait()
        page = new_page(port, "https")
        sign_in(page, "default", "anything")
        expect(page.get_by_role("alert")).to_contain_text("an ACL user that has a password")
        picture(page, "https-login")
        sign_in(page, "admin")
        expect(page.locator("#processes .state")).to_have_text(["up"] * 4)
        assert [cookie["secure"] for cookie in page.context.cookies()] == [True]
        page.get_by_role("button", name="Save snapshot").click()
        page.locator("#confirm-yes").click()
        expect(page.locator("#saving")).to_contain_text("Last snapshot")


def test_an_index_shows_its_documents_and_failures(own_server, new_page):
    port = free_port()
    server = own_server(workers=1, extra=("--dashboard-port", str(port)))
    page = opened(new_page, port)
    page.get_by_role("tab", name="Indexes").click()
    expect(page.locator("#panel")).to_contain_text("There are no search indexes.")
    with server.client() as client:
        client.pipeline([("HSET", f"shoe:{size}", "size", size) for size in (*range(50), "big")])
        client.call("FT.CREATE", "shoes", "PREFIX", 1, "shoe:", "SCHEMA", "size", "NUMERIC")
        cells = page.locator("#panel tbody td")
        expect(cells).to_have_text(["shoes", "50", re.compile(r"[1-9].* [KM]?B"), "1", "Ready"])
        picture(page, "index")
        client.call("FT.DROPINDEX", "shoes")
    expect(cells).to_have_count(0)
