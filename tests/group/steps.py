"""Test steps to apply to a healthy primary and its two replicas while clients keep writing.

There are two kinds of steps:

- A `@routine` step, such as a rolling restart, must lose no acknowledged write.
- A `@failure` step, such as killing the primary, may lose writes unless `WAIT 2` confirmed them.

With synchronous replication (`min-sync-replicas`), a step may lose acknowledged writes only if it
causes several failures at once.
"""

from __future__ import annotations

import contextlib
import shutil
import signal
import time

from shardctl.undo import receipts
from tests.group.machines import PRIMARY_PORT, SENTINEL_PORT, SETTLE_SECONDS, connect
from tests.support.patience import until

ROUTINE, FAILURES = {}, {}
DELETE_EVERYWHERE = """
for db = 0, 15 do redis.call('SELECT', db) redis.call('DEL', KEYS[1]) end
return redis.status_reply('OK')
"""
SLOW_SCRIPT = """
if ARGV[2] == 'write' then redis.call('INCR', KEYS[1]) end
for _ = 1, ARGV[1] do for _ = 1, 1e6 do end end
"""


def routine(step):
    ROUTINE[step.__name__] = step


def failure(step):
    FAILURES[step.__name__] = step


def insist(machine, *words):
    """Retry a command until it succeeds, since it may be refused during other maintenance."""
    with connect(machine.host) as client:
        until(lambda: not client.call(*words).startswith(b"-"), what=words, ignoring=())


@routine
def switch(run):
    run.group.shardctl("failover", on=run.any(), port=SENTINEL_PORT)


@routine
def rolling_restart(run):
    for machine in run.random.sample(run.group.machines, 3):
        machine.server.terminate()
        machine.sentinel.terminate()
        machine.server.start()
        machine.sentinel.start()
        run.group.settle()


@routine
def stop_all(run):
    """Stop everything in the safe order (sentinels, primary, replicas), then start it again."""
    machines = [run.primary, *run.replicas]
    for machine in machines:
        machine.sentinel.terminate()
    with contextlib.suppress(ConnectionError):
        run.primary.ask("SHUTDOWN")
    for machine in machines:
        machine.server.terminate()
    for machine in run.random.sample(machines, 3):
        machine.server.start()
        machine.sentinel.start()


@routine
def restart_shard(run):
    run.group.shardctl("restart", *run.random.choice([("shard", 0), ("shards",)]), on=run.victim())


@routine
def restart_workers(run):
    run.group.shardctl("restart", "workers", "--grace", 1, on=run.victim())


@routine
def upgrade(run):
    run.group.shardctl("upgrade", on=run.victim())


@routine
def resize(run):
    machine = run.victim()
    action = "add" if int(machine.ask("CONFIG", "GET", "shards")[1]) < 3 else "remove"
    run.group.shardctl("shards", action, on=machine)
    run.group.shardctl("config", "rewrite", on=machine)


@routine
def reshape(run):
    """Change the primary's shard count, and wait until all servers have the same count.

    Half the time, a failover is started right after the change.
    """

    def counts():
        found = [machine.info("shards") for machine in run.group.machines]
        return {one["shards"] if one["shape_resizing"] == "0" else None for one in found}

    for machine in run.group.machines:
        # With `shards auto`, a replica adopts its primary's shard count.
        insist(machine, "CONFIG", "SET", "shards", "auto")
    count = run.random.choice(sorted({"1", "2", "3"} - {run.primary.info("shards")["shards"]}))
    insist(run.primary, "DEBUG", "RESHAPE", count)
    if run.random.random() < 0.5:
        ROUTINE["switch"](run)
    until(lambda: len(found := counts()) == 1 and None not in found, SETTLE_SECONDS, counts)


@routine
def move_slots(run):
    machine, first = run.victim(), run.random.randrange(14_000)
    run.group.shardctl("move", f"{first}-{first + 2000}", "--to", 1, on=machine)
    run.group.shardctl("rebalance", "--yes", on=machine)


@routine
def persist(run):
    machine = run.victim()
    for command in run.random.sample(["BGSAVE", "BGREWRITEAOF", "SAVE"], 2):
        insist(machine, command)
    idle = {"rdb_bgsave_in_progress": "0", "aof_rewrite_in_progress": "0"}
    until(lambda: idle.items() <= machine.info("persistence").items(), SETTLE_SECONDS)


@routine
def toggle_aof(run):
    machine = run.victim()
    insist(machine, "CONFIG", "SET", "appendonly", "no")
    insist(machine, "CONFIG", "SET", "appendonly", "yes")
    idle = {"aof_rewrite_scheduled": "0", "aof_rewrite_in_progress": "0"}
    until(lambda: idle.items() <= machine.info("persistence").items(), SETTLE_SECONDS)


@routine
def disturb_clients(run):
    insist(run.primary, "CLIENT", "PAUSE", 1500, run.random.choice(["WRITE", "ALL"]))
    insist(run.primary, "CLIENT", "KILL", "TYPE", run.random.choice(["replica", "normal"]))


@routine
def full_sync(run):
    insist(run.primary, "DEBUG", "CHANGE-REPL-ID")
    insist(run.primary, "CLIENT", "KILL", "TYPE", "replica")


