"""Tests every shardctl command that accepts an s3:// URL, against a local SeaweedFS server."""

from __future__ import annotations

import contextlib
import gc
import subprocess
import time

import boto3
import pytest
from botocore.exceptions import BotoCoreError, ClientError

from scripts import oracles
from shardctl.backup.archive.stores import open_store
from shardctl.storage.aof_import import load
from tests.support.backups import covered_second, following, run, use_s3_endpoint
from tests.support.patience import until
from tests.support.replicas import call
from tests.support.servers import free_port

pytestmark = [pytest.mark.distributed, pytest.mark.safety]


@pytest.fixture
def s3(tmp_path_factory, monkeypatch):
    weed = oracles.find("seaweedfs") or pytest.skip(oracles.advice("seaweedfs"))
    directory = tmp_path_factory.mktemp("s3")
    ports = {service: free_port() for service in ("master", "volume", "filer", "s3")}
    use_s3_endpoint(monkeypatch, ports["s3"])
    words = [weed, "server", "-ip", "127.0.0.1", "-ip.bind", "127.0.0.1", "-master.telemetry=false"]
    words += ["-s3", "-s3.ip.bind=127.0.0.1", "-s3.port.iceberg=0", f"-dir={directory}"]
    words += ["-master.volumeSizeLimitMB=16", "-volume.max=32", "-volume.minFreeSpace=0"]
    words += ["-master.peers=none", "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
    for service, port in ports.items():
        words += [f"-{service}.port={port}", f"-{service}.port.grpc={free_port()}"]
    client = boto3.Session().client("s3")

    def is_ready():
        assert process.poll() is None
        time.sleep(0.3)
        with contextlib.suppress(BotoCoreError, ClientError):
            if not client.list_buckets()["Buckets"]:
                client.create_bucket(Bucket="backups")
            return client.put_object(Bucket="backups", Key="notes", Body=b"not an RDB file")

    with subprocess.Popen(words, cwd=directory) as process, contextlib.closing(client):
        try:
            until(is_ready, 120)
            yield "s3://backups"
        finally:
            process.kill()
    gc.collect()  # a leaked connection should fail this test, and not a later one


def test_backups_and_exports_go_to_s3_and_come_back(s3, own_server, tmp_path, monkeypatch):
    monkeypatch.setattr("shardctl.backup.archive.destination.AUDIT_SECONDS", 0.2)
    monkeypatch.setattr("shardctl.backup.archive.receiver.AUDIT_SECONDS", 0.2)
    monkeypatch.setattr("shardctl.backup.archive.compaction.FRESH_SEGMENTS_MAX", 1)
    address = free_port()
    options = f"--appendonly yes --repl-diskless-sync-delay 0 --primary-port {address}"
    server = own_server(shards=2, workers=1, extra=tuple(options.split()))
    with following(address, f"{s3}/main", tmp_path):
        covered_second(f"{s3}/main")
        call(server, "MSET", "a", 1, "b", 2)
        call(server, "FLUSHALL")
        run("undo", f"{s3}/main", "--before-flush", "--yes", "-p", address)
        store = open_store(f"{s3}/main")
        until(lambda: list(store.names("packs/")) and list(store.names("index-")))
    assert "loaded 3 keys" in run("backup", "--verify", f"{s3}/main")  # with undo's receipt
    (file := tmp_path / "file").write_bytes(bytes(9 << 20))  # a multipart upload
    assert [("file", store.put("file", file))] == list(store.stamps("file"))
    assert call(server, "MGET", "a", "b") == b"*2\r\n$1\r\n1\r\n$1\r\n2\r\n"

    run("backup", f"{s3}/plain", "-p", server.port)
    assert "not empty" in run("backup", f"{s3}/plain", "-p", server.port, code=1)
    run("restore", f"{s3}/plain", tmp_path / "restored")
    assert "loaded 3 keys" in run("backup", "--verify", tmp_path / "restored")

    assert "not an RDB file" in run("export", f"{s3}/notes", "-p", server.port, code=1)
    run("export", f"{s3}/exports/", "-p", server.port)
    assert "absent.rdb" in run("import", f"{s3}/absent.rdb", tmp_path / "imported", code=1)
    run("import", f"{s3}/exports/dump.rdb", tmp_path / "imported")
    keyspace, _ = load([tmp_path / "imported" / "dump.rdb"])
    assert sorted(keyspace.keys(0)) == [b"a", b"b"]
