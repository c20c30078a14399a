"""Tests that the data of every release still loads, and that the last one's names still exist.

Each tar archive in tests/data/released holds data directories that a release wrote. Its index.json
says what to expect:

    directories  {directory name: entry} for standalone servers. An entry has:
                     options                 the server's command line
                     digest_and_fcall_greet  the replies to DEBUG DIGEST and `FCALL greet 0`
    nodes        The same, for cluster nodes.
    search       The number of matches for `FT.SEARCH kept shoe` on a standalone server.
    info         The INFO fields that must still exist, such as "info used_memory".
    names        The commands, directives and shardctl flags that must still exist, such as
                 "command get" or "directive port".

`info` and `names` count only in the last release's archive.
"""

from __future__ import annotations

import gzip
import json
import lzma
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from protocol.version import NEW_COMMANDS
from router.config.directives import FORGOTTEN
from shardctl.main import main
from tests.support.durable import digest, ours, started
from tests.support.patience import until
from tests.support.releases import COMMIT
from tests.support.replicas import call, info
from tests.support.resp_client import bulk, parse, simple
from tests.support.servers import ROOT, Shardis
from tests.support.shardctl import shardctl
from tests.support.soak import scaled

FOLDER = Path(os.environ.get("SHARDIS_RELEASED") or ROOT / "tests" / "data" / "released")


def untar(archive: Path, *options: str | Path) -> bytes:
    """Run tar on `archive` and return its output. Python decompresses, so xz is not needed."""
    decompress = lzma.decompress if archive.suffix == ".xz" else gzip.decompress
    return subprocess.check_output(
        ["tar", "xf", "-", *options], input=decompress(archive.read_bytes())
    )


INDEXES: dict[str, Any] = {
    archive.name: json.loads(untar(archive, "-O", "./index.json"))
    for archive in sorted(FOLDER.glob("*.tar.[gx]z"))
}
(LAST,) = (index for archive, index in INDEXES.items() if archive.startswith(COMMIT))

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]


class ClusterNode(Shardis):
    def node(self, shard: int = 0) -> Shardis:
        """Return the server itself for any `shard`, instead of a view of that shard's own port.

        A server that runs as one cluster node has no per-shard ports.
        """
        return self


def marks_for(archive: str, name: str) -> list[pytest.MarkDecorator]:
    """`make test` loads only the last release's directories with three shards and moved slots."""
    is_last = archive.startswith(COMMIT)
    return [pytest.mark.sample] if is_last and "-3-moved" in name else []


@pytest.mark.parametrize(
    ("archive", "kind", "name"),
    [
        pytest.param(archive, kind, name, marks=marks_for(archive, name))
        for archive, index in INDEXES.items()
        for kind in ("directories", "nodes")
        for name in index.get(kind, ())
    ],
)
def test_released_data_loads(archive: str, kind: str, name: str, tmp_path: Path) -> None:
    untar(FOLDER / archive, "-C", tmp_path)
    entry = INDEXES[archive][kind][name]
    options, (expected, greeting) = entry["options"], entry["digest_and_fcall_greet"]
    directory = tmp_path / name
    # These two are backups, which must be restored before a server can load them.
    if name in ("backup", "followed"):
        directory = tmp_path / "restored"
        directory.mkdir()
        restored = shardctl(None, "restore", tmp_path / name, directory)
        assert restored.returncode == 0, restored.stderr
    shards = int(options[options.index("--shards") + 1]) if "--shards" in options else 0
    for _ in range(scaled(1, 2)):  # the first start may rewrite files
        server = ours(directory, *options, shards=shards)
        with started(ClusterNode(server.configuration) if kind == "nodes" else server) as server:
            server.wait_until_loaded()
            assert digest(server) == simple(expected)
            with server.client() as client:
                if kind == "nodes":
                    until(lambda: b"cluster_state:ok" in client.call("CLUSTER", "INFO"))
                elif total := INDEXES[archive].get("search"):
                    found = parse(call(server, "FT.SEARCH", "kept", "shoe", "TIMEOUT", 0))
                    assert int(found.value[0].value) == total
                assert client.call("FCALL", "greet", 0) == bulk(greeting.encode())
            server.stop()


def flags(command: click.Command, path: str) -> Iterator[str]:
    context = click.Context(command)
    yield path
    for parameter in command.get_params(context):
        yield from (f"{path} {flag}" for flag in parameter.opts + parameter.secondary_opts)
    if isinstance(command, click.Group):
        for name, subcommand in command.commands.items():
            yield from flags(subcommand, f"{path} {name}")


@pytest.mark.sample
def test_released_commands_directives_and_flags_exist(shardis: Shardis) -> None:
    with shardis.client() as client:
        commands = parse(client.call("COMMAND", "LIST")).value
        # A wildcard leaves out these secrets.
        patterns = "*", "dashboard-password", "sentinel-auth-pass"
        directives = parse(client.call("CONFIG", "GET", *patterns)).value[::2]
    offered = {
        *(f"command {name.value.decode()}" for name in commands),
        *(f"directive {name.value.decode()}" for name in directives),
        *(f"directive {name}" for name in FORGOTTEN),  # a config file may still have these
        *flags(main, "shardctl"),
    }
    assert set(LAST["names"]) - offered == set()
    added = {name for name in offered - set(LAST["names"]) if name.startswith("command ")}
    assert {name.removeprefix("command ").partition("|")[0] for name in added} == NEW_COMMANDS


@pytest.mark.sample
def test_released_info_fields_exist(tmp_path: Path) -> None:
    with started(ours(tmp_path, "--appendonly", "yes", shards=2)) as server:
        offered = {f"info {name}" for name in info(server, "everything")}
    assert set(LAST["info"]) - offered == set()
