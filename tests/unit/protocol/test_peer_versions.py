"""Which releases count as too old to be a peer."""

import pytest

from protocol.version import OLDEST_PEER, SHARDIS_VERSION, runs_old_release


@pytest.mark.parametrize("version", ["0.1.0", "0.9.0", "0.9.12", "0.9.0rc1"])
def test_an_earlier_release_is_too_old(version):
    assert runs_old_release({"shardis_version": version})


@pytest.mark.parametrize("version", [OLDEST_PEER, SHARDIS_VERSION, "0.11.0.dev1", "1.0.0", "?"])
def test_no_other_version_is(version):
    assert not runs_old_release({"shardis_version": version})


def test_redis_is_no_old_release():
    assert not runs_old_release({"redis_version": "0.9.0"})
