"""Test steps in which an operator makes a mistake.

With `min-sync-replicas`, none may lose an acknowledged write. Without it, each counts as a failure.

Some involve the *neighbor*, a second group on the same network. It has the same config files, and
so the same name and password. Its host names resolve to its own machines.
"""

from __future__ import annotations

import contextlib
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

from tests.group.machines import PASSWORD, PORT, connect, poll

MISTAKES = {}
UNNOTICED_SECONDS = 8
"""How long a mistake stays. This is enough for a sync, an exchange of hellos and an election."""


def mistake(step):
    MISTAKES[step.__name__] = step
    return step


@contextlib.contextmanager
def neighbor(run):
    """Yield the neighbor's primary, and afterwards check that the neighbor is unharmed too."""
    group = run.group
    primary = group.settle_neighbor()
    assert primary.ask("SET", "neighbor", "here") == "OK"
    yield primary
    group.settle_neighbor()
    for one in group.neighbors:
        poll(lambda one=one: one.ask("KEYS", "*") == ["neighbor"], what="the neighbor's data")
    assert group.settle().ask("EXISTS", "neighbor") == "0"


def swap_volume(machine, source):
    machine.server.kill()
    machine.wipe()
    shutil.copytree(source, machine.volume, dirs_exist_ok=True)
    machine.server.start()


def copy_volume(run, machine):
    """Return a copy of the machine's volume, as a snapshot would take it."""
    copy = run.group.directory / "volume-copy"
    shutil.rmtree(copy, ignore_errors=True)
    with machine.server.stopped():
        shutil.copytree(machine.volume, copy)
    return copy


@mistake
def wrong_address(run):
    """Point one member of each group at the other's primary, with and without a transaction."""
    with neighbor(run) as theirs:
        pairs = (run.any(), theirs), (run.random.choice(run.group.neighbors), run.primary)
        for machine, target in pairs:
            machine.ask("REPLICAOF", target.host, PORT)
            with connect(machine.host) as client, contextlib.suppress(ConnectionError):
                client.pipeline([("MULTI",), ("REPLICAOF", target.host, PORT), ("EXEC",)])
        time.sleep(UNNOTICED_SECONDS)


@mistake
def wrong_monitor(run):
    """Make one sentinel monitor the neighbor's primary, and correct that later."""
    machine = run.any()

    def monitor(host):
        assert machine.ask_sentinel("REMOVE", "main") == "OK"
        assert machine.ask_sentinel("MONITOR", "main", host, PORT, 2) == "OK"
        timeouts = "down-after-milliseconds", 5000, "failover-timeout", 10_000
        assert machine.ask_sentinel("SET", "main", "auth-pass", PASSWORD, *timeouts) == "OK"

    with neighbor(run) as theirs:
        monitor(theirs.host)
        time.sleep(UNNOTICED_SECONDS)
        monitor(run.primary.name)


@mistake
def wrong_volume(run):
    """Start a member on a copy of the volume of the neighbor's primary."""
    with neighbor(run) as theirs:
        swap_volume(run.victim(), copy_volume(run, theirs))


@mistake
def old_volume_and_file(run):
    """Bring back a member's volume and config file from before a switch."""
    machine = run.any()
    copy, text = copy_volume(run, machine), machine.config.read_text()
    run.settle()
    run.group.shardctl("failover", on=run.any())
    run.settle()
    run.clients.await_writes()
    machine.config.write_text(text)
    swap_volume(machine, copy)


@mistake
def failed_vote(run):
    """Request a failover from a sentinel that is cut off. Then restart one replica of two."""
    lost, restarted = run.random.sample(run.replicas, 2)
    asked = run.random.choice([run.primary, restarted])
    others = [one for one in run.group.machines if one is not asked]
    seen = asked.sentinel.log.read_text().count("not-elected")
    with contextlib.ExitStack() as stack:
        for other in others:
            stack.enter_context(asked.muted(other, "dport 26379"))
        assert asked.ask_sentinel("FAILOVER", "main", "COORDINATED") == "OK"
        poll(lambda: asked.sentinel.log.read_text().count("not-elected") > seen)
    with lost.unplugged():
        lost.kill()
        restarted.server.kill()
        restarted.server.start()
        run.clients.await_writes()
    lost.server.start()
    lost.sentinel.start()


@mistake
def concurrent_failovers(run):
    """Request a switch from all sentinels at once, while one replica has a slow link."""
    with run.random.choice(run.replicas).throttled(), ThreadPoolExecutor(3) as pool:
        words = "FAILOVER", "main", "COORDINATED"
        list(pool.map(lambda one: one.ask_sentinel(*words), run.group.machines))
        run.settle()
        run.clients.await_writes()


@mistake
def concurrent_changes(run):
    """Revoke one command on each member at once. Every revocation that got OK must hold."""
    machines, commands = run.group.machines, ("-flushall", "-flushdb", "-keys")

    def revoke(machine, command):
        return machine.ask("ACL", "SETUSER", "app", command)

    def rules():
        lines = [line for one in machines for line in one.ask("ACL", "LIST")]
        return [set(line.split()) for line in lines if line.startswith("user app ")]

    for _ in range(5):
        assert run.any().ask("ACL", "SETUSER", "app", "reset", "+@all") == "OK"
        with ThreadPoolExecutor(len(machines)) as pool:
            assert set(pool.map(revoke, machines, commands)) == {"OK"}
        poll(lambda: [one >= {*commands} for one in rules()] == [True] * 3, what=rules)


@mistake
def bulk_load(run):
    """Pipe 8 MB into the primary while both replicas have slow links."""
    writes = [("SET", f"bulk:{number % 100}", bytes(1000)) for number in range(8000)]
    first, second = run.replicas
    with first.throttled(), second.throttled(), connect(run.primary.host) as client:
        assert set(client.pipeline(writes)) == {b"+OK\r\n"}
        run.clients.await_writes()
