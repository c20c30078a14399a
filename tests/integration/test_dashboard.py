"""The dashboard over HTTP, without a browser: access control, API, metrics and failures."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import signal
import socket
from collections.abc import Callable, Iterator
from dataclasses import replace
from http.client import HTTPException
from typing import Any

import pytest

from dashboard.connection import Target
from dashboard.metrics import scrape
from dashboard.replication_metrics import replication_metrics
from protocol.slots import key_slot
from shardctl.common.status import parse_fields, parse_info
from tests.meta.sources import ROOT
from tests.support import certificates, processes
from tests.support.browsing import PATIENCE_SECONDS, Browser
from tests.support.patience import until
from tests.support.replicas import call
from tests.support.resp_client import RespClient
from tests.support.servers import Configuration, Server, Shardis, free_port
from tests.support.shardctl import shardctl
from tests.unit.shardctl.common.test_replication import UP, parsed, primary

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]
PASSWORD = "a's"
MARKUP = "<img src=x onerror=alert(1)>"

Start = Callable[..., Shardis]


def dashboards(server: Server) -> list[int]:
    """Return the pids of the server's dashboard processes."""
    living = map(processes.process, server.pids())
    return [one.pid for one in living if one is not None and one.name == "shardis-d"]


@pytest.fixture(scope="module")
def port() -> int:
    return free_port()


@pytest.fixture(scope="module")
def guarded(port: int) -> Iterator[Shardis]:
    """A server with a password, and a read-only user `viewer`."""
    protected = ("--enable-protected-configs", "local")
    server = Shardis(Configuration(shards=2, extra=("--dashboard-port", str(port), *protected)))
    server.start()
    with server.client() as client:
        rules = ("on", ">look", "+info", "+client|list", "+slowlog")
        assert client.call("ACL", "SETUSER", "viewer", *rules) == b"+OK\r\n"
        assert client.call("ACL", "SETUSER", "nobody", "on", ">no", "+get") == b"+OK\r\n"
        assert client.call("CONFIG", "SET", "requirepass", PASSWORD) == b"+OK\r\n"
    yield server
    server.stop()


@pytest.fixture
def browser(guarded: Shardis, port: int) -> Browser:
    return Browser(port).wait()


@pytest.fixture
def client(guarded: Shardis) -> Iterator[RespClient]:
    with guarded.client() as client:
        assert client.call("AUTH", PASSWORD) == b"+OK\r\n"
        yield client


# Access control


@pytest.mark.sample
def test_without_signing_in_there_is_nothing_to_see_or_do(browser: Browser) -> None:
    answer = browser.request("/")
    assert (answer.status, answer.headers["location"]) == (303, "/login")
    for path in ("session", "slots", "slots/1", "keys", "slowlog", "clients", "config"):
        assert browser.request(f"/api/{path}").status == 401, path
    assert browser.request("/events").status == 401
    for path in ("save", "config", "clients/kill", "logout"):
        assert browser.act(path, {"name": "maxclients", "value": "1"}).status == 401, path
    assert browser.request("/metrics").status == 401


def test_a_wrong_password_is_refused_and_the_right_one_is_not(browser: Browser) -> None:
    answer = browser.sign_in("default", "wrong")
    assert (answer.status, browser.cookies) == (401, {})
    assert "Incorrect username or password" in answer.json["error"]
    answer = browser.sign_in("default", PASSWORD)
    assert answer.status == 200
    cookie = answer.headers["set-cookie"].lower()
    assert "httponly" in cookie
    assert "samesite=strict" in cookie
    assert browser.request("/").status == 200
    assert set(browser.begin()["rights"].values()) == {True}
    assert browser.act("logout").status == 200
    assert browser.request("/api/session").status == 401


