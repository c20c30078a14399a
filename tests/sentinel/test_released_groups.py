"""A group starts from the files that a release has written, and forgets nothing.

tests/support/group_files.py has recorded each archive from that release's build.
"""

from __future__ import annotations

import json
import re
import shutil
import tarfile
from types import SimpleNamespace

import pytest

from persistence.files.layout import MEMBER_FILE, SHARED_FILE
from tests.sentinel.fleet import Fleet, Process
from tests.sentinel.test_shared_config import settle
from tests.support.group_files import FOLDER, state_of
from tests.support.servers import free_ports

pytestmark = [pytest.mark.distributed, pytest.mark.safety]

ARCHIVES = sorted(FOLDER.glob("*.tar.xz"))
assert ARCHIVES


def start(fleet, folder, ports, kind):
    """Start a process on a copy of `folder`, whose recorded ports are replaced by free ones."""
    process = Process(kind)
    fleet.processes.append(process)
    fleet.callback(process.kill)
    process.port = ports[folder.name]
    shutil.copytree(folder, process.directory, dirs_exist_ok=True)
    recorded = re.compile(rf"(?:(?<=port )|(?<=127\.0\.0\.1[: ]))({'|'.join(ports)})\b")
    for name in process.file.name, *(MEMBER_FILE, SHARED_FILE) * (kind == "shardis"):
        path = process.directory / name
        path.write_text(recorded.sub(lambda found: str(ports[found[1]]), path.read_text()))
    return process.start(wait=False)


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.name.split(".")[0])
def test_a_released_group_keeps_its_ids_users_settings_scripts_and_data(archive, tmp_path):
    with tarfile.open(archive) as tar:
        tar.extractall(tmp_path, filter="data")
    index = json.loads((tmp_path / "index.json").read_text())
    names = [path.name for path in tmp_path.iterdir() if path.is_dir()]
    ports = {name: port for port, name in enumerate(names, free_ports(len(names)))}
    with Fleet() as fleet:
        servers = [start(fleet, tmp_path / name, ports, "shardis") for name in index]
        (other,) = ports.keys() - index.keys()
        sentinel = start(fleet, tmp_path / other, ports, "ours")
        fleet.until(lambda: sentinel.ask("SENTINEL DEBUG tilt-trigger 600000") == "OK")
        settle(SimpleNamespace(servers=servers, sentinel=sentinel, until=fleet.until))
        for server, expected in zip(servers, index.values(), strict=True):
            found = state_of(server)
            assert found.pop("ids").items() >= expected.pop("ids").items()
            assert found == expected
            assert "starts at position: epoch=" in server.log(1000)
        assert "7" in [one.ask("CONFIG GET maxmemory-samples")[1] for one in servers]
