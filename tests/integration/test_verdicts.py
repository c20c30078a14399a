"""Healthy servers raise no alert while busy, and an incident clears once its advice is followed."""

from __future__ import annotations

import contextlib
import json
import os
import re
import resource
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

from shardctl.common.client import Client, Target
from shardctl.diagnosis.checks.model import Level
from shardctl.diagnosis.doctor import examine
from tests.support import certificates, processes
from tests.support.browsing import Browser
from tests.support.diagnosis import alerts, levels
from tests.support.memory_peak import charged_bytes
from tests.support.patience import until
from tests.support.replicas import await_info, call, follow, info, restart
from tests.support.resp_client import encode
from tests.support.servers import free_port
from tests.support.shardctl import as_json, shardctl

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
OK = b"+OK\r\n"
VALUE = "x" * 10_000
OF_THIS_MACHINE = "kernel", "disk", "fsync", "processes"  # a loaded machine can stall any process


@pytest.fixture
def start(own_server):
    def start(options="", shards=1):
        return own_server(shards=shards, workers=1, extra=tuple(options.split()))

    return start


def diagnosis(server, seconds=0.3):
    with Client(Target(port=server.port)) as client:
        return examine(client, seconds)[1]


def warnings(server, seconds=0.3):
    """Return the text of the findings from WARNING on, by check."""
    found = {}
    for one in diagnosis(server, seconds).findings:
        if one.level >= Level.WARNING and one.name not in OF_THIS_MACHINE:
            found[one.name] = f"{found.get(one.name, '')}{one.what} {one.remedy} "
    return found


@contextlib.contextmanager
def busy(server, commands):
    """Keep sending `commands(n)` for n = 0, 1, and so on."""

    def run():
        with server.client() as client:
            for number in count():
                client.pipeline(commands(number))
                if done.wait(0.005):
                    return

    done = threading.Event()
    with ThreadPoolExecutor() as pool:
        running = pool.submit(run)
        try:
            yield
        finally:
            done.set()
        running.result()


def mixed(n):
    return [x for key in range(20) for x in (("SET", f"{n % 99}:{key}", n), ("GET", key))]


def cache(n):
    return [("SET", n, VALUE, "EX", 999), ("GET", n)]


def cache_beside_queue(n):
    return [("SELECT", 1), *cache(n), ("SELECT", 0), *queue(n)]


def queue(n):
    return [("RPUSH", "jobs", n), ("LPOP", "jobs")] * 10


def routine_errors(n):
    group = "XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"
    return [("EVALSHA", "0" * 40, 0), group, ("CLIENT", "NO-SUCH-FEATURE"), *mixed(n)]


def fill(server, database=0, keys=600):
    with server.client() as client:
        client.pipeline([("SELECT", database), *(cache(-n)[0] for n in range(keys))])


def weigh(server):
    call(server, "DEBUG", "POPULATE", 4000)
    assert shardctl(server, "rebalance", "--weight", "0=4", "--yes").returncode == 0


def rewrite(server):
    call(server, "BGREWRITEAOF")
    await_info(server, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)


def rewrite_restart_and_split(server):
    fill(server)
    rewrite(server)
    restart(server)
    assert shardctl(server, "shards", "add").returncode == 0


FULL = "--maxmemory 4mb"
HEALTHY = {
    "plain": ("", 1, None, mixed),
    "lru": (f"{FULL} --maxmemory-policy allkeys-lru", 1, fill, cache),
    "volatile": (f"{FULL} --maxmemory-policy volatile-density", 2, fill, cache),
    "cache_beside_queue": (
        f"{FULL} --cache-databases allkeys-density 1",
        1,
        lambda server: fill(server, 1),
        cache_beside_queue,
    ),
    "automatic": ("--maxmemory-auto yes --memory-limit 512mb", 1, fill, mixed),
    "small_queue": ("", 4, None, queue),
    "weights": ("", 2, weigh, mixed),
    "aof": ("--appendonly yes", 1, rewrite_restart_and_split, mixed),
    "snapshots": ("--save 900 1", 2, lambda server: call(server, "SAVE"), mixed),
    "routine_errors": ("", 1, None, routine_errors),
}