def test_an_action_needs_the_token_of_its_page(browser: Browser, client: RespClient) -> None:
    browser.sign_in("default", PASSWORD)
    change = {"name": "hz", "value": "77"}
    good = {"x-csrf-token": browser.csrf}
    for headers in (
        {},
        {"x-csrf-token": "wrong"},
        {**good, "origin": "http://evil.example"},
        {**good, "sec-fetch-site": "cross-site"},
    ):
        assert browser.request("/api/config", change, headers).status == 403, headers
    form = {**good, "content-type": "application/x-www-form-urlencoded"}
    assert browser.request("/api/config", change, form).status == 415
    assert client.call("CONFIG", "GET", "hz").endswith(b"10\r\n")
    assert browser.act("config", change).status == 200
    assert client.call("CONFIG", "GET", "hz").endswith(b"77\r\n")
    assert client.call("CONFIG", "SET", "hz", 10) == b"+OK\r\n"
    # Login is protected too, so that another site cannot sign the browser in as a different user.
    foreign = {"origin": "http://evil.example"}
    given = {"user": "default", "password": PASSWORD}
    assert browser.request("/login", given, foreign).status == 403


def test_the_server_s_rules_decide_what_a_user_may(browser: Browser, client: RespClient) -> None:
    denied = r"acl_access_denied_cmd:(\d+)"
    before = re.search(denied, client.call("INFO", "stats").decode())
    browser.sign_in("viewer", "look")
    assert set(browser.begin()["rights"].values()) == {False}
    after = re.search(denied, client.call("INFO", "stats").decode())
    assert before is not None
    assert after is not None
    assert after[1] == before[1], "finding out his rights has left traces"
    assert browser.request("/api/clients").status == 200
    assert browser.request("/api/config").status == 403
    assert browser.request("/api/slots/1").status == 403
    assert browser.act("save").status == 403
    assert browser.act("config", {"name": "hz", "value": "77"}).status == 403
    answer = browser.act("clients/kill", {"id": 1})
    assert "permission" in answer.json["error"]


def test_a_session_ends_when_the_server_would_not_let_in_its_user(
    browser: Browser, client: RespClient
) -> None:
    client.call("ACL", "SETUSER", "short", "on", ">old", "+info", "+client|list")
    assert browser.sign_in("short", "old").status == 200
    client.call("ACL", "SETUSER", "short", "resetpass", ">new")
    with pytest.raises(AssertionError, match="the stream has ended"):
        browser.frame(after=1000)
    assert browser.request("/api/session").status == 401
    assert browser.sign_in("short", "new").status == 200
    client.call("ACL", "DELUSER", "short")
    assert browser.request("/api/clients").status == 401
    assert browser.request("/").headers["location"] == "/login"


def test_protected_directives_are_for_the_server_s_own_machine(
    browser: Browser, client: RespClient
) -> None:
    browser.sign_in("default", PASSWORD)
    change = {"name": "DBfilename", "value": "other.rdb"}
    remote = {"x-csrf-token": browser.csrf, "x-forwarded-for": "10.0.0.7"}
    answer = browser.request("/api/config", change, remote)
    assert (answer.status, "only from localhost" in answer.json["error"]) == (403, True)
    assert client.call("CONFIG", "GET", "dbfilename").endswith(b"dump.rdb\r\n")
    assert browser.act("config", change).status == 200
    assert client.call("CONFIG", "SET", "dbfilename", "dump.rdb") == b"+OK\r\n"


def test_who_may_not_run_info_has_nothing_to_see(browser: Browser) -> None:
    answer = browser.sign_in("nobody", "no")
    assert answer.status == 401
    assert "INFO" in answer.json["error"]


def test_no_script_but_the_page_s_own_may_run(browser: Browser) -> None:
    browser.sign_in("default", PASSWORD)
    for path in ("/", "/login"):
        answer = browser.request(path)
        policy = answer.headers["content-security-policy"]
        assert "default-src 'none'" in policy
        assert "script-src 'self'" in policy
        assert "unsafe" not in policy
        page = answer.body.decode()
        assert not re.search(r"<script(?![^>]*\bsrc=)|\son\w+=|\sstyle=|javascript:", page)
        assert "http" not in page, "nothing is loaded from elsewhere"
        for asset in re.findall(r'(?:src|href)="(/static/[^"]+)"', page):
            assert browser.request(asset).status == 200, asset


# Displayed data


