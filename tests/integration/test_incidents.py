"""Causes incidents on real servers, and checks that doctor, the dashboard and metrics name them."""

from __future__ import annotations

import contextlib
import os
import shutil
import ssl
import subprocess
import sys
import time

import pytest

from persistence.files.mode_file import Mode, ModeRecord
from tests.integration.test_shards_auto_policy import restart_with
from tests.meta.sources import ROOT
from tests.support import certificates, processes
from tests.support.browsing import Browser
from tests.support.diagnosis import alerts, await_finding, doctor, findings, levels
from tests.support.memory_peak import charged_bytes
from tests.support.patience import until
from tests.support.replicas import call, crash, follow, info
from tests.support.resp_client import bulk, encode
from tests.support.servers import free_port
from tests.support.shardctl import as_json, shardctl

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
OK = b"+OK\r\n"
RUNAWAY = encode("EVAL", "redis.log(redis.LOG_WARNING, 'begun') while true do end", 1, "{a}")
MEGABYTE = bytes(1 << 20)


@pytest.fixture
def start(own_server):
    def start(options="", shards=1):
        return own_server(shards=shards, workers=1, extra=tuple(options.split()))

    return start


@pytest.fixture
def watched(start):
    def watched(options="", shards=1):
        port = free_port()
        server, browser = start(f"{options} --dashboard-port {port}", shards), Browser(port).wait()
        assert browser.request("/").status == 200
        return server, browser

    return watched


@pytest.mark.parametrize("shards", [1, 2])
def test_a_runaway_script_is_named_everywhere(watched, shards):
    server, browser = watched("--busy-reply-threshold 100", shards)
    call(server, "ACL", "SETUSER", "nobody", "on", ">no", "+get")
    with server.client() as runner:
        runner.send(RUNAWAY)
        assert "SCRIPT KILL" in await_finding(server, "script")
        assert ("memory" in as_json(server, "doctor", code=1)["unchecked"]) == (shards == 1)
        until(lambda: browser.request("/healthz").json["status"] == "busy")
        assert browser.request("/healthz").status == 503
        assert levels(browser).items() >= {"script": 3, "memory": -(shards == 1)}.items()
        newcomer = Browser(browser.port)
        assert newcomer.sign_in("nobody", "no").status == 401
        assert newcomer.request("/").status == 200
        assert "script" in alerts(newcomer)
        assert call(server, "SCRIPT", "KILL") == OK
    until(lambda: browser.request("/healthz").status == 200)
    assert levels(browser)["script"] == 0
    assert all(newcomer.begin()["rights"].values())


@pytest.mark.parametrize(("shards", "end"), [(1, "kill"), (2, "kill"), (1, "crash")])
def test_reads_sent_early_in_a_script_get_busy(start, shards, end):
    server = start("--busy-reply-threshold 1000", shards)
    server.let_shards_crash_alone()
    call(server, "MSET", "{a}small", "x", "{a}large", MEGABYTE * 9)
    with contextlib.ExitStack() as stack:
        runner, reader, leaver, writer = (stack.enter_context(server.client()) for _ in range(4))
        runner.send(RUNAWAY)
        until(lambda: "begun" in server.log())
        for one in reader, leaver:
            one.send(encode("GET", "{a}small") + encode("GET", "{a}large"))
        writer.send(encode("INCR", "{a}count"))
        for one in reader, leaver:
            assert [reply[:6] for reply in one.read_replies(2)] == [b"-BUSY "] * 2
        leaver.close()
        assert reader.call("GET", "{a}small").startswith(b"-BUSY ")
        newcomer = stack.enter_context(server.client())  # must not get the leaver's late replies
        if end == "crash":
            os.kill(server.shard_pids()[0], 9)
            until(lambda: reader.call("GET", "{a}small") == bulk(None), 10)
            assert reader.call("SET", "{a}small", "x") == OK
        else:
            assert reader.call("SCRIPT", "KILL") == OK
            assert b"killed" in runner.read_reply()
            has_run = not writer.read_reply().startswith(b"-BUSY ")
            assert writer.call("GET", "{a}count") == bulk(b"1" if has_run else None)
        for one in reader, newcomer:
            assert one.call("STRLEN", "{a}small") == b":1\r\n"
    assert "queued_bytes=0," in info(server, "shards")["shard0"]


