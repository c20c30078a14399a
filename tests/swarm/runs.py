"""Run one swarm test: start servers, put them under load, and take the steps of a `Plan`.

Each step uses a feature, such as a failover, or injects a fault, such as a crash. Some steps are
followed by a check of the data.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator
from datetime import datetime

from tests.support import knobs
from tests.swarm.checks import verify
from tests.swarm.clients import Load
from tests.swarm.faults import FAULTS, DataLostError
from tests.swarm.features import FEATURES
from tests.swarm.indexes import create_indexes
from tests.swarm.plans import Plan, Step
from tests.swarm.reshaping import EAGER_POLICY
from tests.swarm.topologies import TOPOLOGIES, Group
from tests.swarm.workloads import WORKLOADS

WARM_UP_SECONDS = 0.7
LULL_SECONDS = 1.0
SURGE_SECONDS_MAX = 8.0  # longer than the server's own timeouts
FAULT_SURGE_SECONDS_MAX = 1.0
LOG_LINES = 80


def run(plan: Plan) -> None:
    print(plan)
    workloads = {name: WORKLOADS[name] for name in plan.workloads}
    setting = knobs.shrunk(plan.seed) if plan.has_knobs else ""
    if plan.has_eager_policy:
        setting = f"{setting},{EAGER_POLICY}".lstrip(",")
    print(f"{knobs.VARIABLE}={setting}")
    with TOPOLOGIES[plan.topology](plan.settings, plan.random("shapes"), setting) as group:
        try:
            group.has_relays = plan.has_relays
            group.start()
            group.await_replication()
            group.has_indexes = "searches" in workloads
            if group.has_indexes:
                create_indexes(group.primary)
            with Load(group, workloads, plan.seed) as load, _unblocking(group, load):
                group.load = load
                for number, step in enumerate(plan.steps):
                    _take_step(plan, number, step, group, load)
            print(f"requests served: {dict(load.served)}; through relays: {group.relayed}")
        except BaseException as error:
            error.add_note(f"Repeat this run with SHARDIS_SWARM_SEEDS={plan.seed}")
            # Print the logs last, so that they appear at the end of pytest's output.
            for node in group.nodes:
                print(f"\n--- {node.name}, port {node.port}\n{node.log(LOG_LINES)}")
            raise


@contextlib.contextmanager
def _unblocking(group: Group, load: Load) -> Iterator[None]:
    """If the `with` block fails, kill the servers so that no client thread hangs on them."""
    try:
        yield
    except BaseException:
        print(f"client failures: {load.failures[:3]}")
        for node in group.nodes:
            if not node.ended:
                node.crash()
        raise


def _take_step(plan: Plan, number: int, step: Step, group: Group, load: Load) -> None:
    random = plan.random("details", number)
    on_replica = step.target == "replica" and group.replicas
    node = random.choice(group.replicas) if on_replica else group.primary
    load.set(step.workloads)
    time.sleep(WARM_UP_SECONDS)
    _note(f"step {number}: {step.action} on {node.name}; the primary is {group.primary.name}")
    with _traffic(step, load):
        if step.action in FEATURES:
            FEATURES[step.action](group, node, random)
        else:
            with group.disruption():
                try:
                    FAULTS[step.action](group, node, random)
                except DataLostError:
                    _start_afresh(group, load)
    load.check()
    if step.is_verified:
        _note("verify")
        verify(group, load)


@contextlib.contextmanager
def _traffic(step: Step, load: Load) -> Iterator[None]:
    """Apply the step's traffic pattern during the block: a lull, a surge or steady load.

    Some bugs need a server that is never idle, and others one whose clients are all silent.
    """
    if step.traffic == "lull":
        load.drain()
        yield
        time.sleep(LULL_SECONDS)
    elif step.traffic == "surge":
        seconds = SURGE_SECONDS_MAX if step.action in FEATURES else FAULT_SURGE_SECONDS_MAX
        timer = threading.Timer(seconds, load.end_surge)
        load.set(step.workloads, surge=True)
        timer.start()
        try:
            time.sleep(0.2)
            yield
        finally:
            timer.cancel()
            timer.join()
    else:
        yield
    load.set(step.workloads)


def _start_afresh(group: Group, load: Load) -> None:
    _note("the only copy is lost; starting afresh")
    load.drain()
    if group.primary.is_damaged:
        group.primary.insist("SHARDIS", "ACCEPT-LOSS")
    group.primary.insist("FLUSHALL")
    group.workload.forget()
    if group.has_indexes:
        create_indexes(group.primary)


def _note(text: str) -> None:
    print(f"{datetime.now().astimezone():%H:%M:%S.%f}"[:-3], text)