def test_names_of_keys_and_clients_are_told_as_they_are(
    browser: Browser, client: RespClient
) -> None:
    browser.sign_in("default", PASSWORD)
    assert client.call("CLIENT", "SETNAME", MARKUP.replace(" ", "/")) == b"+OK\r\n"
    assert client.call("SET", MARKUP, "x" * 1000) == b"+OK\r\n"
    assert client.call("CONFIG", "SET", "slowlog-log-slower-than", 0) == b"+OK\r\n"
    client.call("GET", MARKUP)
    assert client.call("CONFIG", "SET", "slowlog-log-slower-than", 10000) == b"+OK\r\n"
    slot = browser.request("/api/slot-of?key=%3Cimg%20src%3Dx%20onerror%3Dalert(1)%3E").json["slot"]
    found = {
        "slots": browser.request(f"/api/slots/{slot}"),
        "slowlog": browser.request("/api/slowlog"),
        "clients": browser.request("/api/clients"),
    }
    for path, answer in found.items():
        assert answer.headers["content-type"] == "application/json", path
        assert answer.headers["x-content-type-options"] == "nosniff"
    (key,) = found["slots"].json["keys"]
    assert (key["key"], key["type"], key["ttl"]) == (MARKUP, "string", None)
    assert key["memory"] > 1000
    assert f"GET {MARKUP}" in [entry["command"] for entry in found["slowlog"].json]
    names = [one["name"] for one in found["clients"].json["clients"]]
    assert MARKUP.replace(" ", "/") in names
    # Wait for the background key scan to reach the key.
    until(
        lambda: MARKUP in [one["key"] for one in browser.request("/api/keys").json["largest"]],
        PATIENCE_SECONDS,
        ignoring=(),
    )


@pytest.mark.sample
def test_a_frame_has_what_info_has(browser: Browser, client: RespClient) -> None:
    browser.sign_in("default", PASSWORD)
    client.call("FLUSHALL")
    client.pipeline([("SET", f"key:{number}", "x") for number in range(100)])
    frame = browser.frame(after=3)
    info = parse_info(client.call("INFO", "everything").decode())
    assert frame["totals"]["keys"] == sum(shard["keys"] for shard in frame["shards"]) == 100
    assert frame["totals"]["memory"] == pytest.approx(int(info["used_memory"]), rel=0.1)
    assert frame["server"]["redis"] == info["redis_version"]
    shards = [parse_fields(info[f"shard{index}"]) for index in range(2)]
    for shown, told in zip(frame["shards"], shards, strict=True):
        for name in ("state", "pid", "keys", "slots", "restarts"):
            assert shown[name] == told[name], name
        assert shown["cpu"] is not None
    assert frame["alerts"] == []


def test_keys_are_those_of_their_slot_and_database(browser: Browser, client: RespClient) -> None:
    strange = b"\\x41\xff"
    assert client.call("SET", strange, "x" * 9000) == b"+OK\r\n"
    assert client.pipeline([("SELECT", 1), ("SET", "one", 1), ("SELECT", 0)])
    browser.sign_in("default", PASSWORD)

    def rows() -> list[dict[str, Any]]:
        """Return the dashboard's largest-keys rows for the key whose name is not UTF-8.

        The list is empty until the background scan reaches that key.
        """
        return [one for one in browser.request("/api/keys").json["largest"] if "xff" in one["key"]]

    until(rows, PATIENCE_SECONDS, ignoring=())
    (row,) = rows()
    (key,) = browser.request(f"/api/slots/{row['slot']}").json["keys"]
    assert key["key"] == row["key"] == "\\x41\\xff"
    slot = browser.request("/api/slot-of?key=one").json["slot"]
    (key,) = browser.request(f"/api/slots/{slot}").json["keys"]
    assert (key["database"], key["type"]) == (1, "string")
    client.call("ACL", "SETUSER", "zero", "on", ">zero", "~*", "+info", "+scan", "+type")
    browser.sign_in("zero", "zero")
    answer = browser.request(f"/api/slots/{slot}")
    assert (answer.status, "select" in answer.json["error"]) == (403, True)
    client.call("FLUSHALL")


