"""The dashboard in a real browser: Debian's Chromium, driven by Playwright.

The tests are skipped if Chromium is not installed. Set SHARDIS_SCREENSHOTS to a directory to save
screenshots at four widths, in the light and dark themes.
"""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

from tests.support.browsing import Browser as Requests
from tests.support.chromium import (  # noqa: F401 (fixtures)
    LAPTOP,
    MARKS,
    PASSWORD,
    PATIENCE_MS,
    chromium,
    new_page,
    picture,
    sign_in,
)
from tests.support.servers import Configuration, Oracle, Shardis, free_port

pytestmark = [pytest.mark.extended, *MARKS]
MARKUP = '<img src=x onerror="document.title=1">'
SIZES = {"laptop": LAPTOP, "desktop": (1440, 900), "narrow": (683, 900), "phone": (375, 740)}
CUT_OFF = """() => [...document.querySelectorAll("html, main *, dialog[open], dialog[open] *")]
    .filter((one) => one.matches("html") || getComputedStyle(one).overflowX !== "visible")
    .filter((one) => !one.matches(".unseen") && one.scrollWidth > one.clientWidth + 1)
    .map((one) => one.outerHTML.slice(0, 80))"""


@pytest.fixture(scope="module")
def server() -> Iterator[tuple[Shardis, int]]:
    port = free_port()
    server = Shardis(Configuration(shards=2, extra=("--dashboard-port", str(port))))
    server.start()
    Requests(port).wait()
    with server.client() as client:
        client.pipeline([("SET", f"user:{number}", "x" * number) for number in range(500)])
        client.call("SET", MARKUP, "x" * 5000)
        client.call("SET", "long:" * 30, "x" * 4000)
        client.call("ACL", "SETUSER", "viewer", "on", ">look", "+info")
        assert client.call("CONFIG", "SET", "requirepass", PASSWORD) == b"+OK\r\n"
    yield server, port
    server.stop()


@pytest.fixture
def page(server: tuple[Shardis, int], new_page) -> Page:  # noqa: F811
    return new_page(server[1])


def test_the_password_decides(page: Page) -> None:
    sign_in(page, password="wrong")
    expect(page.get_by_role("alert")).to_contain_text("Incorrect username or password")
    page.get_by_label("Password").fill(PASSWORD)
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", name="Processes")).to_be_visible()
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_label("Password")).to_be_visible()


def test_figures_are_live(page: Page, server: tuple[Shardis, int]) -> None:
    sign_in(page)
    table = page.locator("#processes table")
    expect(table.get_by_role("row").filter(has_text="Shard")).to_have_count(2)
    expect(table.get_by_role("row").filter(has_text="Shard 0").locator(".state")).to_have_text("up")
    clients = page.locator(".tile", has_text="Clients").locator("output")
    expect(clients).to_contain_text(re.compile(r"^\d"))
    with server[0].client(), server[0].client(), server[0].client():
        text = clients.text_content() or ""
        expect(clients).not_to_have_text(text)


def test_names_are_shown_as_text(page: Page) -> None:
    sign_in(page)
    expect(page.locator("#panel").get_by_text(MARKUP)).to_be_visible()
    assert page.locator("#panel img").count() == 0


def test_a_slot_shows_its_keys(page: Page) -> None:
    sign_in(page)
    page.get_by_label("Slot or key").fill("user:7")
    page.keyboard.press("Enter")
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_text("user:7", exact=True)).to_be_visible()
    page.keyboard.press("Escape")
    expect(dialog).to_be_hidden()
    tape = page.get_by_role("application", name="16,384 slots")
    tape.click(position={"x": 30, "y": 30})
    expect(dialog.get_by_role("heading")).to_have_text(re.compile(r"Slot \d+"))
    page.keyboard.press("Escape")
    tape.focus()
    for key in ("Home", "ArrowDown", "ArrowDown", "Enter"):
        page.keyboard.press(key)
    expect(dialog.get_by_role("heading")).to_have_text("Slot 2")
    for key in ("Escape", "ArrowDown", "Enter"):
        page.keyboard.press(key)
    expect(dialog.get_by_role("heading")).to_have_text("Slot 3")
    page.keyboard.press("Escape")
    page.get_by_role("button", name=MARKUP).press("Enter")
    expect(dialog.get_by_text(MARKUP)).to_be_visible()


