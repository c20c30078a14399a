"""A test client for a deployment of one primary and two replicas.

It writes keys, checks that all three servers have them, and verifies the deployment's backup.
"""

from tests.deploy.containers import PATIENCE_SECONDS
from tests.sentinel.fleet import plain
from tests.support.patience import until
from tests.support.resp_client import RespClient, parse

PRIMARY, SERVER, SENTINEL = 6379, 6380, 26379
SMALL = "shards 1\nio-workers 1"


class Group:
    def __init__(self, runtime, addresses, password, tls=None):
        self.runtime, self.addresses, self.password, self.tls = runtime, addresses, password, tls
        self.written = []

    def until(self, condition):
        return until(condition, PATIENCE_SECONDS, self.runtime.logs, (OSError, EOFError))

    def call(self, number, port, *commands, login=None):
        host = self.addresses[number]
        with self.runtime.inside(lambda: RespClient(port, host=host, tls=self.tls)) as client:
            client.call("AUTH", *(login or [self.password]))
            return [plain(parse(client.call(*command.split()))) for command in commands]

    def primary(self):
        """Wait for one primary with two synced replicas, and return the primary's number."""

        def settled():
            roles = [self.call(number, SERVER, "ROLE")[0] for number in range(3)]
            if sum(role[3:4] == ["connected"] for role in roles) != 2:
                return None
            return [at for at, role in enumerate(roles) if role[0] == "master" and role[2][1:]]

        return self.until(settled)[0]

    def write(self):
        """Write a key through each server, and wait until both replicas confirm it."""
        for number in range(3):
            self.written.append(key := f"key{len(self.written)}")
            call = number, PRIMARY, f"SET {key} {key}", "WAIT 2 2000"
            self.until(lambda call=call: self.call(*call) == ["OK", "2"])

    def check_data(self):
        command = f"MGET {' '.join(self.written)}"
        self.primary()
        self.until(lambda: all(self.call(n, SERVER, command) == [self.written] for n in range(3)))

    def check_backup(self, container, destination):
        self.until(lambda: "backup_followers:1" in self.call(0, PRIMARY, "INFO replication")[0])
        self.until(lambda: container.passes(["shardctl", "backup", "--verify", destination]))
        container.stop()