@pytest.mark.parametrize("name", HEALTHY)
def test_a_busy_healthy_server_has_no_warning(start, name):
    options, shards, prepare, commands = HEALTHY[name]
    server = start(options, shards)
    if prepare:
        prepare(server)
    with busy(server, commands):
        assert warnings(server) == {}
        assert diagnosis(server).unchecked == {}
    assert (info(server, "stats")["evicted_keys"] != "0") == (FULL in options)


def test_a_full_cache_and_its_replica_have_no_warning(start):
    options = f"{FULL} --maxmemory-policy allkeys-lfu --repl-diskless-sync-delay 0 --save 900 1"
    primary, replica = start(options), start(options)
    fill(primary)
    follow(replica, primary)
    with busy(primary, cache):
        assert (warnings(primary), warnings(replica)) == ({}, {})
    call(replica, "CONFIG", "SET", "maxmemory", "2mb")
    assert "to match the primary" in warnings(replica)["undersized"]
    call(replica, "CONFIG", "SET", "maxmemory", "4mb")
    assert warnings(replica) == {}


def test_an_issuer_that_expires_is_named_but_a_new_certificate_of_a_day_is_not(start, tmp_path):
    def load(**files):
        for name, chain in files.items():
            (tmp_path / name).write_text("".join(one.read_text() for one in chain))
        paths = "tls-cert-file", tmp_path / "own", "tls-ca-cert-file", tmp_path / "ca"
        assert call(server, "CONFIG", "SET", *map(str, paths)) == OK

    def issue(name, days, issuer=None):
        return certificates.issue(tmp_path / f"{name}-{days}.crt", name, days, issuer)

    root, unused = issue("root", 3650), issue("unused", 1)
    expiring, renewed = issue("middle", 1, root), issue("middle", 999, root)
    short, long = issue("server", 1, renewed), issue("server", 365, expiring)
    key = certificates.certificates().server_key
    tls = f"--tls-cert-file {short} --tls-key-file {key} --tls-auth-clients no"
    server = start(f"--tls-port {free_port()} {tls} --tls-auto-reload-interval 0")
    with busy(server, mixed):
        assert warnings(server) == {}
    load(own=[long], ca=[root, expiring])
    assert "tls-ca-cert-file expires in 23h" in warnings(server)["certificate"]
    load(ca=[unused, root, expiring, renewed])
    assert warnings(server) == {}


def test_refused_writes_are_named_until_the_right_is_granted(start):
    port = free_port()
    server, browser = start(f"--dashboard-port {port}"), Browser(port).wait()
    assert browser.request("/").status == 200
    browser.frame()
    call(server, "ACL", "SETUSER", "default", "-set")
    with busy(server, lambda n: [("SET", n, n)] * 10):
        assert re.search("commands got NOPERM .* ACL SETUSER", warnings(server)["refused"])
        until(lambda: "NOPERM" in alerts(browser).get("refused", ""))
        frame = browser.frame()
        assert frame["totals"]["errors"] > 0
        assert frame["totals"]["error_codes"] == ["NOPERM"]
        assert frame["commands"][0]["rejected_per_second"] > 0
        assert levels(browser)["refused"] == Level.CRITICAL
        assert b'id="refused"' in browser.request("/static/checks.html").body
        top = as_json(server, "top", "--count", 1, "--interval", 0.3)
        assert (top["errors_per_second"] > 0, top["commands"][0]["command"]) == (True, "set")
        call(server, "ACL", "SETUSER", "default", "+set")
        until(lambda: warnings(server) == {}, 5)


def test_failed_logins_are_unchecked_without_a_dashboard_user_and_named_with_one(start):
    port = free_port()
    server, browser = start(f"--dashboard-port {port}"), Browser(port).wait()
    rights = "+info", "+config|get", "+slowlog|get", "+acl|getuser", "+client|list"

    def scrape():
        text = browser.request("/metrics", headers={"Authorization": "Basic bTpw"}).body.decode()
        return dict(re.findall(r'^shardis_check{check="(\w+)"} (\S+)', text, re.M))

    def fail_logins():
        with server.client() as guesser:
            guesser.pipeline([("AUTH", "nobody", "wrong")] * 150)

    with server.client() as admin:
        admin.call("ACL", "SETUSER", "m", "on", ">p", *rights)  # bTpw is m:p
        admin.call("ACL", "SETUSER", "default", "resetpass", ">unknown")
        admin.call("CLIENT", "KILL", "TYPE", "normal")
        fail_logins()
        until(lambda: scrape()["denied"] == "-1.0", 30)
        admin.call("CONFIG", "SET", "dashboard-user", "m", "dashboard-password", "p")
        assert browser.sign_in("m", "p").status == 200
        until(lambda: "problem" not in browser.frame())
        fail_logins()
        until(lambda: "denied" in alerts(browser))
        assert "-1.0" not in scrape().values()


