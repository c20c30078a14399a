"""A primary and its replicas share their ACL users, settings and scripts. Uses real processes."""

from __future__ import annotations

import contextlib
import json
import stat
import subprocess
import sys
import threading

import pytest

from persistence.files.layout import SHARED_FILE
from sessions.host.admin_blocks import SHARED_CHANGES_MAX
from tests.sentinel.fleet import Fleet
from tests.sentinel.groups import Group, wipe
from tests.support import certificates, processes
from tests.support.resp_client import RespClient
from tests.support.servers import free_ports

pytestmark = pytest.mark.distributed
ON = ("min-sync-replicas 1",)
OK = b"+OK\r\n"


@pytest.fixture
def fleet():
    with Fleet() as fleet:
        yield fleet


def info(server):
    return dict(line.partition(":")[::2] for line in server.ask("INFO replication").split("\r\n"))


def settle(group):
    """Wait until the group is healthy, and return its servers with the primary first."""
    wanted = {"sentinel_state": "ready", "sync_guarantee": "active"}
    group.until(lambda: all(wanted.items() <= info(one).items() for one in group.servers))
    group.until(lambda: group.sentinel.healthy("replicas") == 2)
    return sorted(group.servers, key=lambda one: info(one)["role"])


def logs_in(server, *credentials):
    with server.client() as client:
        return client.call("AUTH", *credentials) == OK


def restart(group, server):
    server.start(wait=False)
    group.until(lambda: server.ask("PING"))


def doctor(server):
    command = sys.executable, "-m", "shardctl", "-p", str(server.port), "doctor", "--json"
    found = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)
    return " ".join(one["what"] for one in found["findings"])


@pytest.mark.safety
def test_changes_reach_every_member_and_survive_failures(fleet):
    common = *ON, "user app on >first ~* +@all", "slowlog-log-slower-than 0"
    group = Group(fleet, lines=[common, common, (*common, "hz 20")])
    a, b, c = settle(group)
    group.until(lambda: "differs in hz" in str(info(a)))
    assert "differs in hz" in doctor(a)
    outsider = fleet.add("redis", f"replicaof 127.0.0.1 {a.port}", "replica-priority 0")
    group.until(lambda: info(outsider)["master_link_status"] == "up")

    with a.client() as revoked, b.client() as also_revoked, b.client() as kept:
        assert c.ask("ACL SETUSER app >second") == "OK"  # any member accepts a change
        for client, password in (revoked, "first"), (also_revoked, "first"), (kept, "second"):
            assert client.call("AUTH", "app", password) == OK
        c.crash()
        assert a.ask("ACL SETUSER app <first") == "OK"
        assert revoked.read_to_end() == also_revoked.read_to_end() == b""
        assert kept.call("PING") == b"+PONG\r\n"
    assert a.ask("CONFIG SET hz 30 notify-keyspace-events KEA replica-priority 7") == "OK"
    flushed = a.ask("SCRIPT LOAD return(1)")
    assert b.ask(f"EVALSHA {flushed} 0") == "1"
    assert b.ask("SCRIPT FLUSH") == "OK"
    assert "Error compiling" in a.ask("SCRIPT LOAD return(")
    with a.client() as client:
        block = [["MULTI"], ["SCRIPT", "LOAD", "return(2)"], ["ACL", "SETUSER", "x"], ["EXEC"]]
        script = client.pipeline(block)[-1].split()[2].decode()
        assert b.ask(f"EVALSHA {script} 0") == "2"
        loads = [["SCRIPT", "LOAD", "return(2)"]] * SHARED_CHANGES_MAX
        assert client.pipeline([["MULTI"], *loads, ["EXEC"]])[-1].count(b"$40") == len(loads)
        refusal = client.pipeline([["MULTI"], ["SCRIPT", "FLUSH"], *loads, ["EXEC"]])[-1]
        assert refusal.startswith(b"-EXECABORT")
    assert b.ask("CONFIG GET replica-priority")[1] == "100"
    assert b.ask("ACL SETUSER limited on nopass +@all -config") == "OK"
    with b.client() as client:
        client.call("AUTH", "limited", "x")
        assert client.call("SHARDIS", "SHARE", "main", "{}").startswith(b"-NOPERM")
    assert b.ask("SHARDIS SHARE main [1]") == "ERR Invalid request"

    def check(server):
        assert (logs_in(server, "app", "first"), logs_in(server, "app", "second")) == (False, True)
        assert server.ask("CONFIG GET hz")[1] == "30"
        assert server.ask("CONFIG GET notify-keyspace-events")[1] == "AKE"
        assert server.ask(f"SCRIPT EXISTS {flushed} {script}") == ["0", "1"]

    assert "digest" not in str(b.ask("SLOWLOG GET -1"))
    assert stat.S_IMODE((b.directory / SHARED_FILE).stat().st_mode) == 0o600
    assert outsider.ask("ACL USERS") == ["default"]
    assert "errorstat" not in outsider.ask("INFO errorstats")
    outsider.crash()

    a.crash()
    assert b.ask("ACL DELUSER app").startswith("NOREPLICAS")
    assert "do not reach" in doctor(b)
    wipe(c)
    for one in c, a:
        restart(group, one)
        assert not logs_in(one, "app", "first")
    for one in settle(group):
        check(one)

    for one in group.servers:
        one.crash()
    b.file.write_text(b.file.read_text() + "\ntimeout 500\n")
    for one in group.servers:
        one.start(wait=False)
    for one in settle(group):
        check(one)
    group.until(lambda: all("differs in timeout" in str(info(one)) for one in group.servers))
    assert [one.ask("CONFIG GET timeout")[1] for one in (a, b, c)] == ["0", "500", "0"]
    assert "edited file differs in timeout" in doctor(b)
    for one in a, c:
        one.crash()
        one.file.write_text(one.file.read_text() + "\ntimeout 500\n")
        one.start(wait=False)
    group.until(lambda: all(info(one)["shared_config"] == "ok" for one in group.servers))
    assert [one.ask("CONFIG GET timeout")[1] for one in (a, b, c)] == ["500"] * 3
    assert "set timeout" not in json.loads((b.directory / SHARED_FILE).read_text())["entries"]