def test_what_cannot_be_read_is_unchecked_and_the_rest_runs(watched):
    server, browser = watched("--rename-command CONFIG HIDDEN --maxmemory 1")
    report = as_json(server, "doctor", code=1)
    assert "CONFIG GET" in report["unchecked"]["access"]
    assert "slow" not in report["unchecked"]
    assert "Unchecked: " in shardctl(server, "doctor").stdout
    assert "memory" in alerts(browser)
    assert levels(browser).items() >= {"memory": 3, "access": -1, "script": 0}.items()
    call(server, "ACL", "SETUSER", "limited", "on", ">p", "+info")
    assert "slow" in doctor(server, "--user", "limited", "-a", "p")["unchecked"]
    assert "memory" in findings(server, "--user", "limited", "-a", "p")


def test_an_unread_monitor_is_named_and_then_disconnected(watched):
    server, browser = watched("--memory-limit 400mb")
    with server.client() as monitor, server.client() as writer:

        def write():
            assert writer.call("SET", "key", b"x" * (1 << 20)) == OK
            fields = info(server, "everything")
            assert int(fields["used_memory_rss"]) < 400 << 20
            return fields

        monitor.pipeline([("CLIENT", "SETNAME", "forgotten"), ("MONITOR",)])
        assert any(int(write()["mem_clients_normal"]) > 50 << 20 for _ in range(400))
        assert "name=forgotten cmd=monitor" in findings(server)["buffers"]
        text = until(lambda: alerts(browser).get("buffers"))
        assert "cmd=monitor" in text
        assert "forgotten" not in text
        assert write()["evicted_clients"] == "0"
        assert any(write()["evicted_clients"] == "1" for _ in range(400))
        assert "name=forgotten" in server.log()
        assert "disconnected" in findings(server)["buffers"]


def test_a_slow_reader_keeps_its_reply_while_memory_is_short(start):
    server = start("--memory-limit 400mb")
    with server.client() as client:
        assert client.call("SET", "large", MEGABYTE * 20) == OK
        client.send(encode("GET", "large"))
        until(lambda: int(info(server, "memory")["mem_clients_normal"]) > 10 << 20)
        used = charged_bytes(server.pid)
        assert call(server, "CONFIG", "SET", "memory-limit", used + (18 << 20)) == OK
        time.sleep(1.5)
        assert info(server, "memory")["mem_pressure"] in ("hold_back", "refuse")
        assert client.read_reply() == bulk(MEGABYTE * 20)
        assert call(server, "CONFIG", "SET", "memory-limit", "100mb") == OK  # less than it uses
        client.send(encode("GET", "large"))
        until(lambda: info(server, "stats")["evicted_clients"] == "1", 20)
        until(lambda: int(info(server, "memory")["mem_free"]) > 0)  # the reply's pages return


def test_a_full_server_asks_for_no_password(watched):
    server, browser = watched()
    browser.frame()
    with server.client() as client:
        client.call("CONFIG", "SET", "maxclients", 1)
        assert "maxclients" in findings(server)["clients"]
        assert levels(browser)["clients"] == 3
        assert Browser(browser.port).request("/").status == 503
        client.call("CONFIG", "SET", "maxclients", 100)
    assert "rejected" in findings(server)