def test_a_cured_oom_is_no_finding(start):
    server = start(f"{FULL} --maxmemory-policy volatile-lru")
    with server.client() as client:
        replies = client.pipeline([("SET", n, VALUE) for n in range(600)])
        assert replies[-1].startswith(b"-OOM")
    assert "allkeys-*" in warnings(server)["memory"]
    call(server, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    assert (warnings(server), shardctl(server, "doctor").returncode) == ({}, 0)
    call(server, "CONFIG", "SET", "maxmemory-policy", "volatile-lru")
    with server.client() as client:
        client.pipeline([("EXPIRE", n, 999) for n in range(600)])
    assert (warnings(server), shardctl(server, "doctor").returncode) == ({}, 0)


def test_the_holder_of_the_memory_is_named(start):
    server = start("--memory-limit 1gb")
    call(server, "SET", "large", bytes(1 << 20))
    with server.client() as reader:
        reader.send(encode("GET", "large") * 100)
        until(lambda: int(info(server, "memory")["mem_held_clients"]) > 95 << 20, 10)
        used = charged_bytes(server.pid)
        call(server, "CONFIG", "SET", "memory-limit", used + (33 << 20))  # step 2 of 4
        assert "clients hold" in until(lambda: warnings(server, 0).get("pressure"), 10)
    until(lambda: warnings(server) == {}, 10)


def test_a_failover_that_waits_for_a_frozen_replica_is_named(start):
    primary, replica = start("--repl-diskless-sync-delay 0"), start()
    follow(replica, primary)
    with processes.stopped(replica.shard_pids()[0]):
        call(primary, "SET", "a", 1)
        assert call(primary, "FAILOVER") == OK
        assert "FAILOVER ABORT" in warnings(primary)["paused"]
        assert call(primary, "FAILOVER", "ABORT") == OK
        assert "paused" not in warnings(primary)
        assert call(primary, "SET", "a", 2) == OK


def test_doctor_fails_from_the_given_level(start):
    server = start()
    call(server, "CLIENT", "PAUSE", 600_000, "WRITE")
    choices = (), ("--fail-on", "warning"), ("--fail-on", "critical")
    codes = [shardctl(server, "doctor", "--sample", 0, *flags).returncode for flags in choices]
    assert codes == [0, 1, 0]


def replace_with_copy(path):
    shutil.copy(path, copy := path.with_suffix(".copy"))
    copy.replace(path)


@pytest.mark.parametrize("shards", [1, 2])
def test_lost_files_are_named_until_they_are_written_again(start, shards):
    server = start("--appendonly yes", shards)
    fill(server, keys=20)
    for pattern, damage in (
        ("appendonlydir", shutil.rmtree),
        ("appendonly.aof.*", os.unlink),
        ("*.incr.aof", replace_with_copy),
        ("*.incr.aof", lambda path: os.truncate(path, 0)),
        ("*.base.rdb", lambda path: os.truncate(path, 100)),
    ):
        assert call(server, "MSET", *range(20)) == OK
        for path in list(server.directory.rglob(pattern)):
            damage(path)
        assert "Run BGREWRITEAOF" in warnings(server, 0)["files"], pattern
        rewrite(server)
        assert "files" not in warnings(server, 0), (pattern, server.log())
    digest = call(server, "DEBUG", "DIGEST")
    restart(server)
    assert call(server, "DEBUG", "DIGEST") == digest
    call(server, "CONFIG", "SET", "appendonly", "no", "save", "900 1")
    for damage in lambda path: os.truncate(path, 100), os.unlink:
        assert call(server, "SAVE") == OK
        assert "files" not in warnings(server, 0)
        for path in list(server.directory.rglob("dump*.rdb")):
            damage(path)
        assert "Run BGSAVE" in warnings(server, 0)["files"]


def test_maxclients_is_advised_only_as_far_as_it_can_be_raised(start):
    server = start("--maxclients 10")
    resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (1024, 1024))
    with contextlib.ExitStack() as stack:
        for _ in range(8):
            stack.enter_context(server.client()).call("PING")
        most = re.search(r"Raise maxclients, to at most (\d+)", warnings(server)["clients"])[1]
        assert int(most) < 1024
        assert call(server, "CONFIG", "SET", "maxclients", most) == OK
        assert warnings(server) == {}


