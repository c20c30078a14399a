"""Tests the conditions under which a server closes its `primary-port` after losing its peers.

That port forwards clients to the current primary. test_primary_port.py tests what those clients
see.
"""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from replication.status import LinkStatus
from router.control.group.membership.decision import View
from router.control.group.membership.isolation import IsolationMonitor
from shardctl.diagnosis.checks.group import noprimary

OWN, OTHER = ("own", 1), ("other", 1)
CONFIG = {"min-replicas-to-write": 1, "min-replicas-max-lag": 3, "repl-ping-replica-period": 1}


class Server(SimpleNamespace):
    """A fake server and its peers, for testing when IsolationMonitor closes `primary-port`.

    By default, it is a replica that can reach all three sentinels, and whose primary died at time
    0. Keyword arguments override the class attributes to set up other situations.
    """

    primary = named = OTHER
    sentinels = answering = range(3)
    is_asking = is_isolated = is_primary_up = has_stream = False
    now = good_replicas = 0
    primary_info = None
    can_bind = is_open = True

    async def status(self, drain):
        link = LinkStatus("connected", self.now if self.has_stream else -10)
        return SimpleNamespace(link=link, good_replicas=self.good_replicas)

    async def views(self):
        silence_ms = 1000 if self.is_primary_up else 1000 * self.now
        return {at: View(str(at), 0, self.named, "", 0, {}, silence_ms) for at in self.answering}

    async def info(self, address):
        return self.primary_info

    async def is_own(self, address):
        return address == OWN

    async def set_port(self, is_open):
        self.is_open = is_open and self.can_bind
        return self.is_open == is_open

    def port_states(self, seconds):
        monitor = IsolationMonitor(CONFIG, self, self, self.set_port)
        for _ in range(seconds):
            asyncio.run(monitor.check(self.now))
            assert self.is_isolated != self.is_open
            self.now += 1
            yield self.is_open


OPEN = {
    "failover": {},
    "replica without sentinels": {"answering": [], "has_stream": True},
    "primary without sentinels": {"answering": [], "primary": None, "good_replicas": 1},
    "replica awaiting a sync": {"is_primary_up": True, "primary_info": {}},
    "primary awaiting replicas": {"is_primary_up": True, "primary": None, "named": OWN},
    "failover with a bare majority": {"answering": [0, 1]},
}
CLOSED = {
    "primary in the minority": {"answering": [0], "primary": None, "named": OWN},
    "replica in the minority": {"answering": [0]},
    "start in the minority": {"answering": [0], "is_asking": True, "primary_info": {}},
    "replica cut off from the primary only": {"is_primary_up": True},
    "deposed primary": {"is_primary_up": True, "primary": None},
}


@pytest.mark.parametrize("case", OPEN)
def test_the_port_stays_open_if_no_other_server_would_do_better(case):
    assert all(Server(**OPEN[case]).port_states(6))


@pytest.mark.parametrize(
    ("case", "cause"),
    [
        ("deposed primary", "acts as a primary"),
        ("replica cut off from the primary only", "no link"),
    ],
)
def test_doctor_repeats_the_cause_that_the_server_has_seen(case, cause):
    server = Server(**CLOSED[case])
    monitor = IsolationMonitor(CONFIG, server, server, server.set_port)
    for now in range(4):
        asyncio.run(monitor.check(now))
    info = dict([("sentinel_state", "isolated"), *monitor.fields])
    (found,) = noprimary.run(SimpleNamespace(info=info))
    assert cause in found.what
    assert ("accept-loss" in found.remedy) == (cause == "no link")


@pytest.mark.parametrize("case", CLOSED)
def test_an_isolated_server_closes_the_port_until_it_has_rejoined(case):
    server = Server(**CLOSED[case], can_bind=False)
    assert list(server.port_states(4)) == [True, True, False, False]
    server.primary, server.has_stream = OTHER, True
    assert not any(server.port_states(1))
    server.can_bind = True
    assert all(server.port_states(1))