@pytest.mark.sample
def test_slots_are_moved_by_the_plan_that_was_shown(
    browser: Browser, guarded: Shardis, client: RespClient
) -> None:
    browser.sign_in("default", PASSWORD)
    client.call("FLUSHALL")
    tag = next(f"t{n}" for n in range(100) if key_slot(b"t%d" % n) < 8192)
    client.pipeline([("SET", f"{{{tag}}}{number}", "x") for number in range(300)])
    names = [f"k{n}" for n in range(3000) if key_slot(b"k%d" % n) < 8192]
    client.pipeline([("SET", name, "x") for name in names])
    plan = browser.request("/api/plan?by=keys").json
    assert plan["before"] == [300 + len(names), 0]
    shown = json.loads(shardctl(guarded, "-a", PASSWORD, "--json", "rebalance", "--dry-run").stdout)
    assert [one["slots"] for one in plan["moves"]] == [one["slots"] for one in shown["moves"]]
    assert plan["after"] == shown["after"]
    assert browser.act("moves", {"moves": plan["moves"]}).status == 200
    until(
        lambda: browser.request("/api/moves").json[0]["state"] == "done",
        PATIENCE_SECONDS,
        ignoring=(),
    )
    (job,) = browser.request("/api/moves").json
    assert job["slots_moved"] == job["slots"] == plan["moves"][0]["count"]
    assert [shard["keys"] for shard in browser.frame(after=2)["shards"]] == plan["after"]
    assert browser.request("/api/plan?by=keys").json["moves"] == []
    # Both shards have stats for the moved slots, but only the owner reports them.
    lines = re.findall(r"^slot_(\d+):", client.call("INFO", "slotstats").decode(), re.MULTILINE)
    assert len(lines) == len(set(lines))
    assert browser.act("moves/stay", {"id": job["id"]}).status == 404
    assert (
        "slots must be"
        in browser.act("moves", {"moves": [{"to": 0, "slots": "16384"}]}).json["error"]
    )
    client.call("FLUSHALL")


def test_a_client_can_be_disconnected_and_a_snapshot_saved(
    browser: Browser, guarded: Shardis, client: RespClient
) -> None:
    browser.sign_in("default", PASSWORD)
    with guarded.client() as other:
        other.call("AUTH", PASSWORD)
        number = int(other.call("CLIENT", "ID")[1:])
        assert browser.act("clients/kill", {"id": number}).status == 200
        other.read_to_end()
        assert other.closed
    assert browser.act("clients/kill", {"id": number}).status == 404
    before = parse_info(client.call("INFO", "persistence").decode())["rdb_saves"]
    assert browser.act("save").status == 200
    until(
        lambda: parse_info(client.call("INFO", "persistence").decode())["rdb_saves"] != before,
        PATIENCE_SECONDS,
        ignoring=(),
    )


# Metrics


def samples(text: str) -> dict[str, float]:
    """Parse Prometheus text into a dict from metric name, with its labels, to value."""
    lines = (line.rpartition(" ") for line in text.splitlines() if not line.startswith("#"))
    return {name: float(value) for name, _, value in lines}


def scraped(browser: Browser) -> dict[str, float]:
    answer = browser.request("/metrics", headers={"authorization": f"Basic {BASIC}"})
    assert answer.status == 200, answer.body
    return samples(answer.body.decode())


BASIC = "ZGVmYXVsdDphJ3M="  # default:a's


@pytest.mark.sample
def test_metrics_add_up_to_what_info_says(browser: Browser, client: RespClient) -> None:
    client.pipeline([("SET", f"key:{number}", "x") for number in range(100)])
    client.pipeline([("GET", f"key:{number}") for number in range(50)])
    found = scraped(browser)
    info = parse_info(client.call("INFO", "everything").decode())

    def total(name: str) -> float:
        return sum(value for key, value in found.items() if key.partition("{")[0] == name)

    assert total("redis_keyspace_hits_total") == int(info["keyspace_hits"])
    assert total("redis_db_keys") == parse_fields(info["db0"])["keys"]
    assert total("redis_memory_used_bytes") == pytest.approx(int(info["used_memory"]), rel=0.1)
    processed = int(info["total_commands_processed"])
    assert total("redis_commands_processed_total") == pytest.approx(processed, abs=30)
    assert found['redis_commands_total{cmd="get"}'] == parse_fields(info["cmdstat_get"])["calls"]
    assert found["redis_up"] == 1
    by_shard = [found[f'shardis_shard_memory_used_bytes{{shard="{index}"}}'] for index in (0, 1)]
    assert sum(by_shard) == found["redis_memory_used_bytes"], "the whole server has no labels"
    assert found["redis_memory_max_bytes"] == 0, "so that alerts can divide one by the other"
    buckets = 'shardis_shard_command_duration_seconds_bucket{le="+Inf",shard="0"}'
    assert found[buckets] > 0


