"""shardctl migrate from sources that restrict commands or need TLS, as managed services do."""

from __future__ import annotations

import json
import ssl
from collections.abc import Iterator
from itertools import count

import pytest

from shardctl.common.client import Target
from shardctl.migrate import scan as migrate_scan
from shardctl.migrate import servers as migrate_servers
from shardctl.migrate.address import parse_source
from shardctl.migrate.copy import Copier
from shardctl.migrate.report import Report
from shardctl.migrate.servers import MigrationError, Pacer, Source
from tests.support import certificates
from tests.support.datasets import contents, fill
from tests.support.migrations import AT_ONCE, migrate, run, shardctl
from tests.support.servers import Configuration, Oracle, Server, Shardis, free_port

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

DISABLED = ("CONFIG", "PSYNC", "ACL")
MANAGED = tuple(word for name in DISABLED for word in ("--rename-command", name, ""))
SCAN = ("--mode=scan", "--yes")


@pytest.fixture
def release() -> str:
    return "redis72"


@pytest.fixture
def options() -> tuple[str, ...]:
    return MANAGED


@pytest.fixture
def source(release: str, options: tuple[str, ...]) -> Iterator[Server]:
    server = Oracle(*AT_ONCE, *options, release=release).start()
    yield server
    server.kill()


@pytest.fixture(scope="module")
def running() -> Iterator[Shardis]:
    server = Shardis(Configuration(shards=3))
    server.start()
    yield server
    server.stop()


@pytest.fixture
def target(running: Shardis) -> Iterator[Shardis]:
    yield running
    for line in ("REPLICAOF NO ONE", "FLUSHALL", "FUNCTION FLUSH"):
        run(running, line)


@pytest.mark.parametrize("release", ["redis8", "valkey9"])
def test_scan_copies_all_types_and_repairs_what_changed_since(
    source: Server, target: Shardis, release: str
) -> None:
    fill(source, release, 1)
    for line in ("MSET gone 1 changed 1 timed 1 untimed 1", "EXPIRE untimed 5000", "SADD s a b"):
        run(source, line)
    assert "not verified" in migrate(source, target, "--mode=scan", answer="n\n")
    for line in ("DEL gone", "SET changed 2", "EXPIRE timed 5000", "PERSIST untimed", "SREM s a"):
        run(source, line)
    run(source, "SWAPDB 5 7")
    fill(source, release, 2)
    report = json.loads(migrate(source, target, *SCAN, "--json"))
    assert (report["stage"], report["resumed"]) == ("done", True)
    assert contents(target) == contents(source)
    for server in (source, target):
        run(server, "SWAPDB 5 7")
    assert contents(target) == contents(source)


