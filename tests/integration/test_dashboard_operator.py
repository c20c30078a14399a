"""The dashboard in a browser, while an operator changes the server or it is in trouble."""

# ruff: noqa: F811 (imported fixtures)

from __future__ import annotations

import contextlib
import os
import re
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from playwright.sync_api import expect

from protocol.slots import key_slot
from tests.support import processes
from tests.support.browsing import Browser
from tests.support.chromium import (  # noqa: F401 (fixtures)
    MARKS,
    PASSWORD,
    chromium,
    new_page,
    picture,
    sign_in,
)
from tests.support.patience import until
from tests.support.replicas import call, info
from tests.support.resp_client import parse
from tests.support.servers import free_port

pytestmark = [pytest.mark.extended, *MARKS]
OK = b"+OK\r\n"


@pytest.fixture
def watch(own_server, new_page):
    """Start a server, and return it with a page that shows its first frame."""

    def watch(*options, shards=2):
        port = free_port()
        server = own_server(
            shards=shards, workers=1, extra=("--dashboard-port", str(port), *options)
        )
        Browser(port).wait()
        page = new_page(port)
        page.goto("/")
        expect(states(page)).to_have_text(["up"] * (shards + 2))
        return server, page

    return watch


def states(page):
    return page.locator("#processes .state")


def tile(page, title):
    heading = page.get_by_role("heading", name=title, exact=True)
    return page.locator(".tile", has=heading).locator("output")


def change(page, name):
    """Open the dialog that changes a directive, and return it."""
    page.get_by_role("tab", name="Configuration").click()
    page.get_by_label("Filter").fill(name)
    page.get_by_role("button", name=f"Change {name}", exact=True).click()
    return page.locator("#confirm")


def setting(client, name):
    return parse(client.call("CONFIG", "GET", name)).value[1].value


def search(page, text):
    page.get_by_label("Slot or key").fill(text)
    page.keyboard.press("Enter")
    return page.locator("#slot")


def sign_in_as(server, page, *rules):
    assert call(server, "ACL", "SETUSER", "some", "on", ">one", "+info", *rules) == OK
    page.context.clear_cookies()
    page.request.post("/login", data={"user": "some", "password": "one"})
    page.goto("/")
    expect(page.locator("#user")).to_have_text("some")


# Directives


def test_a_password_is_removed_only_on_purpose(watch):
    server, page = watch()
    with server.client() as client:
        client.call("CONFIG", "SET", "requirepass", PASSWORD)
        page.context.clear_cookies()
        sign_in(page)
        dialog = change(page, "requirepass")
        entry, yes = dialog.get_by_label("New value"), dialog.locator("#confirm-yes")
        page.keyboard.press("Enter")
        expect(entry).to_have_attribute("type", "password")
        entry.fill("x")
        expect(yes).to_be_enabled()
        entry.fill("")
        page.keyboard.press("Enter")
        expect(yes).to_be_disabled()
        picture(page, "password")
        dialog.get_by_role("button", name="Remove the value").click()
        expect(dialog).to_contain_text("will have no password")
        page.keyboard.press("Enter")  # on Cancel
        expect(dialog).to_be_hidden()
        assert setting(client, "requirepass") == PASSWORD.encode()

        change(page, "requirepass").get_by_role("button", name="Remove the value").click()
        dialog.get_by_role("button", name="Remove", exact=True).click()
        expect(dialog).to_be_hidden()
        assert setting(client, "requirepass") == b""
        change(page, "masterauth").get_by_label("New value").fill("new")
        page.keyboard.press("Enter")
        expect(dialog).to_be_hidden()
        assert setting(client, "masterauth") == b"new"


def test_a_value_is_edited_in_full_or_not_at_all(watch):
    server, page = watch()
    name, long = "replica-announce-ip", " ".join(f"{1000 + n} {n + 1}" for n in range(100))
    with server.client() as client:
        assert client.call("CONFIG", "SET", "save", long, name, "a\nb") == OK
        dialog = change(page, "save")
        entry = dialog.get_by_label("New value")
        expect(entry).to_have_value(long)
        entry.press("End")
        entry.press("0")
        entry.press("Enter")
        expect(dialog).to_be_hidden()
        assert setting(client, "save") == f"{long}0".encode()

        change(page, name)  # its display text is escaped
        expect(entry).to_have_value("")
        entry.press("Enter")
        expect(dialog.locator("#confirm-yes")).to_be_disabled()
        assert setting(client, name) == b"a\nb"


