"""Tests how scripts/oracles.py finds and installs the reference servers, such as Redis 7.2.

Shell scripts stand in for the servers and the installers.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from scripts import oracles


@pytest.fixture(autouse=True)
def empty_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("SHARDIS_ORACLES", str(tmp_path))


def program(path: Path, body: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)
    return path


@pytest.mark.parametrize(
    ("banner", "releases"),
    [
        ("Redis server v=7.2.4", ["redis72"]),
        ("Redis server v=8.0.2", ["redis8"]),
        ("Redis server v=6.2.1", []),
        ("Valkey server v=8.1.0", []),
    ],
)
def test_a_system_server_is_used_for_its_own_release_only(
    banner: str, releases: list[str], tmp_path: Path
) -> None:
    program(tmp_path / "redis-server", f"echo {banner}")
    assert [name for name in oracles.RELEASES if oracles.find(name)] == releases


def test_the_private_copy_is_preferred_and_not_reinstalled(tmp_path: Path) -> None:
    program(tmp_path / "redis-server", "echo Redis server v=7.2.4")
    program(tmp_path / "micromamba", ': > "$0.log"')
    private = program(tmp_path / "redis72/bin/redis-server", "echo Redis server v=7.2.11")
    oracles.install("redis72")
    assert oracles.find() == private
    assert not (tmp_path / "micromamba.log").exists()


def test_a_failed_installation_is_only_a_warning(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    program(tmp_path / "conda", 'echo "$@"; exit 1')
    oracles.install("redis72")
    output = capfd.readouterr()
    assert "--override-channels --channel conda-forge redis-server=7.2" in output.out
    assert "Could not install" in output.err
    assert oracles.find() is None
