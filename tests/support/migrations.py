"""Helpers for the tests of shardctl migrate, import and export."""

from __future__ import annotations

from typing import Any

from click.testing import CliRunner, Result

from shardctl.main import main
from tests.support.datasets import ask
from tests.support.servers import Server

PATIENCE_SECONDS = 60
AT_ONCE = ("--repl-diskless-sync-delay", "0")


def run(server: Server, line: str) -> Any:
    with server.client(PATIENCE_SECONDS) as client:
        return ask(client, *line.split())


def shardctl(server: Server, *words: str, answer: str = "", code: int = 0) -> Result:
    arguments = ["--port", str(server.port), "--timeout", str(PATIENCE_SECONDS), *words]
    done = CliRunner().invoke(main, arguments, input=answer, catch_exceptions=False)
    assert done.exit_code == code, (done.output, server.log())
    return done


def migrate(source: Server, target: Server, *words: str, **options: Any) -> str:
    return shardctl(target, "migrate", f"--from=127.0.0.1:{source.port}", *words, **options).output
