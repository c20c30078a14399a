"""Tests backup storage that misbehaves: a local S3 mock, and a directory that refuses chmod."""

from __future__ import annotations

import errno
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from shardctl.backup.archive import stores
from shardctl.backup.archive.stores import DirectoryStore, MissingError, S3Store, StoreError
from tests.support.backups import use_s3_endpoint

DATA = os.urandom(3 * stores.CHUNK_BYTES + 5)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def reply(self, status, body=b"", sent=None, **headers):
        self.send_response(status)
        for name, value in {"Content-Length": len(body), "Connection": "close", **headers}.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body[:sent])

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        path, objects = self.path.partition("?")[0], self.server.objects
        parts = sorted(name for name in objects if name.startswith(f"{path}?"))
        objects[path] = b"".join(map(objects.pop, parts))
        self.reply(200, b"<Result><UploadId>1</UploadId></Result>")

    def do_PUT(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        has_checksum = any("checksum" in name.lower() for name in self.headers)
        self.server.signatures.append(self.headers["Authorization"])
        if status := self.server.refusals.get(has_checksum):
            return self.reply(status, b"<Error><Code>InvalidArgument</Code></Error>")
        if self.server.framing == "always" or (self.server.framing and has_checksum):
            body = b"%x\r\n%b\r\n0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n" % (len(body), body)
        self.server.objects[self.path] = body
        return self.reply(200, ETag='"1"')

    def do_DELETE(self):
        self.server.objects.pop(self.path, None)
        self.reply(204)

    def do_GET(self):
        if (body := self.server.objects.get(self.path)) is None:
            return self.reply(404, b"<Error><Code>NoSuchKey</Code></Error>")
        sent = self.server.breaks.pop(0) if self.server.breaks else None
        headers = {"ETag": self.server.etags.pop(0) if self.server.etags else '"1"'}
        if (wanted := self.headers["Range"]) and self.server.has_ranges:
            start = int(wanted.removeprefix("bytes=").removesuffix("-"))
            headers["Content_Range"] = f"bytes {start}-{len(body) - 1}/{len(body)}"
            return self.reply(206, body[start:], sent, **headers)
        return self.reply(200, body, sent, **headers)


@pytest.fixture
def s3(monkeypatch):
    monkeypatch.setattr(stores, "RETRY_PAUSES_SECONDS", (0, 0))
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.objects, server.breaks, server.etags = {"/bucket/a": DATA}, [], []
        server.framing, server.has_ranges = "", True
        server.refusals, server.signatures = {}, []  # the former by whether a checksum is sent
        use_s3_endpoint(monkeypatch, server.server_port)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize("has_ranges", [True, False])
def test_a_broken_download_continues(s3, has_ranges):
    store, s3.has_ranges = S3Store("s3://bucket"), has_ranges
    s3.breaks = [0, stores.CHUNK_BYTES + 9, stores.CHUNK_BYTES + 9]
    assert b"".join(store.read("a")) == DATA
    s3.breaks = [0, 0, 0]
    with pytest.raises(StoreError):
        b"".join(store.read("a"))
    s3.breaks, s3.etags = [stores.CHUNK_BYTES + 9], ['"old"']
    with pytest.raises(StoreError, match="replaced"):
        b"".join(store.read("a"))
    with pytest.raises(MissingError):
        b"".join(store.read("absent"))


def test_an_upload_counts_only_if_it_reads_back_unchanged(s3, tmp_path):
    store, file = S3Store("s3://bucket"), tmp_path / "file"
    file.write_bytes(DATA)
    s3.framing = "with a checksum"
    store.put("b", file)
    assert s3.objects["/bucket/b"] == DATA
    s3.framing = "always"
    with pytest.raises(StoreError, match="other bytes"):
        store.put("c", file)
    assert "/bucket/c" not in s3.objects


@pytest.mark.parametrize(("status", "copies"), [(400, 1), (501, 1), (400, 11)])  # 11: multipart
def test_a_store_that_rejects_checksums_gets_none(s3, tmp_path, status, copies):
    store, file, s3.refusals = S3Store("s3://bucket"), tmp_path / "file", {True: status}
    file.write_bytes(DATA * copies)
    store.put("b", file)
    assert s3.objects["/bucket/b"] == DATA * copies
    file.write_bytes(DATA)
    s3.signatures.clear()
    store.put("c", file)
    assert len(s3.signatures) == 1


def test_a_store_that_requires_checksums_keeps_them_after_an_outage(s3, tmp_path):
    store, s3.refusals = S3Store("s3://bucket"), {True: 403, False: 400}
    (file := tmp_path / "file").write_bytes(DATA)
    with pytest.raises(StoreError, match="InvalidArgument"):
        store.put("b", file)
    s3.refusals, s3.signatures = {False: 400}, []
    store.put("b", file)
    assert (len(s3.signatures), s3.objects["/bucket/b"]) == (1, DATA)


@pytest.mark.parametrize(("given", "used"), [("eu-west-3", "eu-west-3"), ("", "us-east-1")])
def test_aws_region_overrides_the_default_region(s3, tmp_path, monkeypatch, given, used):
    monkeypatch.setenv("AWS_REGION", given)
    (file := tmp_path / "file").write_bytes(b"x")
    S3Store("s3://bucket").put("b", file)
    assert f"/{used}/s3/" in s3.signatures[0]


def test_a_share_that_refuses_chmod_works(tmp_path, monkeypatch):
    def refuse(*_, **__):
        raise PermissionError(errno.EPERM, "Operation not permitted")

    for name in ("chmod", "fchmod", "utime"):
        monkeypatch.setattr(os, name, refuse)
    (tmp_path / "share").mkdir()
    (file := tmp_path / "file").write_bytes(DATA)
    store = DirectoryStore(tmp_path / "share")
    for name in ("a", "packs/b"):
        assert (name, store.put(name, file)) in store.stamps(name)
        assert b"".join(store.read(name)) == DATA