def test_commands_and_limits_have_redis_exporter_s_names(
    browser: Browser, client: RespClient
) -> None:
    client.pipeline([("GET", "a"), ("GET", "b")])
    found = scraped(browser)
    calls = parse_fields(parse_info(client.call("INFO", "all").decode())["cmdstat_get"])["calls"]
    assert found['redis_commands_latencies_usec_bucket{cmd="get",le="+Inf"}'] == calls
    assert found['redis_commands_latencies_usec_count{cmd="get"}'] == calls
    assert found['redis_latency_percentiles_usec{cmd="get",quantile="99"}'] > 0
    limit = "redis_config_client_output_buffer_limit"
    assert found[f'{limit}_bytes{{class="pubsub",limit="hard"}}'] == 32 << 20
    assert found[f'{limit}_overcome_seconds{{class="pubsub",limit="soft"}}'] == 60
    assert found["redis_config_io_threads"] == 1


def test_metrics_include_searches(browser: Browser, client: RespClient) -> None:
    timed = 'shardis_shard_command_duration_seconds_count{shard="0"}'
    client.call("FT.CREATE", "shoes", "PREFIX", 1, "shoe:", "SCHEMA", "size", "NUMERIC")
    client.call("HSET", "shoe:1", "size", 40)
    before = scraped(browser)[timed]
    client.pipeline([("FT.SEARCH", "shoes", "*")] * 20)
    found = scraped(browser)
    client.call("FT.DROPINDEX", "shoes")
    assert found[timed] >= before + 20
    assert found['redis_commands_latencies_usec_count{cmd="ft.search"}'] >= 20
    assert not [name for name in found if 'cmd="shardis.' in name]
    assert found['shardis_search_index_documents{index="shoes"}'] == 1
    assert found["redis_search_number_of_indexes"] == 1


def test_every_query_of_the_grafana_dashboard_has_its_metrics(
    browser: Browser, client: RespClient
) -> None:
    client.call("SET", "k", "v")  # an empty database has no metrics
    client.call("NONE")
    board = json.loads((ROOT / "configs" / "grafana-dashboard.json").read_text())
    known = {name.partition("{")[0] for name in scraped(browser)}
    queries = [target["expr"] for panel in board["panels"] for target in panel.get("targets", ())]
    assert len(queries) > 20
    queries.append((ROOT / "configs" / "prometheus-alerts.yml").read_text())
    # A standalone server has no series for replication or backups.
    replicated = parsed(f"{primary(7)} {UP}150 backup_age_seconds:1")
    known |= {family.name for family in replication_metrics(replicated, "")}
    known.add("shardis_shared_config_drift")  # only in a group
    known.add("shardis_sync_guarantee_inactive")  # see test_held_replies_are_reported
    wanted = {name for query in queries for name in re.findall(r"\b(?:redis|shardis)_\w+", query)}
    assert wanted <= known, wanted - known


def test_in_cluster_mode_metrics_have_its_state(own_server: Start) -> None:
    server = own_server(shards=2, extra=("--cluster-enabled", "yes"))
    found = samples(asyncio.run(scrape(Target(port=server.port), None)).decode())
    assert found["redis_cluster_state"] == found["redis_cluster_enabled"] == 1
    assert found["redis_cluster_slots_ok"] == 16384
    assert found["redis_cluster_known_nodes"] == 2
    assert "redis_cluster_messages_sent_total" in found


def test_a_wrong_password_gets_no_metrics(browser: Browser) -> None:
    answer = browser.request("/metrics", headers={"authorization": "Basic eDp5"})
    assert answer.status == 401
    assert answer.headers["www-authenticate"].startswith("Basic")


# Lifecycle


def test_the_server_goes_on_without_its_dashboard(own_server: Start) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        server = own_server(extra=("--dashboard-port", str(port)))
        assert "The dashboard cannot listen" in server.log()
        with server.client() as client:
            assert client.call("SET", "a", 1) == b"+OK\r\n"
            refused = client.call("CONFIG", "SET", "dashboard-port", port)
            assert b"Unable to listen" in refused
            free = free_port()
            assert client.call("CONFIG", "SET", "dashboard-port", free) == b"+OK\r\n"
            browser = Browser(free).wait()
            assert browser.request("/").status == 200, "without a password, it is open"
            (pid,) = dashboards(server)
            os.kill(pid, signal.SIGKILL)
            until(lambda: dashboards(server) not in ([], [pid]), PATIENCE_SECONDS, ignoring=())
            browser.wait()
            refused = client.call("CONFIG", "SET", "dashboard-port", port)
            assert b"Unable to listen" in refused
            browser.wait()
            assert client.call("CONFIG", "SET", "dashboard-port", 0) == b"+OK\r\n"
            assert dashboards(server) == []
    server.stop()


