"""Test steps that cause an unplanned failover in a group of one primary and two replicas.

There are two kinds of steps:

- A `@fault` is a general failure, such as a crash or a network partition.
- A `@schedule` is an exact sequence of failures that tests one safety rule of elections. It loses
  acknowledged writes if that rule is disabled, and must lose none otherwise. It has the name of its
  rule in replication/election/rules.py.

At the start of a schedule, A is the primary, and B and C are the replicas.
"""

from __future__ import annotations

import contextlib
import signal
import time

from tests.group.machines import PORT, connect, poll
from tests.support.patience import until
from tests.support.resp_client import encode

FAULTS, SCHEDULES = {}, {}
FROM_SERVER, TO_SERVER = f"sport {PORT}", f"dport {PORT}"
SHARDS = "shardis-s0", "shardis-s1", "shardis-s2"
ELECTION_SECONDS = 12
"""Long enough for a forbidden election to complete, if a rule fails to prevent it."""


def fault(step):
    FAULTS[step.__name__] = step
    return step


def schedule(step):
    SCHEDULES[step.__name__.replace("_", "-")] = step


def primaries(*machines):
    return [one for one in machines if one.info().get("role") == "master"]


def await_successor(*machines):
    return poll(lambda: primaries(*machines), what="no failover")[0]


def allow(condition, seconds=ELECTION_SECONDS):
    """Wait up to `seconds` for a condition that may never hold. Return whether it held."""
    with contextlib.suppress(AssertionError):
        return bool(poll(condition, seconds))
    return False


@contextlib.contextmanager
def lagging(run):
    """Block replication to a random subset of the replicas, so that they lack the last writes."""
    with contextlib.ExitStack() as stack:
        for replica in run.random.sample(run.replicas, run.random.choice([0, 1, 1, 2])):
            stack.enter_context(run.primary.muted(replica, FROM_SERVER))
        time.sleep(run.random.uniform(0, 0.8))
        yield


@contextlib.contextmanager
def frozen(program, pids=None):
    program.send(signal.SIGSTOP, pids)
    yield
    program.send(signal.SIGCONT, pids)


@fault
def crash(run):
    with lagging(run):
        run.primary.server.kill()
        if run.random.random() < 0.3:
            await_successor(*run.replicas)
        run.primary.server.start()
        await_successor(*run.replicas)


@fault
def lost_volume(run):
    with lagging(run):
        run.primary.server.kill()
        run.primary.wipe()
        run.primary.server.start()
        await_successor(*run.replicas)


@fault
def lost_machine(run):
    with lagging(run), run.primary.unplugged():
        run.primary.kill()
        await_successor(*run.replicas)
        run.clients.await_writes()
    run.primary.server.start()
    run.primary.sentinel.start()


@fault
def partition(run):
    with lagging(run), run.primary.cut_from(*run.replicas):
        await_successor(*run.replicas)
        time.sleep(run.random.choice([0, 2]))


@fault
def freeze(run):
    with lagging(run), frozen(run.primary.server):
        await_successor(*run.replicas)
        time.sleep(run.random.choice([0, 2]))


@fault
def stalled_shard(run):
    """Freeze one shard of the primary until a failover happens or ELECTION_SECONDS have passed.

    If there is no failover, writes resume on the same primary once the shard gets SIGCONT.
    """
    server = run.primary.server
    with frozen(server, [run.random.choice(server.named(SHARDS))]):
        allow(lambda: primaries(*run.replicas))


@fault
def crashed_shard(run):
    server = run.primary.server
    with lagging(run):
        server.send(signal.SIGKILL, [run.random.choice(server.named(SHARDS))])
    allow(lambda: primaries(*run.replicas))


def await_event(run, event):
    """Wait until any sentinel logs `event`, ignoring occurrences from before this call."""

    def count():
        return sum(one.sentinel.log.read_text().count(event) for one in run.group.machines)

    before = count()
    until(lambda: count() > before, what=f"no {event}")


@contextlib.contextmanager
def during_election(run):
    """Make the sentinels start a failover, and run the `with` block before it completes.

    During the block, the old primary A is unaware of the failover, and can still send writes to
    replica B. Replica C gets none of them, but is about to be promoted.
    """
    a, (b, c) = run.primary, run.replicas
    with contextlib.ExitStack() as to_c, a.muted(b, FROM_SERVER), a.muted(c, FROM_SERVER):
        link_to_b = a.streaming(b)
        to_c.enter_context(a.streaming(c))
        await_event(run, "+elected-leader")
        # Let B and C report their state to the leading sentinel. It promotes C only once A's lease,
        # the time for which A may still serve reads, has expired.
        time.sleep(0.7)
        to_c.close()
        with link_to_b:
            yield


