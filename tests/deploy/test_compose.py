"""Resolve compose.ha.yaml with Compose (no Docker daemon needed), and run its services."""

import json
import shutil
import subprocess

import pytest

from tests.deploy.containers import Container, Runtime
from tests.deploy.groups import SMALL, Group
from tests.deploy.kubernetes import program
from tests.support.servers import ROOT

pytestmark = pytest.mark.distributed


@pytest.fixture
def services(tmp_path):
    env = {"SHARDIS_PASSWORD": "secret", "SHARDIS_NET": "192.0.2", "COMPOSE_PROFILES": "backup"}
    env |= {"HOME": str(tmp_path), "DOCKER_HOST": f"unix://{tmp_path}/none"}
    command = [program("compose"), "-f", ROOT / "deploy/docker/compose.ha.yaml", "config"]
    return json.loads(subprocess.check_output([*command, "--format=json"], env=env))["services"]


def address(service):
    return service["networks"]["default"]["ipv4_address"]


def test_members_have_their_own_names_addresses_and_volumes(services):
    del services["backup"]
    assert len(set(map(address, services.values()))) == 6
    for name, service in services.items():
        env = service["environment"]
        servers, sentinels = env["SHARDIS_SERVERS"].split(), env["SHARDIS_SENTINELS"].split()
        assert {*servers, *sentinels} == services.keys()
        assert env["SHARDIS_HOST"] == service["volumes"][0]["source"] == name
        if name in servers:
            assert service["networks"]["default"]["aliases"] == ["shardis"]
            assert list(service["depends_on"]) == sentinels


@pytest.mark.slow
def test_a_primary_that_returns_empty_empties_nobody(services):
    backup = services.pop("backup")
    with Runtime() as runtime:
        hosts = {name: runtime.add_host(name, address(one)) for name, one in services.items()}

        def start(name):
            mounts = {f"/{path}": runtime.volume(name, path) for path in ("data", "tmp")}
            env = services[name]["environment"] | {"SHARDIS_CONFIG": SMALL}
            return Container(runtime, hosts[name], name, services[name]["command"], env, mounts)

        running = {name: start(name) for name in services}
        checks = {name: one["healthcheck"]["test"][1:] for name, one in services.items()}
        group = Group(runtime, [address(services[f"server-{n}"]) for n in range(3)], "secret")
        primary = f"server-{group.primary()}"
        group.write()
        running[primary].kill()
        shutil.rmtree(runtime.volume(primary))
        running[primary] = start(primary)
        group.check_data()
        group.until(lambda: all(running[name].passes(checks[name]) for name in services))

        runtime.add_name("shardis", address(services[primary]))
        hosts["backup"], services["backup"] = runtime.add_host("backup", "192.0.2.200"), backup
        backup["environment"] = {key: text for key, text in backup["environment"].items() if text}
        group.check_backup(start("backup"), "/data/backup")
