"""The `hide-user-data-from-log` directive."""

import contextlib
import logging

import pytest

from persistence.aof.unsupported import command_refusal
from router.common.log import message_of
from tests.support.patience import until
from tests.support.replicas import await_sync, call, follow

HIDE = "hide-user-data-from-log"


def test_query_buffers_and_replication_errors(own_server, tmp_path):
    log = tmp_path / "replica.log"
    primary = own_server(shards=1, extra=("--repl-diskless-sync-delay", "0"))
    options = "--logfile", str(log), "--client-query-buffer-limit", "1mb", f"--{HIDE}", "yes"
    replica = own_server(shards=1, extra=(*options, "--replica-read-only", "no"))
    follow(replica, primary)

    def overflow(key):
        with replica.client() as client, contextlib.suppress(OSError, EOFError):
            client.call("SET", key, key * 500_000)

    overflow("secret")
    call(replica, "CONFIG", "SET", HIDE, "no")
    overflow("public")
    call(replica, "CONFIG", "SET", HIDE, "yes")
    call(primary, "XGROUP", "CREATE", "secret", "g", 0, "MKSTREAM")
    await_sync(primary, replica)
    call(replica, "XGROUP", "DESTROY", "secret", "g")
    call(primary, "XGROUP", "CREATECONSUMER", "secret", "g", "c")
    until(lambda: "== CRITICAL ==" in log.read_text())
    text = log.read_text()
    assert "qbuf initial bytes: *redacted*" in text
    assert "public" in text
    assert "secret" not in text


@pytest.mark.parametrize("hidden", [False, True])
def test_tracebacks_and_unloadable_keys(monkeypatch, hidden):
    monkeypatch.setattr("actors.system.redaction.Redaction.enabled", hidden)
    key = b"secret"
    with pytest.raises(KeyError) as caught:
        raise KeyError(key) from ValueError(key)
    report = message_of(logging.makeLogRecord({"exc_info": (KeyError, caught.value, caught.tb)}))
    assert "KeyError: " in report
    assert __file__ in report
    for text in (
        report,
        command_refusal([b"ARSET", key]),
        command_refusal([b"JSON.SET", key], key),
    ):
        assert ("secret" not in text) == hidden
