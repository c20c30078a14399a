"""Provides pytest fixtures for testing programs that use Redis.

pytest finds them automatically when shardis is installed.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from shardis.server import Directive, Server


@pytest.fixture(scope="session")
def shardis_directives() -> dict[str, Directive]:
    """Override this to configure `shardis_server`: return keyword arguments for shardis.Server."""
    return {}


@pytest.fixture(scope="session")
def _shardis_process(shardis_directives: dict[str, Directive]) -> Iterator[Server]:
    with Server(**shardis_directives) as server:
        yield server


@pytest.fixture
def shardis_server(_shardis_process: Server) -> Server:
    """A running shardis.Server. All tests share it, and it is flushed before each one."""
    _shardis_process.start()  # a test may have stopped it
    _shardis_process.flush()
    return _shardis_process
