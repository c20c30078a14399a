"""A running server keeps working when its installed files are replaced or deleted.

Regression: modules were imported lazily, so rolling back a failed upgrade crashed the old server.
"""

import os
import shutil
import struct
import sys
import sysconfig
import urllib.request
from pathlib import Path

import pytest

from router.common.pinned_code import SERVER_PACKAGES
from router.common.pinned_files import OverwrittenError, PinnedFile
from router.control.lifecycle.upgrade_new import DATA
from tests.support.datasets import ask
from tests.support.patience import until
from tests.support.replicas import OK, call, crash, follow, running
from tests.support.servers import ROOT, Configuration, Shardis, free_port
from tests.support.shardctl import as_json

pytestmark = pytest.mark.extended

VECTOR = struct.pack("2f", 1, 2)
SCHEMA = "$.t AS t TEXT $.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
FAILS_AFTER_THE_HANDOVER = """
import json, os, socket
channel = socket.socket(fileno=int(os.environ["SHARDIS_PREDECESSOR"]))
while json.loads(channel.recv(65536))["listeners"]:
    pass
channel.send(json.dumps({"pid": os.getpid(), "version": "9", "data": %r}).encode())
channel.recv(65536)
"""


class Installed(Shardis):
    """A server that imports all non-standard packages from `folder`, which holds links to them."""

    def __init__(self, folder, *options):
        super().__init__(Configuration(extra=options))
        self.folder = folder
        folder.mkdir()
        libraries = {sysconfig.get_path("purelib"), sysconfig.get_path("platlib")}
        paths = [path for library in libraries for path in Path(library).iterdir()]
        paths += [ROOT / name for name in (*SERVER_PACKAGES, "shardctl")]
        for name, path in {path.name: path for path in paths}.items():
            (folder / name).symlink_to(path)
        shutil.copytree(ROOT / "dashboard", folder / "dashboard")

    def command(self):
        command = super().command()
        arguments = command[command.index("-m") :]
        return ["env", f"PYTHONPATH={self.folder}", sys.executable, "-S", *arguments]


def check_modules(server):
    with server.client(60) as client:
        query = ("FT.SEARCH", "i", "(shoes)=>[KNN 1 @v $v]", "PARAMS", 2, "v", VECTOR)
        assert client.call(*query, "NOCONTENT", "DIALECT", 2) == b"*2\r\n:1\r\n$1\r\na\r\n"
        assert b"shoe" in client.call("FT.AGGREGATE", "i", "*", "GROUPBY", 1, "@t")
        assert b"shoe" in client.call("JSON.GET", "a", '$[?(@ =~ "s.oe")]')
        assert client.call("BF.EXISTS", "b", "x") == b":1\r\n"
        assert b"summary" in client.call("COMMAND", "DOCS", "GET")


def test_a_server_outlives_its_installation_and_a_failed_upgrade(tmp_path):
    server = Installed(tmp_path / "installed", "--repl-diskless-sync-delay", "0")
    try:
        server.start()
        shutil.rmtree(server.folder)
        with server.client(60) as client:
            assert client.call("FT.CREATE", "i", "ON", "JSON", "SCHEMA", *SCHEMA.split()) == OK
            assert client.call("JSON.SET", "a", "$", '{"t": "shoe", "v": [1, 2]}') == OK
            ask(client, "BF.ADD", "b", "x")
            assert client.call("SAVE") == OK
        check_modules(server)
        with running() as replica:
            follow(replica, server)
        crash(server, "worker0")

        with server.client(60) as client:
            data = {name: ask(client, "CONFIG", "GET", name)[1].decode() for name in DATA}
        (server.folder / "router").mkdir(parents=True)
        (server.folder / "router" / "main.py").write_text(FAILS_AFTER_THE_HANDOVER % data)
        assert "before it was ready" in as_json(server, "upgrade", code=1)["error"]
        until(lambda: call(server, "DBSIZE") == b":2\r\n")
        check_modules(server)
    finally:
        print(server.log())
        server.kill()


def test_the_dashboard_keeps_its_files_and_starts_no_other_version(tmp_path):
    port = free_port()
    server = Installed(tmp_path / "installed", "--dashboard-port", str(port))
    (server.folder / "router").unlink()  # the router finds the dashboard beside its own files
    shutil.copytree(ROOT / "router", server.folder / "router")

    def page():
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/login", timeout=60) as reply:
            return reply.read()

    try:
        server.start()
        before = page()
        shutil.rmtree(server.folder)
        assert page() == before
        assert call(server, "CONFIG", "SET", "dashboard-port", free_port()) == OK
        until(lambda: "Cannot start the dashboard: its files have changed" in server.log())
        assert call(server, "SET", "a", 1) == OK
    finally:
        server.kill()


@pytest.mark.parametrize("copy", [False, True])
@pytest.mark.parametrize("change", ["delete", "replace", "touch", "overwrite"])
def test_a_pinned_file_gives_its_original_contents_or_refuses(tmp_path, change, copy):
    path = tmp_path / "module.py"
    path.write_bytes(b"original")
    pinned = PinnedFile(str(path), copy=copy)
    assert pinned.is_installed()
    os.utime(path, (1, 1))
    if change in ("delete", "replace"):
        path.unlink()
    if change in ("replace", "overwrite"):
        path.write_bytes(b"new")
    assert not pinned.is_installed()
    if change == "overwrite" and not copy:
        with pytest.raises(OverwrittenError, match="Restart or upgrade"):
            pinned.restore()
    else:
        with open(pinned.restore(), "rb") as file:
            assert file.read() == b"original"