def test_scan_resumes_where_it_stopped(
    source: Server, target: Shardis, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(source, "DEBUG POPULATE 1000")
    real, copied, calls = Copier.copy, [], count()

    def copy(copier: Copier, keys: list[str]) -> None:
        if next(calls) == 2:
            raise MigrationError("Interrupted.")
        copied.extend(keys)
        real(copier, keys)

    monkeypatch.setattr(Copier, "copy", copy)
    migrate(source, target, *SCAN, code=1)
    assert "All 1,000 keys" in migrate(source, target, *SCAN)
    assert len(copied) == len(set(copied)) == 1000
    assert "not empty" in migrate(source, target, *SCAN, code=1)


@pytest.mark.parametrize("hidden", [(), ("cmdstat_",), ("rdb_", "cmdstat_")])
def test_scan_never_succeeds_while_the_source_is_written_to(
    source: Server, target: Shardis, monkeypatch: pytest.MonkeyPatch, hidden: tuple[str, ...]
) -> None:
    real_parse, real_libraries = migrate_servers.parse_info, migrate_scan.libraries
    numbers = count()
    run(source, "SET early 1")

    def parse_info(text: str) -> dict[str, str]:
        return {name: v for name, v in real_parse(text).items() if not name.startswith(hidden)}

    def write_after_the_comparison(servers: list[Source]) -> dict[str, str]:
        run(source, f"XGROUP CREATE late group{next(numbers)} 0 MKSTREAM")  # a subcommand
        return real_libraries(servers)

    monkeypatch.setattr(migrate_servers, "parse_info", parse_info)
    with monkeypatch.context() as patch:
        patch.setattr(migrate_scan, "libraries", write_after_the_comparison)
        assert "Stop all writers" in migrate(source, target, *SCAN, code=1)
    assert "Done." in migrate(source, target, *SCAN)
    assert run(target, "XINFO GROUPS late") == run(source, "XINFO GROUPS late")


def test_scan_finds_the_keys_of_a_source_whose_info_omits_them(
    source: Server, target: Shardis, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = Source.call_all

    def call_all(server: Source, commands: list[tuple[str, ...]]) -> list[object]:
        return [""] if commands == [("INFO", "keyspace")] else real(server, commands)

    for line in ("MSET a 1 b 2", "MOVE b 15"):
        run(source, line)
    monkeypatch.setattr(Source, "call_all", call_all)
    monkeypatch.setattr(Source, "call", lambda server, *words: server.pipeline([words])[0])
    assert "All 2 keys" in migrate(source, target, *SCAN)
    assert "db15:keys=1," in target.info("keyspace")


def test_scan_keeps_ttls_of_a_source_without_pexpiretime(
    source: Server, target: Shardis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Source, "version", lambda _: (6, 0, 0))
    run(source, "SET a 1 EX 5000")
    assert "Done." in migrate(source, target, *SCAN)
    assert 4800 < int(run(target, "TTL a")) <= 5005


def test_the_rate_limit_spaces_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    pacer, waits = Pacer(100), []
    with monkeypatch.context() as patch:
        patch.setattr(migrate_servers.time, "monotonic", lambda: 5.0)
        patch.setattr(migrate_servers.time, "sleep", waits.append)
        for keys in (50, 25, 1):
            pacer.wait(keys)
    assert waits == [0, 0.5, 0.25]


@pytest.mark.parametrize("options", [()])
@pytest.mark.parametrize("release", ["redis72", "valkey9"])
def test_check_probes_what_the_mode_needs(source: Server, target: Shardis) -> None:
    run(target, "SET mine 1")
    login = ("--from-user=mover", "--from-password=secret", "--force")
    for command, mode, other in (
        *((name, "replica", "scan") for name in ("psync", "replconf", "client|pause")),
        *((name, "replica", "scan") for name in ("config|get", "config|set")),
        ("dump", "scan", "replica"),
    ):
        run(source, f"ACL SETUSER mover reset on >secret ~* &* +@all -acl -{command}")
        output = " ".join(
            migrate(source, target, *login, f"--mode={mode}", "--yes", code=1).split()
        )
        assert f"allow {command.upper().replace('|', ' ')}," in output
        assert f"use --mode {other}" in output
        assert "refuses ACL LIST" in migrate(source, target, *login, f"--mode={other}", "--check")
    assert run(target, "KEYS *") == [b"mine"]
    assert "sync_full:0\r" in source.info("stats")
    assert run(source, "SET a 1") == b"OK"


@pytest.mark.parametrize("options", [("--rename-command", "FUNCTION", "")])
def test_scan_warns_of_hidden_functions_and_refuses_an_unknown_format(
    source: Server, target: Shardis, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(source, "SET a 1")
    assert "function libraries may be missing" in migrate(source, target, *SCAN)
    real = Source.call

    def call(server: Source, *words: str) -> object:
        return "\0\1b\x63\0checksum" if words[0] == "DUMP" else real(server, *words)

    monkeypatch.setattr(Source, "call", call)
    assert "cannot read" in migrate(source, target, *SCAN, "--force", code=1)
    assert run(target, "KEYS *") == [b"a"]


@pytest.mark.parametrize("options", [()])
@pytest.mark.parametrize("mode", ["--mode=replica", "--mode=scan"])
def test_the_targets_libraries_are_replaced_only_with_force(
    source: Server, target: Shardis, mode: str
) -> None:
    def load(server: Server, name: str, result: int) -> None:
        body = f"redis.register_function('{name}', function() return {result} end)"
        with server.client() as client:
            client.call("FUNCTION", "LOAD", f"#!lua name={name}\n{body}")

    load(source, "same", 1)
    load(target, "same", 1)
    migrate(source, target, mode, "--check")
    load(source, "changed", 1)
    load(target, "changed", 2)
    load(target, "mine", 2)
    assert "libraries: changed, mine." in migrate(source, target, mode, "--yes", code=1)
    assert (run(target, "FCALL changed 0"), run(target, "FCALL mine 0")) == (b"2", b"2")
    migrate(source, target, mode, "--yes", "--force")
    assert (run(target, "FCALL changed 0"), len(run(target, "FUNCTION LIST"))) == (b"1", 2)


def test_check_notices_renamed_commands(source: Server, target: Shardis) -> None:
    assert "CONFIG GET, CONFIG SET, PSYNC" in migrate(source, target, "--check", code=1)


@pytest.mark.parametrize("options", [()])
@pytest.mark.parametrize("is_asked", [False, True])
def test_different_settings_are_reported_and_copied_on_request(
    source: Server, target: Shardis, monkeypatch: pytest.MonkeyPatch, is_asked: bool
) -> None:
    wanted = {"appendonly": "yes", "maxmemory": "900000000", "maxmemory-policy": "allkeys-lfu"}
    wanted["notify-keyspace-events"] = "xE"
    for name, value in wanted.items():
        run(source, f"CONFIG SET {name} {value}")
    before = {name: run(target, f"CONFIG GET {name}")[1] for name in wanted}
    output = migrate(source, target, "--json")
    for name, value in wanted.items():
        assert f"{name} is '{value}' on the source" in output
        assert run(target, f"CONFIG GET {name}")[1] == before[name]
    assert "Use --copy-config" in output
    assert "Use --copy-config" not in migrate(source, target, "--check", "--copy-config")
    monkeypatch.setattr(Report, "is_interactive", is_asked)
    migrate(source, target, *([] if is_asked else ["--copy-config"]), answer="y\ny\n")
    with target.client() as client:
        for name, value in wanted.items():
            assert run(target, f"CONFIG GET {name}")[1] == value.encode()
            client.call("CONFIG", "SET", name, before[name])


@pytest.mark.skipif(not certificates.HAS_OPENSSL, reason="needs openssl")
@pytest.mark.parametrize("mode", ["replica", "scan"])
def test_a_tls_source_needs_no_certificate_of_ours(
    target: Shardis, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = free_port()
    source = Oracle(*AT_ONCE, "--tls-port", str(port), *certificates.server_options()).start()
    try:
        run(source, "SET a 1")
        run(source, "ACL SETUSER mover on >p@ss ~* &* +@all")
        words = ("migrate", f"--from=rediss://mover:p%40ss@127.0.0.1:{port}", f"--mode={mode}")
        output = shardctl(target, *words, code=1).output
        assert "CERTIFICATE_VERIFY_FAILED" in output
        assert "--from-cacert" in output
        for login in ("", "mover:p%40ss@"):
            plain = f"--from=redis://{login}127.0.0.1:{port}"
            assert "use rediss://" in shardctl(target, "migrate", plain, code=1).output
        authority = f"--from-cacert={certificates.certificates().ca_crt}"
        with monkeypatch.context() as patch:  # the relay's link would cross the network
            patch.setattr(migrate_servers.Server, "is_local", False)
            if mode == "replica":
                assert "without" in shardctl(target, *words, authority, "--yes", code=1).output
                assert run(target, "EXISTS a") == b"0"
                shardctl(target, *words, authority, "--check", "--relay-host=127.0.0.1")
        assert "p@ss" not in shardctl(target, *words, authority, "--yes").output
        assert (run(target, "ROLE")[0], run(target, "GET a")) == (b"master", b"1")
    finally:
        source.kill()


def test_a_plain_openssl_ca_is_accepted_on_every_python(monkeypatch: pytest.MonkeyPatch) -> None:
    strict = ssl.create_default_context()
    strict.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
    monkeypatch.setattr(ssl, "create_default_context", lambda cafile: strict)
    context = Target(tls=True).context()
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)


def test_source_addresses() -> None:
    assert parse_source("[::1]:7") == parse_source("redis://[::1]:7/0") == Target("::1", 7)
    assert parse_source("rediss://:a%2Fb@h") == Target("h", password="a/b", tls=True)
    assert parse_source("redis://secret@h") == Target("h", password="secret")
    for text in ("h", "http://h", "redis://", "redis://h:x", "redis://h/2", "redis://:secret?@h"):
        with pytest.raises(ValueError, match=r"expected|URL") as raised:
            parse_source(text)
        assert "secret" not in str(raised.value)
