"""A live redis-server to compare with."""

import pytest

from tests.support.servers import Oracle


@pytest.fixture(scope="module")
def redis_port(oracle_server: Oracle) -> int:
    return oracle_server.port