@schedule
def fence(run):
    """Check that a replica stops acknowledging writes once it has joined an election.

    The old primary keeps sending writes to replica B, while replica C is promoted without them. Any
    of these writes that B acknowledged would be lost.
    """
    with during_election(run):
        await_successor(run.replicas[1])
        run.clients.await_writes()


@schedule
def quorum(run):
    """Check that a replica that lacks writes cannot win an election on its own.

    Replica C misses some writes. Then the primary A dies while the up-to-date replica B is frozen,
    so C is the only server that can take part in the election.
    """
    a, (b, c) = run.primary, run.replicas
    with a.muted(c, FROM_SERVER):
        run.clients.await_writes(20)
        a.server.kill()
        with frozen(b.server):
            allow(lambda: primaries(c))
    await_successor(b, c)
    a.server.start()


@schedule
def epoch_order(run):
    """Check that a server with the latest primary's writes beats one with a higher offset.

    1. The primary A is cut off from its replicas. A large write then puts its offset far ahead.
    2. Replica B is promoted, replicates some writes to replica C, and dies.
    3. A is reachable again. C must win the election against it, or B's writes are lost.
    """
    a = run.primary
    with a.cut_from(*run.replicas):
        with connect(a.host) as client, contextlib.suppress(OSError):
            # Flow control would stop reading a large request.
            client.send(encode("EVAL", "redis.call('SET', 'tail', ('x'):rep(2 ^ 21))", 0))
            client.read_reply()
        b = run.group.settle(without=a)
        run.clients.await_writes(20)
        b.server.kill()
    await_event(run, "+promoted-slave")
    b.server.start()


@schedule
def first_byte(run):
    """Check that a replica does not count as up to date as soon as it starts to sync.

    1. Replica C misses some writes of the primary A.
    2. A freezes, and replica B is promoted. C starts to sync from B, over a slow link.
    3. B dies before C has caught up, and A resumes.
    4. A must win the election against C, or those writes are lost.
    """
    a, (b, c) = run.primary, run.replicas
    with c.throttled():
        with a.muted(c, FROM_SERVER):
            for _ in range(20):
                assert a.ask("SET", "filler", bytes(1 << 20)) == "OK"
            run.clients.await_writes(20)
            a.server.send(signal.SIGSTOP)
            link = {"master_host": b.name, "master_link_status": "up"}
            until(lambda: link.items() <= c.info().items())
            b.server.kill()
        a.server.send(signal.SIGCONT)
        await_event(run, "+promoted-slave")
    b.server.start()


@schedule
def abstain(run):
    """Check that a replica whose disk was wiped does not count toward an election's quorum.

    Only replica B receives the primary's last writes. The primary is then killed, and B restarts
    empty. If B counted, a server that lacks those writes would be promoted.
    """
    a, (b, c) = run.primary, run.replicas
    with a.muted(c, FROM_SERVER):
        run.clients.await_writes(20)
        a.server.kill()
        b.server.kill()
        b.wipe()
        b.server.start()
        allow(lambda: primaries(b, c))
    a.server.start()


@schedule
def remember(run):
    """Check that a replica does not return to the old primary if it restarts mid-election.

    1. Replica B joins an election, and so promises to stop replicating from the primary A.
    2. B restarts while the promotion of replica C is delayed.
    3. B must keep its promise. Otherwise it acknowledges new writes from A, which C lacks.
    """
    a, (b, c) = run.primary, run.replicas
    for one in a, c:  # so that only B's sentinel leads, also when the promotion is late
        one.ask_sentinel("SET", "main", "quorum", 4)
    for one in a, b, c:
        one.ask_sentinel("SET", "main", "failover-timeout", 60_000)
    with contextlib.ExitStack() as delay:
        with during_election(run):
            delay.enter_context(b.muted(c, TO_SERVER))
            await_event(run, "+selected-slave")
        b.server.kill()
        b.server.start()
        if allow(lambda: b.info().get("sentinel_state") == "ready"):
            run.clients.await_writes(20)
    await_successor(c)
    for one in a, b, c:
        one.ask_sentinel("SET", "main", "quorum", 2, "failover-timeout", 10_000)