@pytest.mark.parametrize("value", ["0", "3", "auto"])
def test_a_change_of_the_shard_count_is_confirmed(watch, value):
    server, page = watch(shards=4)
    count = info(server, "shards")["shape_max"] if value == "0" else value
    for is_wanted in False, True:
        dialog = change(page, "shards")
        dialog.get_by_label("New value").fill(value)
        page.keyboard.press("Enter")
        expect(dialog).to_contain_text("The server has 4 shards.")
        title = "choose the shard count?" if value == "auto" else f"count at {count}?"
        expect(dialog.get_by_role("heading")).to_contain_text(title)
        picture(page, f"shards-{value}")
        assert "cmdstat_config|set" not in call(server, "INFO", "commandstats").decode()
        dialog.get_by_role("button", name="Change the count" if is_wanted else "Cancel").click()
        expect(dialog).to_be_hidden()
    shape = "(auto)" if value == "auto" else f"{count} shard"
    expect(page.locator("#shape strong")).to_contain_text(shape)


def test_a_port_that_is_in_use_leaves_the_dashboard_as_it_was(watch):
    server, page = watch()
    pids, cookies = set(server.pids()), page.context.cookies()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        dialog = change(page, "dashboard-port")
        dialog.get_by_label("New value").fill(str(taken.getsockname()[1]))
        page.keyboard.press("Enter")
        expect(dialog.get_by_role("alert")).to_contain_text("Unable to listen on this port")
    picture(page, "port")
    assert page.request.get("/api/session").ok
    assert (set(server.pids()), page.context.cookies()) == (pids, cookies)

    dialog.get_by_label("New value").fill(str(port := free_port()))
    page.keyboard.press("Enter")
    expect(page.locator("#health")).to_contain_text("Connection lost")
    Browser(port).wait()


# Trouble


@pytest.mark.parametrize("spares_dashboard", [False, True])
def test_a_stopped_server_is_stale_until_it_continues(watch, spares_dashboard):
    server, page = watch()
    health, rates = page.locator("#health"), page.locator('#processes td[data-title="Ops/s"]')
    expect(health).to_have_text("Healthy")
    with contextlib.ExitStack() as stack:
        for pid in server.pids():
            if not (spares_dashboard and processes.process(pid).name == "shardis-d"):
                stack.enter_context(processes.stopped(pid))
        expect(health).to_have_text("The server is not responding")
        expect(states(page)).to_have_text(["unknown"] * 4)
        expect(rates).to_have_text(["\N{EN DASH}"] * 4)
        expect(tile(page, "Operations per second")).to_contain_text("as of ")
        expect(page.locator("#alerts")).to_contain_text("not current")
        expect(page).to_have_title(re.compile("stale"))
        picture(page, "stale")
    expect(states(page)).to_have_text(["up"] * 4)
    expect(page.locator("body")).not_to_have_class("stale")
    expect(page.locator("#alerts")).not_to_contain_text("not current")


def test_no_process_stays_green_after_a_shutdown(watch):
    server, page = watch()
    with server.client() as client:
        client.send(b"SHUTDOWN NOSAVE\r\n")
        client.read_to_end()
    expect(states(page)).to_have_text(["unknown"] * 4)
    expect(page.locator("body")).to_have_class("stale")
    expect(page.locator("#health")).to_have_attribute("data-level", "critical")


def test_the_slots_of_a_stuck_shard_are_unknown_and_the_others_are_not(watch):
    server, page = watch()
    assert call(server, "MSET", "b", 1, "a", 1) == OK  # on shards 0 and 1
    with processes.stopped(server.shard_pids()[1]):
        expect(page.locator("#legend")).to_contain_text("shard 1 is stuck")
        dialog = search(page, str(key_slot(b"a")))
        expect(dialog).to_contain_text("size unknown")
        expect(dialog).to_contain_text("cannot be listed while shard 1 is stuck")
        page.keyboard.press("Escape")
        picture(page, "stuck")
        expect(search(page, "b").locator("tbody tr")).to_contain_text(["string"])
        page.keyboard.press("Escape")
    expect(page.locator("#legend")).not_to_contain_text("shard 1 is")
    expect(search(page, "a").locator("tbody tr")).to_contain_text(["string"])


def test_evictions_and_expiries_are_shown_for_each_shard(watch):
    server, page = watch("--maxmemory", "8mb", "--maxmemory-policy", "allkeys-random")
    done = Event()

    def write():
        with server.client() as client:
            while not done.wait(0.02):
                start = time.monotonic_ns()
                client.pipeline([("SET", start + n, "x" * 5000) for n in range(50)])
                client.pipeline([("SET", -start - n, "x", "PX", 20) for n in range(10)])

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            expect(tile(page, "Evictions per second")).to_have_text(re.compile(r"^[1-9]"))
            expect(tile(page, "Keys")).to_have_text(re.compile(r"^[1-9][\d,.k]+ expired/s"))
            for name in "Evicted keys", "Expired keys":
                chart = page.get_by_role("application", name=name)

                def newest(chart=chart):
                    chart.press("End")
                    return chart.get_by_role("tooltip").text_content()

                until(lambda: re.search(r"(Shard [01] [1-9][\d,.k]*){2}$", newest()))
            picture(page, "evictions")
        finally:
            done.set()
        writer.result()


