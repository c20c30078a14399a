"""Fixtures of the differential tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.differential.machine import Machine, Step
from tests.support.servers import Configuration, Oracle, Server, ServerPool

Replay = Callable[..., None]


def is_72(server: Server) -> bool:
    """Return whether `server` is Redis 7.2.

    If it is, tests need not allow for the ways in which Redis 7.0 behaves differently.
    """
    return "redis_version:7.2" in server.info("server")


@pytest.fixture
def machine_for(oracle_server: Oracle, server_pool: ServerPool) -> Iterator[Callable[..., Machine]]:
    """Yield a function that creates a `Machine`, which compares shardis's replies with Redis's.

    The function takes a shardis configuration and a RESP version.
    """
    made: list[Machine] = []

    def make(
        configuration: Configuration, resp: int, *, exact: bool = False, accounts: bool = False
    ) -> Machine:
        machine = Machine(
            server_pool.get(configuration),
            oracle_server,
            resp=resp,
            oracle_is_72=is_72(oracle_server),
            exact=exact,
            accounts=accounts,
        )
        made.append(machine)
        return machine

    yield make
    for machine in made:
        machine.close()


@pytest.fixture(scope="module", params=[1, 2, 4], ids=lambda shards: f"{shards}-shards")
def shards(request: pytest.FixtureRequest) -> int:
    """The shard count. Module scope makes tests that use the same server run consecutively."""
    number: int = request.param
    return number


@pytest.fixture
def replay(shards: int, machine_for: Callable[..., Machine]) -> Replay:
    """Return a function that runs steps on both servers and fails at the first difference."""

    def run(resp: int, *case: Step) -> None:
        configuration = Configuration(shards=shards)
        difference = machine_for(configuration, resp).run(case)
        assert difference is None, f"{configuration}: {difference}"

    return run
