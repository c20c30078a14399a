"""A client of the handlers: `run("SET", "k", "v") == b"+OK\\r\\n"`, in a real shard."""

from collections.abc import Callable

import pytest

from tests.support.handlers import Handlers


@pytest.fixture
def shard() -> Handlers:
    return Handlers()


@pytest.fixture
def run(shard: Handlers) -> Callable[..., bytes]:
    return shard.run
