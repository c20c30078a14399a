"""The checking workload on a group's one address, and consumers that block without a timeout."""

from __future__ import annotations

import itertools
import math

from tests.checking import clients
from tests.group.machines import PRIMARY_PORT, connect
from tests.sentinel.fleet import plain
from tests.support.patience import until
from tests.support.resp_client import encode, parse

CONNECT_SECONDS = 3


class Clients(clients.Clients):
    def __init__(self, machines, use_wait=True):
        self.machines, self.probes, self._ids = machines, set(), itertools.count()
        super().__init__(
            lambda turn: connect(machines[turn % 3].host, PRIMARY_PORT, CONNECT_SECONDS),
            wait_for=2 * use_wait,
        )
        for _ in machines:
            self.spawn(self._consume)

    def is_lost(self, client):
        lost = [machine.host for machine in self.machines if machine.is_lost]
        return bool(lost) and client.socket.getpeername()[0] in lost

    def _consume(self, client):
        client.send(encode("BRPOP", "probes", 0))
        reply = self.read(client)
        if is_served := not reply.startswith(b"-"):
            self.probes.add(plain(parse(reply))[1])
        return is_served

    def probe(self, primary):
        """Push ten items to the list `probes`, and check that a live consumer pops each one.

        An item would be lost if the primary gave it to a blocked client that is no longer there.
        """
        probes = {str(next(self._ids)) for _ in range(10)}
        for one in probes:
            assert primary.ask("RPUSH", "probes", one).isdigit()
        until(lambda: probes <= self.probes, 30, lambda: f"swallowed: {probes - self.probes}")

    def check(self, primary, may_lose):
        """Check the data on `primary` against all that the clients saw.

        Call this inside `paused()`. With `may_lose`, only the writes that WAIT confirmed or an
        earlier check found have to be present.
        """
        if may_lose:
            self.workload.ledger.allow_loss(-math.inf)
        with connect(primary.host) as client:
            self.workload.check(self.workload.read(client))
