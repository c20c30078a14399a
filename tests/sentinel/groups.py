"""A test setup of three servers that share a `sentinel-group`, and one sentinel.

The timeouts are short, so that failovers are quick.
"""

from __future__ import annotations

import shutil

from router.control.group.membership.position import Position
from tests.sentinel.fleet import Fleet
from tests.support.replicas import info
from tests.support.servers import free_ports

SERVER = "shards 1", "io-workers 1", "min-replicas-to-write 1", "repl-ping-replica-period 1"
TIMEOUTS = "sentinel down-after-milliseconds main 1500", "sentinel failover-timeout main 2000"


class Group:
    """Starts three shardis servers and a sentinel that monitors them, as processes of `fleet`.

    - `addresses`: the (host, port) of each server, then of the sentinel. Free ports by default.
    - `lines`: extra config lines for each server.
    - `first`: a server that is already running, to use as the first of the three.
    - `sentinel`: "ours" for a shardis sentinel, or "theirs" for a Redis sentinel.
    """

    def __init__(
        self, fleet: Fleet, addresses=None, lines=((), (), ()), first=None, sentinel="ours"
    ):
        self.fleet, self.until = fleet, fleet.until
        if addresses is None:
            base = free_ports(4)
            ports = first.port if first else base, base + 1, base + 2, base + 3
            addresses = [("127.0.0.1", port) for port in ports]
        *servers, monitor = (f"{host}:{port}" for host, port in addresses)
        common = *SERVER, "sentinel-group main", f"sentinel-addresses {monitor}"
        common += ("sync-replicas-timeout 1500",)  # at most down-after-milliseconds
        self.common = *common, f"sentinel-servers {' '.join(servers)}"
        self.servers = [first] if first else []
        for number in range(len(self.servers), 3):
            port = addresses[number][1]
            self.servers.append(self._add("shardis", port, *self.common, *lines[number]))
        monitor = "sentinel monitor main {} {} 1".format(*addresses[0])
        self.sentinel = self._add(sentinel, addresses[3][1], monitor, *TIMEOUTS)
        self.until(lambda: self.sentinel.ask("SENTINEL DEBUG tilt-trigger 600000") == "OK")

    def _add(self, kind, port, *lines):
        process = self.fleet.add(kind, f"port {port}", *lines)
        process.port = port
        return process

    def primary(self):
        """Wait until both replicas have synced and none is isolated, and return the primary."""

        def settled():
            if any(info(one).get("sentinel_state") == "isolated" for one in self.servers):
                return False
            found = [one for one in self.servers if info(one)["role"] == "master"]
            is_known = len(found) == 1 and self.sentinel.primary_port() == found[0].port
            has_replicas = is_known and len(found[0].ask("ROLE")[2]) == 2
            return has_replicas and self.sentinel.healthy("replicas") == 2 and found[0]

        self.until(settled)
        return next(one for one in self.servers if one.port == self.sentinel.primary_port())

    def write(self, line, replicas=None):
        """Run the write command `line` on the primary, and wait until all servers have it.

        If `replicas` is given, wait only for those servers.
        """
        primary = next(one for one in self.servers if one.port == self.sentinel.primary_port())
        before = int(info(primary)["master_repl_offset"])
        self.until(lambda: "NOREPLICAS" not in primary.ask(line))

        def has_stored(server):
            fields = info(server)
            stored = Position.parse(fields["member_position"])
            return stored and stored.replid == fields["master_replid"] and stored.confirmed > before

        self.until(lambda: all(map(has_stored, replicas or self.servers)))

    def check(self, line, expected):
        self.primary()
        self.until(lambda: all(one.ask(line) == expected for one in self.servers))


def wipe(server):
    for path in server.directory.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path.suffix not in (".conf", ".log"):
            path.unlink()
