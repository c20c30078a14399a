"""Fixtures that run commands in a real shard: `run("SET", "k", "v") == b"+OK\\r\\n"`."""

from collections.abc import Callable

import pytest

from tests.support.handlers import Handlers


@pytest.fixture
def shard() -> Handlers:
    return Handlers()


@pytest.fixture
def run(shard: Handlers) -> Callable[..., bytes]:
    return shard.run
