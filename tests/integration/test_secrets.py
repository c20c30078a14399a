"""No password reaches a route, a metric, a log or a tool's output, even when its login fails.

Every secret contains MARKER. Each test breaks one kind of login, checks that the failure is
reported, and searches all that was shown for the marker.
"""

from __future__ import annotations

import base64
import contextlib
import re
import socketserver
import subprocess
import threading

import pytest
from click.testing import CliRunner

from protocol.client.reply_reader import ReplyReader
from router.config import DIRECTIVES, Mark
from shardctl.main import main
from shardis import Server, ServerError
from tests.sentinel.fleet import Fleet
from tests.support.backups import use_s3_endpoint
from tests.support.browsing import Browser
from tests.support.patience import until
from tests.support.replicas import call
from tests.support.servers import free_port, free_ports
from tests.support.shardctl import command

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
MARKER = "xq7marker"
SECRETS = {
    one.name: f"{MARKER}-{one.name}"
    for one in DIRECTIVES
    if Mark.SENSITIVE in one.marks and not one.name.endswith("user")
}
PASSWORD = SECRETS["requirepass"]
CONFIGURED = [f"{name} {value}" for name, value in SECRETS.items() if name != "requirepass"]
REDACTED_BY_EXPORTERS = {
    "requirepass",
    "masterauth",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
}
ECHOES = {
    "redis": b"-ERR unknown command 'AUTH', with args beginning with: '%b' \r\n",
    "proxy": b"-ERR cannot log in with %b\r\n",
    "wrongpass": b"-WRONGPASS invalid username-password pair: %b\r\n",
}


def assert_clean(*shown):
    for text in map(str, shown):
        assert MARKER not in text, text


def logs(*servers):
    return "\n".join(one.log(1 << 20) for one in servers)


def tool(*words):
    return CliRunner().invoke(main, [*map(str, words)], catch_exceptions=False)


def start(fleet, *lines, kind="shardis", password=PASSWORD):
    server = fleet.add(kind, "loglevel debug", *lines, password=password)
    until(lambda: "Ready to accept" in logs(server), what=server.log)
    return server


@pytest.fixture
def fleet():
    with Fleet() as fleet:
        yield fleet
        assert_clean(logs(*fleet.processes))