def test_without_min_sync_replicas_the_one_address_revives_no_password(fleet):
    front = free_ports(3)
    common = "user app on >leaked ~* +@all", "min-replicas-max-lag 3", "shared-config-quorum yes"
    lines = [(*common, f"primary-port {front + number}") for number in range(3)]
    group = Group(fleet, lines=[lines[0], (*lines[1], "replica-priority 0"), lines[2]])
    a, b, c = group.servers
    assert group.primary() is a
    group.until(lambda: all(info(one)["sentinel_state"] == "ready" for one in group.servers))
    with contextlib.ExitStack() as stack:
        for pid in c.pids():
            stack.enter_context(processes.stopped(pid))
        assert a.ask("ACL SETUSER app resetpass >fresh") == "OK"
        a.crash()

    def log_in():
        with RespClient(front + 2) as client:
            reply = client.call("AUTH", "app", "leaked")
        assert reply != OK
        return reply.startswith(b"-WRONGPASS")

    group.until(log_in)
    b.crash()
    assert "shared-config-quorum no" in c.ask("ACL SETUSER app >leaked")
    assert c.ask("CONFIG SET shared-config-quorum no") == c.ask("CONFIG SET hz 20") == "OK"


def test_acl_load_spreads_and_can_be_rolled_back(fleet, tmp_path):
    files = [tmp_path / f"{number}.acl" for number in range(3)]
    for file in files:
        file.write_text("user app on >first\nuser gone on >x\n")
    group = Group(fleet, lines=[(*ON, f"aclfile {file}") for file in files])
    settle(group)
    a, b, c = group.servers
    files[0].write_text("user app on >second\n")
    assert a.ask("ACL LOAD") == "OK"
    assert b.ask("ACL USERS") == ["app", "default"]
    assert (logs_in(b, "app", "first"), logs_in(b, "app", "second")) == (False, True)
    assert b.ask("ACL LOAD") == "OK"
    group.until(lambda: logs_in(a, "app", "first"))
    assert not logs_in(a, "app", "second")
    with contextlib.ExitStack() as stack:
        for pid in c.pids():
            stack.enter_context(processes.stopped(pid))
        assert b.ask("ACL SAVE") == b.ask("ACL LOAD") == "OK"