def test_a_server_without_a_password_is_not_shown_under_another_site_s_name(
    own_server: Start,
) -> None:
    port = free_port()
    own_server(extra=("--dashboard-port", str(port)))
    browser = Browser(port).wait()
    foreign = {"host": "evil.example"}
    assert browser.request("/", headers=foreign).status == 303
    given = {"user": "default", "password": ""}
    assert browser.request("/login", given, foreign).status == 403
    assert browser.request("/metrics", headers=foreign).status == 403
    assert browser.cookies == {}
    assert browser.request("/metrics").status == 200
    assert browser.request("/").status == 200
    assert browser.begin()["user"] == "default"


def test_totals_go_on_when_processes_die(own_server: Start) -> None:
    port = free_port()
    options = "--dashboard-port", str(port), "--shard-loss-policy", "continue"
    server = own_server(shards=2, workers=2, extra=options)
    browser = Browser(port).wait()
    assert browser.request("/").status == 200
    with server.client() as client:
        client.pipeline([("SET", f"key:{number}", "x") for number in range(1000)])
        client.pipeline([("GET", f"key:{number}") for number in range(1000)])

    def figures() -> tuple[dict[str, str], dict[str, float]]:
        return parse_info(server.info()), samples(browser.request("/metrics").body.decode())

    def processes_of(info: dict[str, str]) -> list[int]:
        return [parse_fields(info[name])["pid"] for name in ("shard0", "worker0")]

    info, metrics = figures()
    killed = processes_of(info)
    for pid in killed:
        os.kill(pid, signal.SIGKILL)
    looks: list[tuple[dict[str, str], dict[str, float]]] = []
    while not looks or {0, *killed} & {*processes_of(looks[-1][0])}:
        looks.append(figures())
    looks.append(figures())
    totals = [name for name in info if re.match("total_(?!system)|keyspace_|used_cpu", name)]
    counted = [name for name in metrics if re.search(r"^redis_\w+_total\b", name)]
    assert len(totals) > 5
    assert len(counted) > 30
    for now, scraping in looks:
        for name in totals:
            assert float(now[name]) >= float(info[name]), name
        for name in counted:
            assert scraping[name] >= metrics[name], name
    assert parse_info(server.info())["keyspace_hits"] == "1000"
    frame = browser.frame(after=2)
    assert {alert["name"] for alert in frame["alerts"]} <= {"restarts", "processes", "data_loss"}
    assert len(frame["shards"]) == 2


def test_it_is_healthy_without_being_told_a_password(own_server: Start) -> None:
    port = free_port()
    server = own_server(extra=("--dashboard-port", str(port), "--timeout", "1"))
    browser = Browser(port).wait()
    with server.client() as client:
        assert client.call("ACL", "SETUSER", "default", "resetpass", ">secret") == b"+OK\r\n"
        client.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
        until(lambda: "unknown" in browser.request("/healthz").json, PATIENCE_SECONDS, ignoring=())
        assert browser.request("/healthz").status == 200
        assert "Dashboard cannot collect stats: NOAUTH" in server.log()


def test_while_data_load_it_says_so(own_server: Start) -> None:
    port = free_port()
    server = own_server(extra=("--dashboard-port", str(port), "--save", "86400 1"))
    with server.client() as client:
        client.pipeline([("SET", f"key:{number}", "x") for number in range(1000)])
        assert client.call("SAVE") == b"+OK\r\n"
        server.process.send_signal(signal.SIGKILL)  # type: ignore[union-attr]
        server.process.wait()  # type: ignore[union-attr]
    slow = ("--key-load-delay", "1000000")
    server.configuration = replace(server.configuration, extra=(*server.configuration.extra, *slow))
    server.start(wait=False)
    browser = Browser(port)

    def answer() -> str:
        with contextlib.suppress(OSError, HTTPException):
            status: str = browser.request("/healthz").json["status"]
            return status
        return ""

    until(lambda: answer() == "loading", PATIENCE_SECONDS, ignoring=())
    assert browser.request("/healthz").status == 503
    assert browser.request("/").status == 200
    frame = browser.frame()
    assert 0 <= frame["server"]["loaded"] < 100
    assert {alert["name"] for alert in frame["alerts"]} == {"loading"}
    assert frame["shards"][0]["state"] == "loading"


