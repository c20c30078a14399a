"""Builds INFO's cpu, shards, workers and router sections."""

from __future__ import annotations

import os
import resource
from collections import Counter
from typing import Any

from actors.ipc.live_counts import ROOM_FOR_DATABASES
from actors.system.process_stats import resident_bytes
from router.common.info import Fields
from router.config import Config
from router.control.info.figures import Figures
from router.control.shape.reshaper import Reshaper
from router.control.stats.server_stats import ServerStats
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.slot_migration.mover import SlotMover
from shards.series_tables.links import has_marks


def cpu(figures: Figures, stats: ServerStats) -> Fields:
    own = resource.getrusage(resource.RUSAGE_SELF)
    processes = [one for one in (*figures.workers, *figures.replicator, *figures.shards) if one]
    system = sum(answer.get("cpu_system", 0.0) for answer in processes)
    user = sum(answer.get("cpu_user", 0.0) for answer in processes)
    if figures.node is None:
        system += own.ru_stime
        user += own.ru_utime
    # The CPU time of exited processes that the totals above do not include.
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    ledgers = stats.worker_ledgers.stats, stats.shard_ledgers.stats
    ended_system = ended.ru_stime - sum(ledger.past("cpu_system") for ledger in ledgers)
    ended_user = ended.ru_utime - sum(ledger.past("cpu_user") for ledger in ledgers)
    return [
        ("used_cpu_sys", f"{system:.6f}"),
        ("used_cpu_user", f"{user:.6f}"),
        ("used_cpu_sys_children", f"{max(ended_system, 0.0):.6f}"),
        ("used_cpu_user_children", f"{max(ended_user, 0.0):.6f}"),
        ("used_cpu_sys_main_thread", f"{own.ru_stime:.6f}"),
        ("used_cpu_user_main_thread", f"{own.ru_utime:.6f}"),
    ]


def cpu_seconds(figure: dict[str, Any]) -> str:
    """Format a process's user plus system CPU time in seconds, given its stats (`figure`)."""
    return f"{figure.get('cpu_user', 0.0) + figure.get('cpu_system', 0.0):.6f}"


def shards(
    figures: Figures, config: Config, supervisor: Supervisor, reshaper: Reshaper, moves: SlotMover
) -> Fields:
    owned: Counter[int] = Counter()
    for first, last, shard in supervisor.plan.slots:
        owned[shard] += last - first + 1
    joined = supervisor.joined_shards
    children = joined if figures.node is None else [supervisor.shards[figures.node]]
    found = list(zip(children, figures.shards, strict=False))  # a resize may be in progress
    fields: Fields = [("shards", len(found) if figures.node is None else len(joined))]
    fields += [("shardis_series_rules", 1)] * has_marks()
    shape = {**reshaper.figures(), "move_problem": moves.problem}
    fields += [(f"shape_{name}", _as_one_value(str(value))) for name, value in shape.items()]
    for child, answer in found:
        figure = answer or {}
        keys = sum(entry[0] for entry in figure.get("databases", {}).values())
        if config["databases"] <= ROOM_FOR_DATABASES:  # shared memory has a more recent count
            keys = supervisor.plan.status_board.counts.keys(child.index)
        saving = figure.get("persistence", {}).get("saving")
        line = (
            f"{_state(child)},slots={owned[child.index]},keys={keys}"
            f",used_memory={figure.get('used_memory', 0)},rss={figure.get('rss', 0)}"
            f",commands={figure.get('processed', 0)},cpu={cpu_seconds(figure)}"
            f",hits={figure.get('hits', 0)},misses={figure.get('misses', 0)}"
            f",expired={figure.get('expired', 0)},evicted={figure.get('evicted', 0)}"
            f",connections={figure.get('clients', {}).get('connections', 0)}"
            f",blocked={figure.get('blocked_clients', 0)}"
            f",queued_bytes={queued_bytes(figures.workers, child.index)}"
            f",unsynced_ms={figure.get('log', {}).get('unsynced_ms', 0)}"
            f",saved_perc={100 * saving[0] / max(saving[1], 1) if saving else 100:.2f}"
            f",spin={figure.get('spin_us', 0) / 1e6:.6f}"
        )
        fields.append((f"shard{child.index}", line))
    return fields


def _state(child: Child) -> str:
    return f"state={child.state},pid={child.pid},epoch={child.epoch},restarts={child.restarts}"


def _as_one_value(text: str) -> str:
    """Make `text` safe to use as an INFO value, by removing line breaks, "," and "=".

    INFO parsers would split the value at those characters.
    """
    return " ".join(text.replace("=", " ").replace(", ", "; ").replace(",", "").split())


def queued_bytes(workers: list[Any], shard: int) -> int:
    """Return the bytes of unanswered commands that workers have sent or queued for a shard."""
    return sum(
        worker["links"][shard]["bytes_in_flight"]
        for worker in workers
        if worker and len(worker.get("links", ())) > shard
    )


def workers(figures: Figures, supervisor: Supervisor) -> Fields:
    children = supervisor.workers if figures.node is None else []
    found = list(zip(children, figures.workers, strict=False))
    fields: Fields = [("workers", len(found) if figures.node is None else len(supervisor.workers))]
    for child, answer in found:
        figure = answer or {}
        line = (
            f"{_state(child)},connections={figure.get('connections', 0)}"
            f",tls_connections={figure.get('connections_by_kind', {}).get('tls', 0)}"
            f",unix_connections={figure.get('connections_by_kind', {}).get('unix', 0)}"
            f",failed_handshakes={figure.get('failed_handshakes', 0)}"
            f",rss={figure.get('rss', 0)},input_bytes={figure.get('input_bytes', 0)}"
            f",output_bytes={figure.get('output_bytes', 0)}"
            f",messages={sum(link['messages'] for link in figure.get('links', ()))}"
            f",commands={figure.get('processed', 0)},cpu={cpu_seconds(figure)}"
            f",spin={figure.get('spin_us', 0) / 1e6:.6f}"
        )
        fields.append((f"worker{child.index}", line))
    if (replicator := supervisor.replicator) is not None and figures.node is None:
        figure = next(iter(figures.replicator), None) or {}
        link = figures.replication.link
        line = (
            f"{_state(replicator)},rss={figure.get('rss', 0)}"
            f",rounds={link.rounds},dependent_rounds={link.dependent_rounds}"
            f",dropped_replicas={figures.replication.stats.limit_disconnections}"
            f",cpu={cpu_seconds(figure)}"
        )
        fields.append(("replicator", line))
    return fields


def router(stats: ServerStats) -> Fields:
    own = resource.getrusage(resource.RUSAGE_SELF)
    pid, commands = os.getpid(), sum(calls for calls, *_ in stats.commands.values())
    line = f"state=up,pid={pid},rss={resident_bytes(pid)},commands={commands}"
    return [("router", f"{line},cpu={own.ru_utime + own.ru_stime:.6f}")]
