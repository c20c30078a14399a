"""Reloading of TLS certificate files after they change. The tests trigger each poll themselves."""

from __future__ import annotations

import asyncio
import shutil

import pytest

from router.config import Config
from router.control.group.membership.queries import Queries
from sessions.net.tls_context import TlsError, outgoing_context, server_context
from sessions.net.tls_reload import RETRY_TICKS, CertificateWatcher
from tests.support.certificates import HAS_OPENSSL, certificates, mount_secret

pytestmark = pytest.mark.skipif(not HAS_OPENSSL, reason="no openssl command")


@pytest.fixture
def settings(tmp_path):
    mount_secret(tmp_path, "server")
    (tmp_path / "authorities").mkdir()
    return Config().values | {
        "tls-port": 1,
        "tls-cert-file": str(tmp_path / "tls.crt"),
        "tls-key-file": str(tmp_path / "tls.key"),
        "tls-ca-cert-dir": str(tmp_path / "authorities"),
    }


@pytest.fixture
def ticks(settings):
    """Return a function that makes a CertificateWatcher poll a given number of times.

    The function returns a list with one bool per attempted reload, which is True if it succeeded.
    """
    watcher = CertificateWatcher(settings)

    async def run(count):
        outcomes = []

        async def reload():
            outcomes.append(False)
            server_context(settings)
            outcomes[-1] = True

        for _ in range(count):
            await watcher.tick(reload)
        return outcomes

    return lambda count: asyncio.run(run(count))


def test_a_swapped_symlink_is_loaded_once(ticks, tmp_path):
    assert ticks(3) == []
    mount_secret(tmp_path, "second")
    assert [ticks(1), ticks(1), ticks(3)] == [[], [True], []]


def test_a_mismatched_pair_is_retried_rarely_until_it_changes(ticks, tmp_path):
    shutil.copy(certificates().second_crt, tmp_path / "new")
    (tmp_path / "new").replace(tmp_path / "tls.crt")
    assert [ticks(2), ticks(RETRY_TICKS - 1), ticks(1)] == [[False], [], [False]]
    (tmp_path / "tls.key").unlink()
    assert ticks(3) == [False]
    shutil.copy(certificates().second_key, tmp_path / "tls.key")
    assert ticks(3) == [True]


def test_a_growing_file_is_not_loaded(ticks, tmp_path):
    for count in range(4):
        (tmp_path / "authorities" / "ca.0").write_text("\n" * count)
        assert ticks(1) == []
    assert ticks(1) == [True]


def test_the_interval_delays_or_disables_reloading(ticks, settings, tmp_path):
    settings["tls-auto-reload-interval"] = 5
    mount_secret(tmp_path, "second")
    assert [ticks(5), ticks(1)] == [[], [True]]
    settings["tls-auto-reload-interval"] = 0
    mount_secret(tmp_path, "client")
    assert ticks(10) == []


def test_outgoing_connections_survive_a_half_written_pair(settings, tmp_path):
    before = outgoing_context(settings)
    shutil.copy(certificates().second_crt, tmp_path / "tls.crt")
    assert outgoing_context(settings) is before
    with pytest.raises(TlsError):
        outgoing_context(settings | {"tls-protocols": "TLSv1.3"})
    shutil.copy(certificates().second_key, tmp_path / "tls.key")
    assert outgoing_context(settings) is not before


def test_a_groups_queries_reuse_their_context_until_something_changes(settings, tmp_path):
    config = Config()
    config.values |= settings
    context = Queries(config, str, None)._tls_context
    first = context()
    assert context() is first
    mount_secret(tmp_path, "second")
    assert (second := context()) is not first
    config.values["tls-protocols"] = "TLSv1.3"
    assert context() is not second