def test_each_mistake_adds_its_finding(watched):
    server, browser = watched("--slowlog-log-slower-than -1", shards=2)
    assert findings(server) == {}
    for name, *commands in (
        ("persistence", "SET a 1"),
        ("script_limit", "EVAL return 0"),
        ("stopped_scripts", "CONFIG SET script-time-limit 50", "EVAL repeat\tuntil(nil) 1 a"),
        ("slow", "CONFIG SET slowlog-log-slower-than 0", "GET a"),
        ("skew", "MSET " + " ".join(f"{{a}}{n} x" for n in range(2000))),
        ("series_rules", "TS.CREATE s", "TS.CREATE t", "TS.CREATERULE s t AGGREGATION avg 9"),
        ("indexes", "FT.CREATE i SCHEMA n NUMERIC", "HSET h n text"),
        ("noreplicas", "CONFIG SET min-replicas-to-write 1"),
        ("paused", "CLIENT PAUSE 600000 WRITE"),
    ):
        assert levels(browser)[name] <= 0
        for line in commands:
            call(server, *line.split(" "))
        await_finding(server, name)
    call(server, "CLIENT", "UNPAUSE")
    call(server, "CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", 1)
    with server.client() as client:
        client.pipeline([("AUTH", "nobody", "wrong")] * 20 + [("GET", "missing")] * 5000)
    until(lambda: {"denied", "evictions"} <= alerts(browser).keys())
    with processes.stopped(server.shard_pids()[1]):
        assert "shard 1" in await_finding(server, "processes")
    crash(server, "shard1")
    assert "shard 1" in await_finding(server, "restarts")


def test_a_split_that_does_not_fit_is_named(start):
    server = start("--memory-limit 40mb", shards=0)
    call(server, "SET", "a", 1)
    assert "split" not in findings(server)
    call(server, "SAVE")
    restart_with(server, ModeRecord(Mode.AUTO, 2))  # as if the load had called for it
    assert "not enough" in await_finding(server, "split")


def test_a_shard_without_its_share_calls_for_a_rebalance(start):
    server = start(shards=2)
    call(server, "MSET", *range(4000))
    assert shardctl(server, "move", "8192-14000", "--to", 0).returncode == 0
    assert "shardctl rebalance" in findings(server)["rebalance"]
    assert shardctl(server, "rebalance", "--yes").returncode == 0
    assert "rebalance" not in findings(server)


def test_the_copies_have_an_age(start):
    primary, replica = start("--repl-diskless-sync-delay 0"), start()
    follow(replica, primary)
    call(primary, "SAVE")
    name = f"replica 127.0.0.1:{replica.port}"
    until(lambda: doctor(primary)["copy_age_seconds"] == {"snapshot": 0, name: 0})
    with processes.stopped(replica.shard_pids()[0]):
        call(primary, "SET", "a", 1)
        until(lambda: int(info(primary, "health")["replica_age0"].rpartition("=")[2]) >= 2)
        assert min(doctor(primary)["copy_age_seconds"].values()) >= 2
    until(lambda: doctor(primary)["copy_age_seconds"].get(name) == 0)
    call(primary, "CONFIG", "SET", "requirepass", "new")
    with primary.client() as client:
        client.pipeline([("AUTH", "new"), ("CLIENT", "KILL", "TYPE", "replica")])
    await_finding(primary, "lost_replicas", "-a", "new")
    await_finding(replica, "link")
    assert "this replica" in doctor(replica)["copy_age_seconds"]


def test_an_aof_that_an_imported_snapshot_replaces_is_named(start, tmp_path):
    data, copy = tmp_path / "data", tmp_path / "monday.rdb"
    data.mkdir()
    server = start(f"--appendonly yes --dir {data}")
    call(server, "SET", "a", 1)
    assert shardctl(server, "export", copy).returncode == 0
    call(server, "SET", "a", 2)
    server.stop()
    assert shardctl(None, "import", copy, tmp_path / "imported").returncode == 0
    shutil.copytree(tmp_path / "imported", data, dirs_exist_ok=True)  # the AOF stays beside it
    server = start(f"--appendonly no --dir {data}")
    assert "overwrites the AOF" in findings(server)["unloaded"]
    assert "overwrites it" in server.log()
    call(server, "CONFIG", "SET", "appendonly", "yes")
    until(lambda: "unloaded" not in findings(server))