@routine
def reset_sentinels(run):
    for machine in run.group.machines:
        machine.ask_sentinel("RESET", "main")
        run.group.settle()


@routine
def inspect(run):
    for words in ("status",), ("slots",), ("latency",), ("clients",), ("bigkeys",):
        run.group.shardctl(*words, on=run.victim())


@routine
def copy_data(run):
    machine, copy = run.victim(), run.group.directory / "copy"
    run.group.shardctl("backup", copy, on=machine)
    run.group.shardctl("export", copy / "export.rdb", on=machine)
    shutil.rmtree(copy)
    run.group.shardctl("backup", "--verify", run.group.backup)


@routine
def configure(run):
    machine = run.victim()
    fsync, workers = run.random.choice(["always", "everysec"]), run.random.randint(1, 3)
    run.group.shardctl("config", "set", "appendfsync", fsync, on=machine)
    run.group.shardctl("config", "set", "io-workers", workers, on=machine)
    insist(machine, "ACL", "SETUSER", "reader", "on", "nopass", "+@read", "~*")
    run.group.shardctl("config", "rewrite", on=machine)


@routine
def slow_script(run):
    """Run a script that keeps one of the primary's shards busy past the sentinels' timeout.

    The other shards stay responsive.
    """
    started = time.monotonic()
    run.primary.ask("EVAL", SLOW_SCRIPT, 1, "slow", 50, "write")
    rounds = int(50 * 12 / (time.monotonic() - started))
    with contextlib.suppress(ConnectionError):
        key, kind = f"slow:{run.random.randrange(4)}", run.random.choice(["read", "write"])
        run.primary.ask("EVAL", SLOW_SCRIPT, 1, key, rounds, kind)


@routine
def restart_follower(run):
    follower = run.group.follower
    run.random.choice([follower.terminate, follower.kill])()
    run.clients.await_writes()
    follower.start()


@routine
def undo_flush(run):
    with run.clients.paused():
        run.await_backup()
        insist(run.primary, "FLUSHALL")
        run.group.shardctl(
            "undo", run.group.backup, "--before-flush", on=run.any(), port=PRIMARY_PORT
        )
        insist(run.primary, "EVAL", DELETE_EVERYWHERE, 1, receipts.KEY)


@routine
def restore_backup(run):
    run.check_backup()


@routine
def lose_replica_volume(run):
    replica = run.random.choice(run.replicas)
    replica.server.kill()
    replica.wipe()
    replica.server.start()


@routine
def lose_replica_machine(run):
    replica = run.random.choice(run.replicas)
    with replica.unplugged():
        replica.kill()
        until(lambda: run.primary.info()["connected_slaves"] == "1", SETTLE_SECONDS)
        run.clients.await_writes()
        run.clients.probe(run.primary)
    replica.server.start()
    replica.sentinel.start()


@failure
def forced_failover(run):
    assert run.any().ask_sentinel("FAILOVER", "main") == "OK"
    until(lambda: run.primary.info()["role"] == "slave", SETTLE_SECONDS)


@failure
def kill_primary(run):
    run.primary.server.kill()
    time.sleep(run.random.choice([0, 8]))
    run.primary.server.start()


@failure
def kill_process(run):
    machine, prefix = run.victim(), run.random.choice(["shardis-s0", "shardis-w", "shardis-repl"])
    pid = run.random.choice(machine.server.named(prefix))
    run.note(f"kill {prefix} of {machine}")
    machine.server.send(signal.SIGKILL, [pid])
    time.sleep(1)


@failure
def freeze_primary(run):
    run.primary.server.send(signal.SIGSTOP)
    time.sleep(run.random.choice([3, 12]))
    run.primary.server.send(signal.SIGCONT)


@failure
def lose_primary_volume(run):
    run.primary.server.kill()
    run.primary.wipe()
    run.primary.server.start()


@failure
def lose_primary_machine(run):
    with run.primary.unplugged():
        if is_dead := run.random.random() < 0.5:
            run.primary.kill()
            run.primary.wipe()
        successor = run.group.settle(without=run.primary)
        run.clients.await_writes()
        run.clients.probe(successor)
    if is_dead:
        run.primary.server.start()
        run.primary.sentinel.start()


@failure
def crash_all(run):
    """Kill all servers at once, erase the primary's disk, and restart them in random order."""
    for machine in run.group.machines:
        machine.server.send(signal.SIGSTOP)
    for machine in run.group.machines:
        machine.server.kill()
    run.primary.wipe()
    for machine in run.random.sample(run.group.machines, 3):
        machine.server.start()
        time.sleep(run.random.choice([0, 2]))


@failure
def reset_without_primary(run):
    run.primary.server.kill()
    for machine in run.group.machines:
        machine.ask_sentinel("RESET", "main")
    run.primary.server.start()


@failure
def fill_disk(run):
    machine, crashes = run.victim(), run.random.random() < 0.5
    with machine.disk_full(run.random.choice([0, 1 << 13, 1 << 20])):
        machine.ask("BGREWRITEAOF")
        time.sleep(run.random.choice([3, 10]))
        if crashes:
            machine.server.kill()
    if crashes:
        machine.server.start()