@pytest.fixture(params=ECHOES)
def echoing_port(request):
    """The port of a server that quotes the password in its reply to AUTH."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            reader = ReplyReader(bytes, ValueError, 1 << 20, 2)
            with contextlib.suppress(OSError):
                while data := self.request.recv(65536):
                    for name, *args in reader.feed(data):
                        is_login = name == b"AUTH"
                        reply = ECHOES[request.param] % args[-1] if is_login else b"-NOAUTH\r\n"
                        self.request.sendall(reply)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server.server_address[1]
        server.shutdown()


def test_every_directive_named_like_a_secret_is_marked_as_one():
    named = {one.name for one in DIRECTIVES if one.name.endswith(("pass", "password", "auth"))}
    assert "requirepass" in named
    assert named <= SECRETS.keys()


@pytest.mark.parametrize(
    "fault", ["rename-command HELLO ''", "rename-command INFO ''", "dashboard-user nobody"]
)
def test_the_dashboard_shows_neither_a_login_nor_the_servers_text(fleet, fault):
    port = free_port()
    server = start(fleet, f"dashboard-port {port}", fault)
    browser, answers = Browser(port).wait(), []
    assert "unknown" in browser.request("/healthz").json
    assert "Dashboard cannot collect stats" in logs(server)
    for password in PASSWORD, f"{MARKER}-wrong":
        basic = {"authorization": f"Basic {base64.b64encode(f':{password}'.encode()).decode()}"}
        paths = "/", "/login", "/healthz", "/metrics", "/events", "/api/config"
        answers += (Browser(port).request(path, headers=basic) for path in paths)
        answers.append(Browser(port).sign_in("", password))
    assert_clean(*answers)
    for text in b"unknown command '", b"username-password pair":
        assert not [answer for answer in answers if text in answer.body]


def test_a_working_server_shows_no_secret_but_to_config_get(fleet):
    port = free_port()
    user = f"user viewer on >{SECRETS['dashboard-password']} ~* +@all", "dashboard-user viewer"
    server = start(fleet, f"dashboard-port {port}", "slowlog-log-slower-than 0", *user, *CONFIGURED)
    for name, value in SECRETS.items():
        assert server.ask(f"CONFIG SET {name} {value}") == "OK"
        assert server.ask(f"CONFIG GET {name.upper()}") == [name.upper(), value]
    for pattern in "*", "*pass*", "*auth*", "sentinel-*", "dashboard-passwor?", "[sd]*":
        reply = server.ask(f"CONFIG GET {pattern}")
        pairs = zip(reply[::2], reply[1::2], strict=True)
        assert {name for name, value in pairs if MARKER in value} <= REDACTED_BY_EXPORTERS
    assert PASSWORD in server.ask("CONFIG GET *")  # as in Redis

    browser = Browser(port).wait()
    assert browser.sign_in("", PASSWORD).status == 200
    listed = {one["name"] for one in browser.request("/api/config").json if one["secret"]}
    assert listed >= SECRETS.keys()
    basic = {"authorization": f"Basic {base64.b64encode(f':{PASSWORD}'.encode()).decode()}"}
    paths = "metrics", "healthz", *map("api/{}".format, ("session", "config", "slowlog", "clients"))
    answers = [browser.request(f"/{path}", headers=basic) for path in paths]
    assert {answer.status for answer in answers} == {200}
    assert_clean(*answers, browser.frame())
    assert_clean(*map(server.ask, ("INFO everything", "SLOWLOG GET -1", "ACL LIST", "ACL LOG")))
    for line in (
        *("status", "doctor", "slowlog", "clients", "config diff", f"config diff {server.file}"),
        f"config set masterauth {MARKER}-new",
    ):
        for form in (), ("--json",):
            done = tool(*line.split(), *form, "-p", server.port, "-a", PASSWORD)
            assert done.exit_code in (0, 1), done.output
            assert_clean(done.output)


def test_the_tools_do_not_repeat_a_refused_login(fleet, echoing_port, tmp_path):
    target, source = start(fleet, password=""), f"redis://:{PASSWORD}@127.0.0.1:{echoing_port}"
    login = "-p", echoing_port, "-a", PASSWORD
    for words in (
        ("status", *login),
        ("status", *login, "--user", "someone"),
        ("doctor", "--url", source),
        ("failover", *login),
        ("backup", tmp_path / "once", *login),
        ("assess", "--from", source),
        ("migrate", "--from", source, "--yes", "-p", target.port),
    ):
        for form in (), ("--json",):
            done = tool(*words, *form)
            assert done.exit_code, words
            assert "ERR" in done.output or "WRONGPASS" in done.output, (words, done.output)
            assert_clean(done.output)


def test_a_backup_follower_does_not_repeat_a_refused_login(echoing_port, tmp_path):
    words = "backup", "--follow", tmp_path / "backup", "-p", echoing_port, "-a", PASSWORD
    log = tmp_path / "log"
    with (
        log.open("wb") as file,
        subprocess.Popen(command(None, *words), stdout=file, stderr=file) as follower,
    ):
        try:  # it retries unless it knows the error
            until(lambda: re.search("ERR|WRONGPASS", log.read_text()), what=log.read_text)
        finally:
            follower.kill()
    assert_clean(log.read_text())


def test_servers_and_sentinels_do_not_repeat_a_refused_login(fleet, echoing_port):
    address, own = f"127.0.0.1:{echoing_port}", free_ports(1)
    replica = start(fleet, f"replicaof 127.0.0.1 {echoing_port}", *CONFIGURED)
    group = "sentinel-group main", f"sentinel-addresses {address}"
    member = start(
        fleet, f"port {own}", *group, f"sentinel-servers 127.0.0.1:{own} {address}", *CONFIGURED
    )
    member.port = own
    sentinel = fleet.add(
        "ours",
        f"sentinel monitor main 127.0.0.1 {echoing_port} 2",
        f"sentinel auth-pass main {MARKER}-server",
        f"sentinel known-sentinel main 127.0.0.1 {echoing_port} {'a' * 40}",
        f"sentinel sentinel-pass {MARKER}-peer",
        password=PASSWORD,
    )
    until(lambda: "Unable to AUTH" in logs(replica))
    until(lambda: "check sentinel-auth-pass" in logs(member), what=member.log)
    until(lambda: all(f"AUTH failed on {x}" in logs(sentinel) for x in ("master", "sentinel")))
    assert_clean(*(one.ask("INFO everything") for one in (replica, member, sentinel)))
    assert_clean(sentinel.ask("SENTINEL MASTERS"), sentinel.ask("SENTINEL SENTINELS main"))
    for server in replica, member:
        assert_clean(tool("doctor", "--json", "-p", server.port, "-a", PASSWORD).output)


def test_migrate_does_not_pass_on_a_refused_login(shardis, echoing_port):
    call(shardis, "SET", "k", "v")
    for login in ("AUTH", PASSWORD), ("AUTH2", "someone", PASSWORD):
        words = "127.0.0.1", echoing_port, "k", 0, 5000, *login
        script = "EVAL", "return redis.call('MIGRATE', unpack(ARGV))", 0
        for reply in call(shardis, "MIGRATE", *words), call(shardis, *script, *words):
            assert b"Target instance replied with error" in reply
            assert_clean(reply)


def test_a_disabled_command_does_not_echo_a_secret_argument(fleet):
    server = start(fleet, "rename-command CONFIG ''")
    done = tool("config", "set", "masterauth", MARKER, "-p", server.port, "-a", PASSWORD)
    assert "unknown command 'CONFIG'" in done.output
    assert_clean(done.output)


def test_a_renamed_command_stays_out_of_the_slow_log_and_monitor(fleet):
    renames = (f"rename-command {name} my{name}" for name in ("HELLO", "CONFIG", "ACL", "MIGRATE"))
    server = start(fleet, *renames, "rename-command AUTH myAUTH", "slowlog-log-slower-than 0")
    with server.client() as client, server.client() as monitor:
        assert monitor.call("myAUTH", PASSWORD) == monitor.call("MONITOR") == b"+OK\r\n"
        for line in (
            f"myAUTH {PASSWORD}",
            f"myHELLO 2 AUTH default {PASSWORD}",
            f"myCONFIG SET masterauth {MARKER}",
            f"myACL SETUSER someone >{MARKER}",
            f"myMIGRATE 127.0.0.1 {server.port} missing 0 1000 AUTH {MARKER}",
            "ECHO last",
        ):
            assert not client.call(*line.split()).startswith(b"-"), line
        while b"last" not in (seen := monitor.read_reply()):
            assert_clean(seen)
        assert_clean(client.call("SLOWLOG", "GET", -1))


def test_a_group_does_not_log_the_settings_that_a_peer_refuses(fleet):
    """Members send each other their settings, and `shardctl failover` borrows one of them."""
    first = free_ports(3)
    servers = " ".join(f"127.0.0.1:{first + number}" for number in range(2))
    lines = "sentinel-group main", f"sentinel-addresses 127.0.0.1:{first + 2}"
    lines += (f"sentinel-servers {servers}", *CONFIGURED, f"masterauth {PASSWORD}")
    monitor = f"sentinel monitor main 127.0.0.1 {first} 1", f"sentinel auth-pass main {PASSWORD}"
    fleet.add("ours", f"port {first + 2}", *monitor, password=SECRETS["sentinel-auth-pass"])
    members = [
        start(fleet, f"port {first}", *lines),
        start(fleet, f"port {first + 1}", *lines, "rename-command SHARDIS ''"),
    ]
    for number, member in enumerate(members):
        member.port = first + number
    until(lambda: "errorstat_ERR:" in members[1].ask("INFO errorstats"), what=fleet.logs)
    until(lambda: members[0].ask("ROLE")[0] == "master")
    assert_clean(members[0].ask(f"CONFIG SET dashboard-password {MARKER}-new"))
    assert_clean(*(one.ask("INFO everything") for one in members))
    done = tool("failover", "other", "-p", first, "-a", PASSWORD)
    assert "No such master" in done.output  # so it has logged in to the sentinel
    assert_clean(done.output)


@pytest.mark.parametrize(
    "line",
    [
        f"requirepass two {MARKER}",
        f'masterauth "{MARKER}',
        f"requirepas {MARKER}",
        f"masterath {MARKER}",
        f"requirepass={MARKER}",
        f"sentinel auth-pass main {MARKER}",
        f"user app on >{MARKER} '",
    ],
)
def test_an_invalid_config_line_is_quoted_without_its_password(fleet, shardis, tmp_path, line):
    for kind in "shardis", "ours":
        server = fleet.add(kind, line)
        until(lambda server=server: server.ended)
        assert "(redacted)'" in logs(server)
    (file := tmp_path / "shardis.conf").write_text(line)
    output = tool("config", "diff", file, "-p", shardis.port).output
    assert "at line 1" in output
    assert_clean(output)


@pytest.mark.parametrize(
    "line",
    [f"user app on {MARKER}", f"user app on #{MARKER}", f"replicaof redis://:{MARKER}@127.0.0.1"],
)
def test_a_password_in_the_wrong_form_stays_out_of_the_log(fleet, line):
    server = fleet.add("shardis", line)
    until(lambda: server.ended)
    assert "(redacted)" in logs(server)
    assert_clean(logs(server))


def test_a_usage_error_leaves_out_a_misplaced_password():
    url = f"redis://:{MARKER}@127.0.0.1:1"
    for words in ("status", url), ("assess", url), (url,), ("-p", url, "status"):
        done = tool(*words)
        assert (done.exit_code, "(redacted)@" in done.output) == (2, True)
        assert_clean(done.output)
    assert "Error: masterauth has no value" in tool("config", "set", f"masterauth={MARKER}").output
    for words in ("masterauth", "a", f"--{MARKER}"), ("requirepas", "my", MARKER):
        done = tool("config", "set", *words)
        assert done.exit_code == 2
        assert_clean(done.output)


@pytest.mark.parametrize("fault", ["endpoint", "token", "location"])
def test_errors_of_s3_leave_out_the_credentials(monkeypatch, fault):
    use_s3_endpoint(monkeypatch, port := free_port())
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", f"{MARKER}-key")
    monkeypatch.setenv("AWS_SESSION_TOKEN", f"{MARKER}-token" + "\n" * (fault == "token"))
    if fault == "endpoint":
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://me:{MARKER}@127.0.0.1:{port}")
    login = f"me:{MARKER}/x@" * (fault == "location")
    done = tool("backup", "--list", f"s3://{login}backups/main")
    assert done.exit_code
    assert "(redacted)" in done.output
    assert_clean(done.output)


def test_the_python_api_does_not_repeat_a_refused_login(tmp_path):
    (file := tmp_path / "renames.conf").write_text("rename-command AUTH other")
    with Server(shards=1, requirepass=PASSWORD, include=str(file)) as server:
        with pytest.raises(ServerError, match="AUTH") as failure:
            server.flush()
        assert_clean(failure.value, repr(server))