@pytest.mark.parametrize("policy", ["stop", "continue"])
def test_a_crash_says_since_when_writes_are_lost(watch, policy):
    server, page = watch("--save", "3600 1", "--shard-loss-policy", policy)
    assert call(server, "SAVE") == OK
    saved = time.gmtime(int(call(server, "LASTSAVE")[1:]))
    assert call(server, "MSET", "a", 1, "b", 1) == OK
    os.kill(server.shard_pids()[1], signal.SIGKILL)
    alert = page.locator("#alerts li", has_text="acknowledged writes").locator("strong")
    expect(alert).to_have_attribute("data-level", "critical")
    since = time.gmtime(int(info(server, "health")["last_data_loss_since"]))
    assert since <= saved
    expect(alert).to_contain_text(time.strftime("acknowledged writes since %F %T UTC", since))
    expect(states(page)).to_have_text(["up"] * 4)
    picture(page, "loss")


# Keys


def test_a_key_that_is_clicked_or_searched_leads_its_slot(watch):
    server, page = watch()
    long = "{tag}[*" + "n" * 2000
    with server.client() as client:
        client.pipeline([("SET", f"{{tag}}{n}", "x") for n in range(3000)])
        client.pipeline([("SET", long, "x" * 90_000), ("SET", 123, "x"), ("SELECT", 1)])
        client.call("SET", b"{tag}big\xff", "x" * 50_000)
    dialog = page.locator("#slot")
    keys = dialog.locator('td[data-title="Key"]')
    for name in "{tag}big\\xff", long[:100]:
        page.locator("#panel .pair > div").first.get_by_role("button", name=name).click()
        expect(keys.first).to_contain_text(name)
        expect(keys).to_have_count(100)
        picture(page, "slot")
        page.keyboard.press("Escape")
    search(page, "{tag}2999")
    expect(keys.first).to_have_text("{tag}2999")
    page.keyboard.press("Escape")
    expect(search(page, "123").get_by_role("heading")).to_have_text("Slot 123")
    dialog.get_by_role("button", name='Find the key "123" instead').click()
    expect(keys).to_have_text(["123"])


def test_a_backward_range_is_refused_as_such(watch):
    server, page = watch()
    page.get_by_role("button", name="Move slots").click()
    for slots in "99-10", "0-5,99-10":
        page.get_by_label("Slots (e.g.").fill(slots)
        with page.expect_response("**/api/moves"):
            page.keyboard.press("Enter")
        expect(page.locator("#confirm-problem")).to_contain_text("99-10 ends before it starts")
    assert b"[]" in call(server, "SHARDIS", "MOVES")


# Permissions


def test_buttons_follow_the_acl(watch):
    server, page = watch()
    sign_in_as(server, page)
    save = page.get_by_role("button", name="Save snapshot")
    expect(save).to_be_hidden()
    call(server, "ACL", "SETUSER", "some", "+bgsave")
    page.reload()
    save.click()
    call(server, "ACL", "SETUSER", "some", "-bgsave")
    page.locator("#confirm-yes").click()
    expect(page.locator("#confirm-problem")).to_contain_text("needs the permission +bgsave")
    expect(page.locator("#save")).to_be_hidden()


def test_what_a_user_may_not_read_is_explained_and_not_attempted(watch):
    server, page = watch()
    with server.client() as client:
        client.pipeline([("SET", f"{{t}}{n}", "x", "EX", 999) for n in range(30)])
        client.pipeline([("SET", "{t}own:0", "x"), ("SET", "{t}own:1", "x", "EX", 999)])
    sign_in_as(server, page, "+scan", "+pttl", "~{t}own:*")
    tabs = {"Slow log": "slowlog|get", "Clients": "client|list", "Configuration": "config|get"}
    for tab, command in tabs.items():
        page.get_by_role("tab", name=tab).click()
        expect(page.locator("#panel")).to_have_text(
            f"Your user needs the permission +{command} for this."
        )
    dialog = search(page, "{t}7")
    for key, expiry in ("{t}7", "\N{EN DASH}"), ("{t}own:0", "never"), ("{t}own:1", "min"):
        row = dialog.get_by_role("row").filter(has=page.get_by_text(key, exact=True))
        expect(row.locator('[data-title="Expires in"]')).to_contain_text(expiry)
    assert call(server, "ACL", "LOG") == b"*0\r\n"