def test_a_frozen_member_catches_up_over_tls_without_sentinel_servers(fleet):
    files, base = certificates.certificates(), free_ports(4)
    tls = "tls-replication yes", f"tls-ca-cert-file {files.ca_crt}"
    tls += f"tls-cert-file {files.server_crt}", f"tls-key-file {files.server_key}"
    lines = "shards 1", "io-workers 1", "sentinel-group main", "user app on >first"
    lines += f"sentinel-addresses localhost:{base + 3}", *tls
    a, b, c = (fleet.add("shardis", f"tls-port {base + number}", *lines) for number in range(3))
    fleet.add("ours", f"tls-port {base + 3}", *tls, f"sentinel monitor main 127.0.0.1 {base} 1")
    fleet.until(lambda: all(info(one)["sentinel_state"] == "ready" for one in (a, b, c)))
    assert b.ask("CONFIG SET hz 20") == "OK"
    fleet.until(lambda: all(one.ask("CONFIG GET hz")[1] == "20" for one in (a, c)))
    with contextlib.ExitStack() as stack, a.client() as client:
        for pid in c.pids():
            stack.enter_context(processes.stopped(pid))
        block = [["MULTI"], ["CONFIG", "SET", "hz", "30"], ["ACL", "DELUSER", "app"], ["EXEC"]]
        assert client.pipeline(block)[-1] == b"*2\r\n+OK\r\n:1\r\n"
        script = "return redis.call('CONFIG', 'SET', 'hz', '40')"
        assert b"not allowed from script" in client.call("EVAL", script, "0")
    fleet.until(lambda: all(one.ask("CONFIG GET hz")[1] == "30" for one in (b, c)))
    assert not any(logs_in(one, "app", "first") for one in (a, b, c))


def test_the_password_is_rotated_without_an_outage(fleet):
    front = free_ports(3)
    group = Group(fleet, lines=[(*ON, f"primary-port {front + number}") for number in range(3)])
    a, b, c = settle(group)
    sentinel, errors, counts, done = group.sentinel, [], [], threading.Event()

    def use(password):
        for one in *group.servers, sentinel:
            one.password = password

    def run(server, *lines):
        assert [server.ask(line) for line in lines] == ["OK"] * len(lines)

    run(a, "CONFIG SET requirepass old-secret sentinel-auth-pass old-secret")
    run(sentinel, "SENTINEL SET main auth-pass old-secret", "ACL SETUSER default >old-secret")
    use("old-secret")
    assert c.ask("CONFIG GET masterauth")[1] == "old-secret"
    assert a.ask("CLIENT KILL TYPE replica") == "2"  # they connected without a password
    group.until(lambda: info(a)["min_slaves_good_slaves"] == "2")
    settle(group)
    for one in group.servers:
        run(one, "CONFIG REWRITE")

    def write(relayed):
        with relayed:
            try:
                while not done.wait(0.01):
                    reply = relayed.call("INCR", "n")
                    (counts if reply.startswith(b":") else errors).append(reply)
            except (OSError, EOFError) as error:
                errors.append(error)

    def link_ids():
        return {line.split()[0] for line in a.ask("CLIENT LIST TYPE replica").splitlines()}

    def rotate(old, new):
        lines = f"replicaof 127.0.0.1 {a.port}", f"masterauth {old}", "replica-priority 0"
        members, outsider = link_ids(), fleet.add("redis", *lines)
        group.until(lambda: info(outsider)["master_link_status"] == "up")
        run(a, f"ACL SETUSER default >{new}")
        run(sentinel, f"ACL SETUSER default >{new}")
        use(new)
        relayed = RespClient(front + group.servers.index(b))
        assert relayed.call("AUTH", new) == OK
        done.clear()
        writer = threading.Thread(target=write, args=[relayed])
        writer.start()
        with contextlib.ExitStack() as stack:
            stack.callback(writer.join)
            stack.callback(done.set)
            run(a, f"CONFIG SET masterauth {new} sentinel-auth-pass {new}")
            run(sentinel, f"SENTINEL SET main auth-pass {new}")
            run(sentinel, f"SENTINEL CONFIG SET sentinel-pass {new}")
            run(a, f"CONFIG SET requirepass {new}")
            run(sentinel, f"ACL SETUSER default <{old}", "SENTINEL FLUSHCONFIG")
            group.until(lambda: link_ids() == members)
            count = len(counts)
            group.until(lambda: errors or len(counts) > count + 20)
        assert not errors
        outsider.crash()

    rotate("old-secret", "mid-secret")
    c.crash()
    group.until(lambda: len(link_ids()) == 1)
    rotate("mid-secret", "new-secret")
    c.start(wait=False)
    group.until(lambda: logs_in(c, "new-secret"))
    assert settle(group)[0] is a
    a.crash()
    group.until(lambda: any(one.ask("INCR n") == str(len(counts) + 1) for one in (b, c)))
    for one in b, c:
        assert not any(logs_in(one, password) for password in ("old-secret", "mid-secret"))
    assert not [one for one in fleet.processes if "-secret" in one.log(10_000)]