@pytest.mark.skipif(not certificates.HAS_OPENSSL, reason="no openssl command")
def test_it_has_the_server_s_certificate(own_server: Start) -> None:
    port = free_port()
    own_server(transport="tls", extra=("--dashboard-port", str(port)))
    browser = Browser(port, certificates.client_context()).wait()
    answer = browser.request("/")
    assert answer.status == 200
    assert "secure" in answer.headers["set-cookie"].lower()


def test_a_new_primary_reports_a_member_that_it_has_never_seen(request, oracle) -> None:
    port = free_port()
    options = "--dashboard-port", str(port), "--repl-diskless-sync-delay", "0"
    group = "--sentinel-group", "main", "--sentinel-addresses", f"127.0.0.1:{free_port()}"
    members = "--sentinel-servers", f"127.0.0.1:{free_port()} 127.0.0.1:{oracle.port}"
    server = Shardis(Configuration(extra=(*options, *group, *members)))
    request.addfinalizer(server.kill)
    server.start(wait=False)  # it refuses PING until it has a role
    until(lambda: call(server, "REPLICAOF", "NO", "ONE") == b"+OK\r\n")
    browser = Browser(port).wait()

    def await_lost(count: int) -> None:
        line = b"shardis_lost_replicas %d.0" % count
        until(
            lambda: line in browser.request("/metrics").body.splitlines(),
            PATIENCE_SECONDS,
            ignoring=(),
        )

    assert b"missing_replicas:1\r\n" in call(server, "INFO")
    await_lost(1)
    call(oracle, "REPLICAOF", "127.0.0.1", server.port)
    await_lost(0)
    call(oracle, "REPLICAOF", "NO", "ONE")


def test_held_replies_are_reported(own_server: Start) -> None:
    port = free_port()
    own_server(extra=("--dashboard-port", str(port), "--min-sync-replicas", "1"))
    lines = Browser(port).wait().request("/metrics").body.splitlines()
    for name in b"held_bytes", b"held_replies_total", b"held_timeouts_total", b"sync_lease":
        assert b"shardis_%b 0.0" % name in lines
    assert b"shardis_sync_guarantee_inactive 1.0" in lines


def test_a_lost_replica_and_a_lost_primary_are_reported(own_server: Start, oracle) -> None:
    port = free_port()
    server = own_server(extra=("--dashboard-port", str(port), "--repl-diskless-sync-delay", "0"))
    browser = Browser(port).wait()

    def has_metric(line: bytes) -> bool:
        return line in browser.request("/metrics").body.splitlines()

    assert has_metric(b'redis_db_keys{db="db0"} 0.0')
    with server.client() as client, oracle.client() as replica:
        for _ in range(2):
            replica.call("REPLICAOF", "127.0.0.1", server.port)
            until(lambda: b"state=online" in client.call("INFO"), PATIENCE_SECONDS, ignoring=())
            until(lambda: has_metric(b"shardis_lost_replicas 0.0"), PATIENCE_SECONDS, ignoring=())
            replica.call("REPLICAOF", "NO", "ONE")
            until(lambda: has_metric(b"shardis_lost_replicas 1.0"), PATIENCE_SECONDS, ignoring=())
        assert b"lost_replicas:127.0.0.1:%d\r\n" % oracle.port in client.call("INFO")
        client.call("CONFIG", "RESETSTAT")
        assert has_metric(b"shardis_lost_replicas 0.0")

        client.call("REPLICAOF", "127.0.0.1", free_port())
        for serves, status in (("no", 503), ("yes", 200)):
            client.call("CONFIG", "SET", "replica-serve-stale-data", serves)
            assert client.call("GET", "a").startswith(b"-MASTERDOWN") == (status == 503)
            until(
                lambda status=status: browser.request("/healthz").status == status,
                PATIENCE_SECONDS,
                ignoring=(),
            )