def test_the_loaded_certificate_counts_and_not_the_file(start, tmp_path):
    files, path = certificates.certificates(), tmp_path / "server.crt"

    def issue(days):
        words = f"openssl req -x509 -key {files.server_key} -subj /CN=a -days {days} -out {path}"
        subprocess.run(words.split(), check=True)

    issue(365)
    issuer = certificates.issue(tmp_path / "issuer.crt", "issuer", 1)
    path.write_text(path.read_text() + issuer.read_text())
    tls = f"--tls-cert-file {path} --tls-key-file {files.server_key} --tls-auth-clients no"
    server = start(f"--tls-port {free_port()} {tls} --tls-auto-reload-interval 0")
    issue(20_000)  # dates from 2050 on have another encoding
    assert "tls-cert-file expires in 23h" in findings(server)["certificate"]
    assert call(server, "CONFIG", "SET", "tls-cert-file", str(path)) == OK
    assert "certificate" not in findings(server)
    end = subprocess.check_output(["openssl", "x509", "-noout", "-enddate", "-in", path], text=True)
    seconds = ssl.cert_time_to_seconds(end.strip().partition("=")[2])
    assert info(server, "health")["certificate0"].endswith(f"={seconds}")


def test_an_aclfile_that_removes_the_password_is_named(start, tmp_path):
    (path := tmp_path / "users.acl").write_text("user app on >p\n")
    server = start(f"--requirepass secret --aclfile {path}")
    assert "aclfile" in findings(server)["password"]
    path.write_text("user default on >secret ~* &* +@all\n")
    call(server, "ACL", "LOAD")
    assert "password" not in findings(server, "-a", "secret")


@pytest.mark.parametrize("command", [[], ["redis-server"]])
def test_the_image_refuses_a_directory_that_it_cannot_write(tmp_path, monkeypatch, command):
    (data := tmp_path / "data").mkdir(0o555)
    port = free_port()
    (file := tmp_path / "a.conf").write_text(f"dir {data}\nport {port}\n")
    (program := tmp_path / "shardis-server").write_text(
        f'#!/bin/sh\nexec {sys.executable} -m shardis "$@"'
    )
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    limited = ["setpriv", "--bounding-set=-dac_override", "--inh-caps=-all"] * (os.geteuid() == 0)
    words = [*limited, ROOT / "deploy/docker/entrypoint", *command, file]
    words += ["--appendonly", "no" if command else "yes"]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1
    assert "chown -R" in done.stdout
    words += ["--save", "", "--appendonly", "no"]
    with subprocess.Popen(words, cwd=ROOT, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert any("Ready to accept" in line for line in server.stdout)
            assert "[disk]" not in shardctl(None, "doctor", "-p", port).stdout
            shardctl(None, "config", "set", "save", "3600 1", "-p", port)
            report = shardctl(None, "doctor", "-p", port).stdout
            shardctl(None, "config", "set", "save", "", "-p", port)  # or it could not shut down
            assert "cannot write to" in report
        finally:
            server.terminate()
            server.communicate()


def test_bigkeys_sums_by_prefix(start):
    server = start()
    call(server, "MSET", "app:cart:1", MEGABYTE, "app:user:1", "x", "plain", "x", b"\xff\x1b:", "x")
    call(server, "EXPIRE", "app:user:1", 1000)

    def totals(*words):
        found = as_json(server, "bigkeys", *words)["prefixes"]
        assert found[0]["bytes"] > len(MEGABYTE)
        return {one["prefix"]: (one["keys"], one["keys_without_ttl"]) for one in found}

    assert totals() == {"app:": (2, 1), "(no prefix)": (1, 1), "\\xff\x1b:": (1, 1)}
    assert totals("--depth", 2, "--match", "app*") == {"app:cart:": (1, 1), "app:user:": (1, 0)}
    text = shardctl(server, "bigkeys").stdout
    assert "50%" in text
    assert "\x1b" not in text
    call(server, "ACL", "SETUSER", "default", "-ttl")
    assert totals("--separator", "/") == {"(no prefix)": (4, None)}