def test_the_steps_of_a_refused_restart_keep_writes_working(start):
    server = start("--memory-limit 240mb --maxmemory 114mb")
    call(server, "DEBUG", "POPULATE", 90, "key", 1 << 20)
    steps = shardctl(server, "shards", "add", "--restart", "--yes").stderr
    goal, limit = re.search(r"1\. .* at most (\d+) MB.*\n2\. .*maxmemory (\w+)'", steps).groups()
    for number in count():
        if int(info(server, "memory")["used_memory"]) <= int(goal) << 20:
            break
        assert call(server, "DEL", f"key:{number}") == b":1\r\n"
    assert call(server, "CONFIG", "SET", "maxmemory", limit) == OK
    assert call(server, "SET", "a", 1) == OK
    assert as_json(server, "shards", "add", "--restart", "--yes")["shards"] == 2
    assert call(server, "SET", "a", 2) == OK


def test_a_restart_is_planned_with_the_memory_in_use_now(start):
    server = start("--memory-limit 240mb")
    plan = "SHARDIS", "UPGRADE", 1, "SHARDS", 2, "DRYRUN"
    assert call(server, "DEBUG", "PAUSE-CRON", 1) == OK
    call(server, "DEBUG", "POPULATE", 90, "key", 1 << 20)
    assert b"Delete or evict keys" in call(server, *plan)
    assert call(server, "DEL", *(f"key:{number}" for number in range(30))) == b":30\r\n"
    assert json.loads(call(server, *plan).split(b"\r\n")[1])["steps"] == []


def test_a_deleted_directory_is_reported_and_its_data_can_be_copied_out(start, tmp_path):
    server = start("--appendonly yes")
    assert call(server, "SET", "kept", "precious") == OK
    os.rename(server.directory / "server.log", tmp_path / "server.log")
    shutil.rmtree(server.directory)
    server.directory.mkdir()
    os.rename(tmp_path / "server.log", server.directory / "server.log")
    assert "was deleted under the server" in warnings(server)["files"]
    if shutil.which("redis-cli"):
        copy = tmp_path / "copy.rdb"
        subprocess.run(["redis-cli", "-p", str(server.port), "--rdb", copy], check=True, timeout=60)
        assert b"precious" in copy.read_bytes()


def test_a_snapshot_that_was_only_loaded_is_missed_too(start):
    server = start()
    assert call(server, "SET", "a", 1) == call(server, "SAVE") == OK
    restart(server)
    assert call(server, "CONFIG", "SET", "save", "3600 1") == OK
    assert call(server, "SET", "b", 1) == OK
    assert "files" not in warnings(server)
    (server.directory / "dump.rdb").unlink()
    assert "snapshot is missing" in warnings(server)["files"]


@pytest.mark.parametrize(
    ("options", "subject"),
    [
        (("--maxmemory-policy", "volatile-lru"), "Data without a TTL is"),
        (("--cache-databases", "volatile-lru 1"), "Data that must stay is"),
    ],
)
def test_one_key_with_a_ttl_does_not_hide_the_others(own_server, options, subject):
    server = own_server(shards=1, workers=1, extra=("--maxmemory", "20mb", *options))
    with server.client() as client:
        client.pipeline([("SETEX", "a", 999, 1), *(("SET", n, VALUE) for n in range(1800))])
    assert subject in warnings(server)["memory"]


def test_advice_for_an_unlimited_server_would_not_stop_its_writes(start):
    server = start("--memory-limit 179mb")
    assert call(server, "SETRANGE", "large", 70 << 20, "x").startswith(b":")
    (found,) = (one for one in diagnosis(server).findings if one.name == "unlimited")
    assert "Provide more memory or delete keys first" in found.remedy
    assert "maxmemory-auto" not in found.remedy


def test_restarted_shards_miss_no_snapshot_that_was_never_saved(start):
    server = start()
    assert call(server, "CONFIG", "SET", "save", "3600 1") == call(server, "SET", "a", 1) == OK
    assert shardctl(server, "restart", "shards").returncode == 0
    assert "files" not in warnings(server)
