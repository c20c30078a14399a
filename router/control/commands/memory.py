"""The server-wide MEMORY subcommands. MEMORY USAGE is in shards/commands/server.py."""

from __future__ import annotations

from typing import TYPE_CHECKING

from actors.system.process_stats import own_process_stats
from protocol.commands import Request, Response
from protocol.version import REPORTED
from router.control.admin import GATHERED, Call, admin_command
from router.control.commands.replies import write_value
from router.control.components import Components, inject
from router.control.stats.stats import Database, merged_databases, total

if TYPE_CHECKING:
    from router.config import Config
    from router.control.bus.bus import Bus
    from router.control.replication.role import Replication
    from router.control.stats.server_stats import ServerStats
    from router.control.supervisor.fanout import Fanout

SMALL_BYTES = 5 << 20
"""MEMORY DOCTOR does not analyze a server that uses less than this."""
FIELDS_74 = (
    "overhead.db.hashtable.lut",
    "overhead.db.hashtable.rehashing",
    "db.dict.rehashing.count",
    "allocator.muzzy",
)
"""The fields of MEMORY STATS that Redis 7.4 added."""


async def memory_fields(
    config: Config, stats: ServerStats, replication: Replication, bus: Bus | None
) -> tuple[dict[str, int | float], dict[int, Database]]:
    """Return the fields of MEMORY STATS in Redis's order, and the per-database statistics.

    `allocator.*` is summed over the shards' malloc statistics. `fragmentation` is the ratio of
    malloc's resident memory to the memory that it has allocated.
    """
    workers, shards = await stats.fanout.ask_both({"op": "stats"})
    used = total(shards, "used_memory")
    peak = stats.supervisor.plan.status_board.note_memory(used)
    startup = total(shards, "startup_memory")
    overhead = total(shards, "overhead_memory")
    clients = total(workers, "client_bytes")
    shard_resident = stats.resident.total(shards)
    resident = shard_resident + stats.resident.total([own_process_stats(), *workers])
    allocated = total(shards, "allocator_allocated")
    active = total(shards, "allocator_active")
    databases = merged_databases(shards)
    keys = sum(database.keys for database in databases.values())
    dataset = max(used - overhead, 0)
    status = await replication.status(drain=False)
    backlog, of_replicas = status.buffer_bytes(config["repl-backlog-size"])
    result: dict[str, int | float] = {
        "peak.allocated": peak,
        "total.allocated": used,
        "startup.allocated": startup,
        "replication.backlog": backlog,
        "clients.slaves": of_replicas,
        "clients.normal": clients,
        "cluster.links": bus.status.buffered_bytes if bus else 0,
        "aof.buffer": 0,
        "lua.caches": total(shards, "script_bytes"),
        "functions.caches": total(shards, "library_bytes"),
        "overhead.db.hashtable.lut": total(shards, "table_bytes"),
        "overhead.db.hashtable.rehashing": total(shards, "rehashing_bytes"),
        "overhead.total": overhead,
        "db.dict.rehashing.count": total(shards, "rehashing_tables"),
        "keys.count": keys,
        "keys.bytes-per-key": max(used - startup, 0) // keys if keys else 0,
        "dataset.bytes": dataset,
        "dataset.percentage": dataset * 100 / max(used - startup, 1),
        "peak.percentage": used * 100 / max(peak, 1),
        "allocator.allocated": allocated,
        "allocator.active": active,
        "allocator.resident": active,
        "allocator.muzzy": 0,  # a page state of jemalloc
        "allocator-fragmentation.ratio": active / max(allocated, 1),
        "allocator-fragmentation.bytes": active - allocated,
        "allocator-rss.ratio": 1.0,
        "allocator-rss.bytes": 0,
        "rss-overhead.ratio": resident / max(shard_resident, 1),
        "rss-overhead.bytes": resident - shard_resident,
        "fragmentation": active / max(allocated, 1),
        "fragmentation.bytes": active - allocated,
    }
    if not REPORTED.has_74:
        result = {name: value for name, value in result.items() if name not in FIELDS_74}
    return result, databases


@admin_command("MEMORY|STATS", arity=2, **GATHERED)
async def memory_stats(call: Call, components: Components) -> None:
    """Show what memory is used for."""
    fields, databases = await inject(memory_fields, components)
    shown: dict[str, object] = {}
    for name, value in fields.items():
        shown[name] = value
        for number, database in databases.items() if name == "functions.caches" else ():
            shown[f"db.{number}"] = {
                "overhead.hashtable.main": database.table_bytes,
                "overhead.hashtable.expires": database.expiring_table_bytes,
                "overhead.hashtable.slot-to-keys": 0,  # not needed: each slot has its own table
            }
    write_value(call.reply, shown)


@admin_command("MEMORY|DOCTOR", arity=2, **GATHERED)
async def memory_doctor(call: Call, components: Components) -> None:
    """Return a readable report on memory problems."""
    fields, _ = await inject(memory_fields, components)
    findings: list[str] = []
    if fields["peak.allocated"] > fields["total.allocated"] * 1.5:
        findings.append(
            "Peak memory usage was much higher than it is now. MEMORY PURGE may return "
            "unused memory to the operating system."
        )
    if fields["allocator-fragmentation.ratio"] > 1.4:
        findings.append(
            "The RSS of the shards is much larger than their data, because of fragmentation "
            "or deleted keys. Try MEMORY PURGE."
        )
    if fields["total.allocated"] < SMALL_BYTES:
        findings = ["The dataset is too small to analyze."]
    text = "\n".join(findings) or "No memory problems found."
    call.reply.verbatim(text.encode() + b"\n", b"txt")


@admin_command("MEMORY|PURGE", arity=2, request=Request.ALL_SHARDS, response=Response.ALL_SUCCEEDED)
async def memory_purge(call: Call, fanout: Fanout) -> None:
    """Give free memory back to the system."""
    await fanout.ask_shards({"op": "purge"})
    call.reply.ok()


@admin_command("MEMORY|MALLOC-STATS", arity=2, **GATHERED)
async def memory_malloc_stats(call: Call, fanout: Fanout) -> None:
    """Return the allocator statistics of each shard."""
    answers = await fanout.ask_shards({"op": "malloc"})
    lines = [
        f"shard {index}: " + ", ".join(f"{name} {value}" for name, value in answer.items())
        for index, answer in enumerate(answers)
        if answer
    ]
    call.reply.verbatim("\n".join(lines).encode() + b"\n", b"txt")
