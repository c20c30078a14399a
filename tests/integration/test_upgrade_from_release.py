"""Live upgrades from the last release, by the steps in docs/guide/upgrade.md."""

import os
import sys

import pytest

from tests.support.patience import until
from tests.support.replicas import OK, call
from tests.support.servers import ROOT, Configuration, Shardis
from tests.support.shardctl import as_json

pytestmark = [pytest.mark.slow, pytest.mark.timeout(func_only=True)]
SERVER = """#!{python}
import os, sys
sys.path.insert(0, {tree!r})
{patch}
from shardis.entry import server
sys.exit(server())
"""
FORWARDER = """import os, sys
new = {new!r}
os.execv(new, [new, *sys.argv[1:]])
"""
DIES_ONCE_LOADED = """
from router.control.lifecycle.upgrade_new import Predecessor
Predecessor.relieve = lambda self: os._exit(1)
"""
DIES_AFTER_A_WRITE = """
import asyncio
from router.control.lifecycle.upgrade_new import Predecessor
async def relieve(self):
    reader, writer = await asyncio.open_connection("127.0.0.1", {port})
    writer.write(b"MSET a late b late c late\\r\\n")
    await reader.readline()
    await asyncio.sleep(0.3)
    os._exit(1)
Predecessor.relieve = relieve
"""


def install(script, tree, patch=""):
    script.write_text(SERVER.format(python=sys.executable, tree=str(tree), patch=patch))
    script.chmod(0o755)


@pytest.fixture(params=["yes", "no"], ids=["aof", "snapshots"])
def server(request, released, tmp_path):
    (tmp_path / "installed").symlink_to(released)
    install(tmp_path / "old-server", tmp_path / "installed")
    server = Shardis(Configuration(shards=3, extra=("--appendonly", request.param)))
    arguments = server.command()[3:]
    server.command = lambda: ["env", "-u", "PYTHONPATH", str(tmp_path / "old-server"), *arguments]
    server.start()
    assert call(server, "FT.CREATE", "i", "ON", "JSON", "SCHEMA", "$.t", "TEXT") == OK
    assert call(server, "JSON.SET", "doc", "$", '{"t": "shoe"}') == OK
    assert call(server, "BF.ADD", "filter", "x") == b":1\r\n"
    yield server
    print(server.log())
    server.kill()


def upgrade(server, code):
    """Write some keys, run `shardctl upgrade`, and return its JSON output.

    `code` is shardctl's expected exit code. Whichever version serves afterwards must have all the
    data.
    """
    assert call(server, "MSET", "a", os.urandom(1 << 20), "b", os.urandom(8), "c", 3) == OK
    digest = call(server, "DEBUG", "DIGEST")
    outcome = as_json(server, "upgrade", code=code)
    until(lambda: call(server, "DBSIZE") == b":5\r\n")
    assert call(server, "DEBUG", "DIGEST") == digest
    assert call(server, "FT.SEARCH", "i", "shoe", "NOCONTENT") == b"*2\r\n:1\r\n$3\r\ndoc\r\n"
    assert call(server, "SAVE") == OK
    return outcome


def test_an_upgrade_into_a_new_environment_rolls_back_and_then_succeeds(server, tmp_path):
    (tmp_path / "old-server").write_text(FORWARDER.format(new=str(tmp_path / "new-server")))
    install(tmp_path / "new-server", ROOT, DIES_ONCE_LOADED)
    failed = upgrade(server, 1)
    assert failed["pid"] == server.pid
    assert "before it was ready" in failed["error"]
    install(tmp_path / "new-server", ROOT)
    assert upgrade(server, 0)["pid"] != server.pid
    (tmp_path / "old-server").unlink()
    assert upgrade(server, 0)["state"] == "done"


@pytest.mark.parametrize("server", ["yes"], indirect=True)
def test_the_release_takes_back_what_a_failed_upgrade_has_added_to_the_aof(server, tmp_path):
    (tmp_path / "old-server").write_text(FORWARDER.format(new=str(tmp_path / "new-server")))
    install(tmp_path / "new-server", ROOT, DIES_AFTER_A_WRITE.format(port=server.port))
    assert as_json(server, "upgrade", code=1)["pid"] == server.pid
    until(lambda: call(server, "MGET", "a", "b", "c").count(b"late") == 3)
    install(tmp_path / "new-server", ROOT)
    upgrade(server, 0)


def test_an_upgrade_in_place_succeeds(server, tmp_path):
    assert call(server, "CONFIG", "SET", "native-lane", "no", "hz", 30) == OK
    (tmp_path / "installed").unlink()
    (tmp_path / "installed").symlink_to(ROOT)
    assert upgrade(server, 0)["pid"] != server.pid
    assert call(server, "CONFIG", "GET", "hz").endswith(b"\r\n30\r\n")