def test_the_last_hour_of_the_slots_is_below_them(page: Page) -> None:
    sign_in(page)
    page.locator("#measure").get_by_text("Keys").click()
    hour = page.get_by_role("application", name="Keys per slot over the last hour")
    text = page.locator("#slot-text")
    hour.focus()
    keys_of_the_second_column = re.compile(r"^Slots 32 to 63, \d\d:\d\d, [\d.]+ keys$")
    for _ in range(PATIENCE_MS // 100):
        for key in ("ArrowLeft", "ArrowRight"):
            page.keyboard.press(key)
        if keys_of_the_second_column.match(text.text_content() or ""):
            break
        page.wait_for_timeout(100)
    expect(text).to_have_text(keys_of_the_second_column)
    page.keyboard.press("PageDown")
    expect(text).to_contain_text("no data")


def test_shards_are_rebalanced_behind_a_question(page: Page, server: tuple[Shardis, int]) -> None:
    sign_in(page)
    page.get_by_role("button", name="Move slots").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("button", name="Cancel").click()
    expect(dialog).to_be_hidden()
    page.get_by_role("button", name="Move slots").click()
    dialog.get_by_label("Slots").fill("0-4095")
    dialog.get_by_label("Target shard").select_option("Shard 1")
    dialog.get_by_role("button", name="Move").click()
    moves = page.locator("#panel tbody tr")
    expect(moves.first).to_contain_text("done")
    expect(moves.first).to_contain_text("4,096 of 4,096")
    table = page.locator("#processes table")
    slots = table.get_by_role("row").filter(has_text="Shard 1").locator("td").nth(9)
    expect(slots).to_have_text("12,288")
    page.get_by_role("button", name="Rebalance").click()
    dialog.get_by_label("Balance by").select_option("slots")
    expect(dialog.get_by_role("row").filter(has_text="Shard 1")).to_contain_text("4,096 slots")
    dialog.get_by_role("button", name="Apply plan").click()
    expect(moves).to_have_count(2)
    expect(moves.first).to_contain_text("done")
    expect(slots).to_have_text("8,192")
    page.get_by_role("button", name="Rebalance").click()
    dialog.get_by_label("Balance by").select_option("slots")
    expect(dialog).to_contain_text("Already balanced")
    expect(dialog.get_by_role("button", name="Apply plan")).to_be_disabled()


def test_a_phone_shows_alerts_first_and_a_bar_stays_in_its_cell(page: Page) -> None:
    page.set_viewport_size({"width": 375, "height": 740})
    job = {"id": 1, "state": "done", "target": 1, "slots": 4096, "slots_moved": 4096, "keys": 9}
    job |= {"bytes": 900, "seconds": 1.5, "pause_ms_max": 2, "error": ""}
    page.route("**/api/moves", lambda route: route.fulfill(json=[job]))
    sign_in(page)
    page.get_by_role("tab", name="Moves").click()
    bar = page.locator("#panel progress")
    assert bar.evaluate("(bar) => bar.offsetWidth <= bar.parentNode.clientWidth")
    assert page.locator("#alerts").bounding_box()["y"] < page.locator("#tiles").bounding_box()["y"]


def test_an_alert_has_the_width_marks_its_tile_and_links_to_its_entry(server, page: Page) -> None:
    sign_in(page)
    tile = page.locator(".tile", has_text="Data memory")
    expect(tile).to_have_attribute("data-level", "good")
    with server[0].client() as client:
        client.pipeline([("AUTH", PASSWORD), ("CONFIG", "SET", "maxmemory", 1000)])
        try:
            expect(tile).to_have_attribute("data-level", "critical")
            assert page.locator("#alerts").bounding_box()["width"] > SIZES["laptop"][0] * 0.9
            with page.expect_popup() as opened:
                page.locator("#alerts").get_by_role("link", name="memory", exact=True).click()
            expect(opened.value.locator(":target")).to_contain_text("Warning at 80")
        finally:
            client.call("CONFIG", "SET", "maxmemory", 0)


def test_big_and_hot_keys_are_two_tables_and_say_why_they_are_empty(page: Page) -> None:
    big = {"key": "big", "type": "string", "memory": 9, "length": 9, "db": 0, "slot": 1, "shard": 1}
    big["id"] = b"big".hex()
    page.route("**/api/keys", lambda route: route.fulfill(json={"largest": [big], "busiest": []}))
    sign_in(page)
    largest, hot = (page.locator("#panel .pair > div").nth(at) for at in range(2))
    expect(largest.locator('td[data-title="Shard"]')).to_have_text("1")
    expect(hot).to_contain_text("No key was used often enough")
    page.get_by_label("Filter").fill("other")
    expect(largest).to_contain_text("Nothing matches the filter.")


def test_a_page_that_nobody_sees_has_no_connection(page: Page) -> None:
    sign_in(page)
    expect(page.locator("#processes").get_by_text("Shard 0")).to_be_visible()
    hide = """hidden => {
        Object.defineProperty(document, "hidden", {value: hidden, configurable: true});
        document.dispatchEvent(new Event("visibilitychange"));
    }"""
    with page.expect_event("requestfailed", lambda request: request.url.endswith("/events")):
        page.evaluate(hide, True)
    with page.expect_event("request", lambda request: request.url.endswith("/events")):
        page.evaluate(hide, False)


def test_a_directive_is_changed_behind_a_question(page: Page, server: tuple[Shardis, int]) -> None:
    sign_in(page)
    page.get_by_role("tab", name="Configuration").click()
    page.get_by_label("Filter").fill("slowlog-max")
    page.get_by_role("button", name="Change slowlog-max-len").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("New value").fill("many")
    dialog.get_by_role("button", name="Change").click()
    expect(dialog.get_by_role("alert")).to_contain_text("CONFIG SET failed")
    dialog.get_by_label("New value").fill("99")
    page.keyboard.press("Enter")
    expect(dialog).to_be_hidden()
    expect(page.locator("#panel").get_by_text("99", exact=True)).to_be_visible()
    with server[0].client() as client:
        client.call("AUTH", PASSWORD)
        assert client.call("CONFIG", "GET", "slowlog-max-len").endswith(b"99\r\n")


def test_a_client_is_disconnected_behind_a_question(
    page: Page, server: tuple[Shardis, int]
) -> None:
    sign_in(page)
    with server[0].client() as client:
        client.call("AUTH", PASSWORD)
        client.call("CLIENT", "SETNAME", "victim")
        page.get_by_role("tab", name="Clients").click()
        row = page.locator("#panel tr", has_text="victim")
        row.get_by_role("button").click()
        page.get_by_role("dialog").get_by_role("button", name="Cancel").click()
        assert client.call("PING") == b"+PONG\r\n"
        row.get_by_role("button").click()
        page.get_by_role("dialog").get_by_role("button", name="Disconnect").click()
        expect(row).to_have_count(0)
        client.read_to_end()
        assert client.closed


def test_the_cross_shard_tab_names_keys_as_text(page: Page, server: tuple[Shardis, int]) -> None:
    with server[0].client() as client:
        client.call("AUTH", PASSWORD)
        for _ in range(30):
            client.call("SINTER", "a", "b", MARKUP + "!")
    sign_in(page)
    page.get_by_role("tab", name="Cross-shard").click()
    expect(page.locator("#panel")).to_contain_text(MARKUP)
    expect(page.locator("#panel tr", has_text="Requests per batch")).to_contain_text("1.0")
    assert page.evaluate(CUT_OFF) == []


def test_the_indexes_tab_names_indexes_as_text(page: Page, server: tuple[Shardis, int]) -> None:
    with server[0].client() as client:
        client.call("AUTH", PASSWORD)
        client.call("FT.CREATE", MARKUP + ",=", "PREFIX", 1, "none:", "SCHEMA", "t", "TAG")
        sign_in(page)
        page.get_by_role("tab", name="Indexes").click()
        expect(page.locator("#panel tr", has_text=MARKUP + ",=")).to_contain_text("Ready")
        assert page.evaluate(CUT_OFF) == []
        client.call("FT.DROPINDEX", MARKUP + ",=")


def test_who_may_only_look_sees_no_actions(page: Page) -> None:
    sign_in(page, "viewer", "look")
    expect(page.get_by_role("heading", name="Processes")).to_be_visible()
    expect(page.locator("#user")).to_have_text("viewer")
    for name in ("Save snapshot", "Rebalance", "Move slots"):
        expect(page.get_by_role("button", name=name)).to_be_hidden()
    expect(page.get_by_role("tab", name="Moves")).to_be_hidden()
    page.get_by_role("tab", name="Configuration").click()
    expect(page.locator("#panel")).to_have_text(
        "Your user needs the permission +config|get for this."
    )
    assert page.get_by_role("button", name=re.compile("Change|Disconnect")).count() == 0


def test_dark_and_light_are_kept(page: Page) -> None:
    sign_in(page)
    page.emulate_media(color_scheme="light")
    ground = "getComputedStyle(document.body).backgroundColor"
    expect(page.get_by_role("heading", name="Processes")).to_be_visible()
    light = page.evaluate(ground)
    page.get_by_role("button", name="Toggle dark mode").click()
    dark = page.evaluate(ground)
    assert dark != light
    page.reload()
    assert page.evaluate(ground) == dark


@pytest.mark.parametrize("size", SIZES)
def test_nothing_is_cut_off_or_scrolls_sideways(page: Page, size: str) -> None:
    """At each window size, the dashboard cuts off no content and needs no sideways scrolling.

    The "narrow" size, 683 pixels wide, stands for a laptop screen at 200% zoom.
    """
    width, height = SIZES[size]
    page.set_viewport_size({"width": width, "height": height})
    sign_in(page)
    expect(page.locator("#processes").get_by_text("Shard 0")).to_be_visible()
    for tab, text in (("Big and hot", "long:"), ("Clients", "127.0"), ("Configuration", "bind")):
        page.get_by_role("tab", name=tab).click()
        expect(page.locator("#panel")).to_contain_text(text)
        assert page.evaluate(CUT_OFF) == [], tab
    page.locator("#shard-legend").get_by_text("Shard 0").click()
    assert page.evaluate(CUT_OFF) == []


def test_the_login_card_is_centred(page: Page) -> None:
    page.goto("/login")
    for width, height in SIZES.values():
        page.set_viewport_size({"width": width, "height": height})
        box = page.locator("#login").bounding_box()
        assert box is not None
        centre = box["x"] + box["width"] / 2, box["y"] + box["height"] / 2
        assert centre == pytest.approx((width / 2, height / 2), abs=2)


def test_charts_show_a_value_for_each_shard(page: Page) -> None:
    sign_in(page)
    chart = page.get_by_role("application", name="Data memory")
    chart.hover()
    values = re.compile(r"\d\d:\d\d:\d\d(Shard [01] [\d.]+ [KM]B){2}$")
    expect(chart.get_by_role("tooltip")).to_have_text(values)
    with page.expect_response("**/api/shards/history/86400?since=0"):
        page.locator("#shards").get_by_text("24 hours").click()
    expect(chart.get_by_role("tooltip")).to_be_hidden()
    chart.press("End")
    expect(chart.get_by_role("tooltip")).to_be_visible()
    expect(chart.get_by_role("tooltip")).to_contain_text(":00Shard")


def test_clicking_a_shard_opens_its_details(page: Page) -> None:
    sign_in(page)
    for name in ("Shard 1", "Shard 0"):
        page.locator("#processes tr", has_text=name).click()
        dialog = page.get_by_role("dialog", name=name)
        expect(dialog).to_contain_text(re.compile(r"up · pid \d+ · slots \d+-\d+"))
        chart = dialog.get_by_role("application", name=re.compile("^Keys"))
        chart.hover()
        expect(chart.get_by_role("tooltip")).to_have_text(re.compile(rf":\d\d{name} \d+$"))
        page.keyboard.press("Escape")


def test_only_shards_have_data_but_every_process_has_an_rss(page: Page) -> None:
    sign_in(page)
    size = re.compile(r"\d [KMG]B")
    for name, data in (("Shard 0", size), ("Worker 0", "")):
        row = page.locator("#processes tr", has_text=name)
        expect(row.locator("[data-title=Data]")).to_have_text(data)
        expect(row.locator("[data-title=RSS]")).to_have_text(size)


@pytest.mark.skipif(
    "SHARDIS_SCREENSHOTS" not in os.environ, reason="SHARDIS_SCREENSHOTS is not set"
)
def test_pictures(page: Page, server: tuple[Shardis, int]) -> None:
    over = threading.Event()

    def load() -> None:
        with server[0].client() as client:
            client.call("AUTH", PASSWORD)
            while not over.is_set():
                client.pipeline([("GET", f"user:{number * number % 500}") for number in range(200)])
                time.sleep(0.01)

    loading = threading.Thread(target=load)
    loading.start()
    try:
        sign_in(page)
        page.wait_for_timeout(12_000)
        for theme in ("light", "dark"):
            page.emulate_media(color_scheme=theme)  # type: ignore[arg-type]
            for name, (width, height) in SIZES.items():
                page.set_viewport_size({"width": width, "height": height})
                page.wait_for_timeout(1500)
                picture(page, f"{name}-{theme}")
    finally:
        over.set()
        loading.join()


def test_a_replica_appears_with_its_lag_history(page: Page, server: tuple[Shardis, int]) -> None:
    sign_in(page)
    with server[0].client() as client:
        client.call("AUTH", PASSWORD)
        client.call("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    replica = Oracle("--masterauth", PASSWORD, "--replica-announce-ip", "<b>two</b>")
    try:
        with replica.start().client() as client:
            client.call("REPLICAOF", "127.0.0.1", server[0].port)
        panel = page.locator("#replication")
        expect(panel.locator("tr", has_text="<b>two</b>").locator(".state")).to_have_text("up")
        expect(panel.locator("canvas")).to_be_visible()
        panel.get_by_role("application").press("End")
        expect(panel.get_by_role("tooltip")).to_contain_text(f"<b>two</b>:{replica.port}")
    finally:
        replica.kill()
    expect(panel.get_by_text("No replicas are connected.")).to_be_visible()


def test_a_phone_shows_every_process_in_full(page: Page) -> None:
    page.set_viewport_size({"width": 390, "height": 600})
    sign_in(page)
    expect(page.locator("#processes").get_by_text("Router")).to_be_visible()
    hidden = "(one) => one.scrollHeight - one.clientHeight"
    assert page.locator("#processes .scroll").evaluate(hidden) == 0
    expect(page.get_by_role("heading", name="Latency (p99)")).to_be_visible()


def test_a_cluster_node_counts_only_its_own_slots(
    page: Page, request: pytest.FixtureRequest
) -> None:
    port = free_port()
    member = ("--cluster-enabled", "yes", "--cluster-member", "server")
    ports = ("--cluster-port", str(free_port()), "--dashboard-port", str(port))
    node = Shardis(Configuration(shards=2, workers=1, extra=(*member, *ports)))
    request.addfinalizer(node.kill)
    node.start(wait=False)  # waiting would expect a port for each shard
    Requests(port).wait()
    with node.client() as client:
        assert client.call("CLUSTER", "ADDSLOTSRANGE", 0, 39) == b"+OK\r\n"
    page.goto(f"http://127.0.0.1:{port}/")
    expect(page.locator('#processes td[data-title="Slots"]')).to_contain_text(["24", "16"])
