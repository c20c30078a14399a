"""Send the same random commands to shardis and Redis, and require equal replies.

The commands are grouped in *families*, such as lists or streams. A normal run mixes all families.
`make soak` also runs 200,000 commands of each family, which takes about two minutes per family and
half an hour in all. To soak one family and print its stats:

    make soak TESTS=tests/differential ARGS="-k lists -s"

Environment:
  SHARDIS_DIFF_COMMANDS  commands per server configuration and RESP version, in a normal run
  SHARDIS_SOAK_COMMANDS  commands per family in the soak
  SHARDIS_DIFF_SEED      the seed, any string; the same seed sends the same bytes
  SHARDIS_ORACLE         path of the reference redis-server; 7.2 is compared more strictly than 7.0

See normalise.py for the allowed differences, and machine.py for how the comparison works.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable

import pytest

from tests.differential.grammar import Family
from tests.differential.machine import (
    AS_72,
    CASE_COMMANDS,
    FAMILIES,
    Machine,
    OracleEndedError,
    count_of_families,
    minimise,
    reproduction,
    steps,
)
from tests.support.notes import ORACLE_ENDS
from tests.support.servers import Configuration
from tests.support.soak import scaled

# Each data type's family gets about 8% of these commands or more (see test_machine.py).
COMMANDS = int(os.environ.get("SHARDIS_DIFF_COMMANDS", scaled(2500, 5250)))
SOAK_COMMANDS = int(os.environ.get("SHARDIS_SOAK_COMMANDS", "200000"))
ORACLE_ENDS_MAX = 3  # redis-server crashes tolerated per run
SEED = os.environ.get("SHARDIS_DIFF_SEED", "1")
SHAPES = ((1, 2), (2, 1), (4, 2))  # shards, workers
# Fewer, because comparing counters costs an INFO on both servers after each command.
ACCOUNTED_COMMANDS = COMMANDS // scaled(10, 5)
CONFIGURATIONS = [Configuration(shards, workers) for shards, workers in SHAPES]
# XREADGROUP's dirty count can only be compared when we report the oracle's version.
ACCOUNTED = [Configuration(shards=1), Configuration(shards=3), Configuration(3, extra=AS_72)]
DEFAULT = Configuration(shards=0, workers=0, extra=("--auto-unite", "yes"))


def run_case(
    machine: Machine, seed: str, resp: int, family: Family | None = None, *, expired: bool = False
) -> Counter[str]:
    """Run the random commands of `seed` on shardis and Redis, and fail on any difference.

    If `family` is given, most commands come from it. With `expired`, they often access expired
    keys. Return the number of commands run per family, or no counts if Redis crashed.
    """
    case = steps(seed, mostly=family, expired=expired)
    try:
        found = machine.run(case)
        if found is not None:
            machine.renew_oracle()
            again = machine.run(case)
            if again is None:
                # Fail anyway: a difference that appears only once may still be our bug.
                pytest.fail(
                    f"seed {seed!r}, not shown again by a fresh redis-server: {found}",
                    pytrace=False,
                )
    except OracleEndedError as error:
        ORACLE_ENDS.append(seed)
        print(f"the oracle ended in the case {seed!r}, which is left out: {error}")
        if len(ORACLE_ENDS) > ORACLE_ENDS_MAX:
            pytest.fail(f"the oracle ended too often: {', '.join(ORACLE_ENDS)}", pytrace=False)
        return Counter()
    if found is not None:
        small = minimise(machine, case, found)
        again = machine.run(small) or found
        pytest.fail(reproduction(seed, resp, small, again), pytrace=False)
    return count_of_families(case)


@pytest.mark.parametrize("resp", [2, 3], ids=["resp2", "resp3"])
@pytest.mark.parametrize("configuration", [*CONFIGURATIONS, DEFAULT], ids=str)
def test_replies_equal_those_of_redis(
    configuration: Configuration, resp: int, machine_for: Callable[..., Machine]
) -> None:
    machine = machine_for(configuration, resp)
    for number in range(max(1, COMMANDS // CASE_COMMANDS)):
        run_case(machine, f"{SEED}:{configuration}:{resp}:{number}", resp)


@pytest.mark.extended
@pytest.mark.parametrize("configuration", ACCOUNTED, ids=str)
def test_lookups_expired_keys_and_sizes_equal_those_of_redis(
    configuration: Configuration, machine_for: Callable[..., Machine]
) -> None:
    """Compare hits, misses, expired keys, the dirty count and DBSIZE after each command."""
    machine = machine_for(configuration, 2, accounts=True)
    for number in range(max(1, ACCOUNTED_COMMANDS // CASE_COMMANDS)):
        run_case(machine, f"{SEED}:accounts:{configuration}:{number}", 2, expired=True)


@pytest.mark.slow
@pytest.mark.parametrize("family", FAMILIES, ids=lambda family: family.name)
def test_accounts_of_a_family_equal_those_of_redis(
    family: Family, machine_for: Callable[..., Machine]
) -> None:
    for configuration in ACCOUNTED:
        machine = machine_for(configuration, 2, accounts=True)
        for number in range(max(1, SOAK_COMMANDS // 10 // len(ACCOUNTED) // CASE_COMMANDS)):
            seed = f"{SEED}:accounts:{family.name}:{configuration}:{number}"
            run_case(machine, seed, 2, family, expired=True)


@pytest.mark.slow
@pytest.mark.parametrize("family", FAMILIES, ids=lambda family: family.name)
def test_replies_of_a_family_equal_those_of_redis(
    family: Family, machine_for: Callable[..., Machine]
) -> None:
    cells = [(Configuration(shards=shards), resp) for shards in (1, 3) for resp in (2, 3)]
    for configuration, resp in cells:
        started = time.monotonic()
        machine = machine_for(configuration, resp)
        counts: Counter[str] = Counter()
        number = 0
        while counts[family.name] * len(cells) < SOAK_COMMANDS:
            seed = f"{SEED}:{family.name}:{configuration}:{resp}:{number}"
            counts += run_case(machine, seed, resp, family)
            number += 1
        seconds = time.monotonic() - started
        print(
            f"{family.name} {configuration} resp{resp}: {counts[family.name]} commands of it,"
            f" {counts.total()} in all, {seconds:.0f} s"
        )