def test_requirepass_does_not_spread_the_rights_in_one_members_file(fleet):
    restricted = *ON, "user default on nopass ~* &* +@all -flushall"
    group = Group(fleet, lines=[restricted, restricted, ON])
    settle(group)
    *others, odd = group.servers
    group.until(lambda: str(info(odd)).count("differs in") == len(others))
    with odd.client() as client:
        reply = client.call("CONFIG", "SET", "hz", "30", "requirepass", "new")
    assert reply.startswith(b"-ERR This user differs on all the other members")
    assert odd.ask("CONFIG GET hz")[1] == "10"
    assert all("-flushall" in str(one.ask("ACL LIST")) for one in others)


def test_files_that_switch_to_cache_databases_retire_the_old_policy(fleet):
    group = Group(fleet, lines=[(*ON, "handover-on-sigterm yes")] * 3)
    order = settle(group)[::-1]
    assert order[-1].ask("CONFIG SET maxmemory-policy allkeys-lru") == "OK"
    group.until(lambda: {x.ask("CONFIG GET maxmemory-policy")[1] for x in order} == {"allkeys-lru"})
    for one in order:
        one.process.terminate()
        one.process.wait(120)
        one.file.write_text(f"{one.file.read_text()}\ncache-databases allkeys-lru 1\n")
        restart(group, one)
        settle(group)
    group.until(lambda: all(info(one)["shared_config"] == "ok" for one in order))
    for one in order:
        assert one.ask("CONFIG GET maxmemory-policy")[1] == "noeviction"
        assert one.ask("CONFIG GET cache-databases")[1] == "allkeys-lru 1"


def redeploy(group, server, text, *, is_wiped):
    server.process.terminate()
    server.process.wait(120)
    if is_wiped:
        wipe(server)
    server.file.write_text(text)
    restart(group, server)


def test_new_machines_withdraw_rights_and_undo_no_command(fleet):
    def permitted(*calls):
        return [{one.ask(f"ACL DRYRUN app {x}") == "OK" for one in order} for x in calls]

    old = "user app on >p ~* &news &old +@read +@write +publish (~log +incr +ping)"
    new = "user app on >p ~app:* ~log &news +@read +set +del +publish (~log +incr) +flushall"
    group = Group(fleet, lines=[(*ON, "handover-on-sigterm yes", old)] * 3)
    order = settle(group)[::-1]
    templates = {one: one.file.read_text().replace(old, new) for one in order}
    assert order[0].ask("ACL SETUSER app -del -flushall &extra +echo") == "OK"
    group.until(lambda: "granted app" in (order[0].directory / SHARED_FILE).read_text())
    removed = "GET other", "PUBLISH old m", "LPUSH app:1 x", "PING"
    for one in order:
        settle(group)
        assert permitted(*removed) == [{True}] * 4
        redeploy(group, one, templates[one], is_wiped=True)
    group.until(lambda: permitted(*removed) == [{False}] * 4)
    assert permitted("SET app:1 x", "INCR log", "PUBLISH extra m", "ECHO x") == [{True}] * 4
    assert permitted("DEL app:1", "FLUSHALL") == [{False}] * 2
    group.until(lambda: "in effect for user 'app'" in doctor(order[0]))
    assert order[0].ask("CONFIG REWRITE") == "OK"
    group.until(lambda: not any("shared_config_unfiled" in info(one) for one in order))


def test_files_revoke_and_no_outdated_file_undoes_that(fleet):
    def start_with(server, text, *, is_wiped):
        redeploy(group, server, text, is_wiped=is_wiped)

    def logins(name):
        return [logs_in(one, name, "p") for one in order]

    lines = "user guest on >p", "user former on >p"
    group = Group(fleet, lines=[(*ON, "handover-on-sigterm yes", *lines)] * 3)
    order = settle(group)[::-1]
    outdated = {one: one.file.read_text() for one in order}
    assert order[0].ask("ACL SETUSER guest +get") == "OK"
    stored = order[0].directory / SHARED_FILE
    group.until(lambda: "filed guest" in stored.read_text())
    start_with(order[0], outdated[order[0]].replace(lines[1], ""), is_wiped=False)
    assert logins("former") == [False, True, True]
    for one in order:
        settle(group)
        start_with(one, outdated[one].replace("\n".join(lines), ""), is_wiped=True)
    group.until(lambda: logins("guest") == [False] * 3)
    for is_wiped in False, True:
        settle(group)
        start_with(order[1], outdated[order[1]], is_wiped=is_wiped)
        assert logins("guest") == logins("former") == [False] * 3
    settle(group)
    group.until(lambda: "revoked grant for user 'former', user 'guest'" in doctor(order[1]))
    assert order[2].ask("ACL SETUSER guest on >p") == "OK"
    assert logins("guest") == [True] * 3
