"""Builds INFO's memory section."""

from __future__ import annotations

from typing import TYPE_CHECKING

from actors.ipc.pressure import PRESSURE, Holder, Level
from actors.system.container import STATED, memory_bytes
from actors.system.process_stats import own_process_stats
from protocol.settings.eviction import cache_databases, eviction_policy
from protocol.settings.transit import transit_budget
from router.common.info import Fields, human, sized, usage_fields
from router.config.auto_memory import is_automatic
from router.control.info.figures import Figures
from router.control.stats.stats import largest, total

if TYPE_CHECKING:
    from router.config import Config
    from router.control.bus.bus import Bus
    from router.control.stats.server_stats import ServerStats


def memory(figures: Figures, config: Config, stats: ServerStats, bus: Bus | None) -> Fields:
    PRESSURE.poll()
    used = total(figures.shards, "used_memory")
    shard_resident = stats.resident.total(figures.shards)
    resident = stats.resident.total([*figures.workers, *figures.replicator]) + shard_resident
    allocated = total(figures.shards, "allocator_allocated")
    active = total(figures.shards, "allocator_active")
    startup = total(figures.shards, "startup_memory")
    overhead = total(figures.shards, "overhead_memory")
    peak = used  # no peak is tracked per node
    if figures.node is None:
        resident += stats.resident.total([own_process_stats()])
        peak = stats.supervisor.plan.status_board.note_memory(used)
    backlog, of_replicas = figures.replication.buffer_bytes(config["repl-backlog-size"])
    pubsub = total(figures.shards, "channel_bytes") + total(figures.clients, "subscriber_bytes")
    maximum = config["maxmemory"]
    cached = total(figures.shards, "cached_bytes")
    protected = max(used - total(figures.shards, "uncounted_bytes") - cached, 0)
    policy = eviction_policy(config.values)
    capacity = stats.cache_limit.capacity(cached + protected, cached)
    usage = usage_fields(used, peak, overhead, startup)
    return [
        *usage[:2],
        *sized("used_memory_rss", resident),
        *usage[2:],
        ("allocator_allocated", allocated),
        ("allocator_active", active),
        ("allocator_resident", active),
        ("allocator_muzzy", 0),  # a page state of jemalloc
        *sized("total_system_memory", PRESSURE.limit_bytes or memory_bytes()),
        *script_memory(figures),
        *sized("maxmemory", maximum),
        ("maxmemory_policy", config["maxmemory-policy"]),
        ("allocator_frag_ratio", f"{active / max(allocated, 1):.2f}"),
        ("allocator_frag_bytes", active - allocated),
        ("allocator_rss_ratio", "1.00"),
        ("allocator_rss_bytes", 0),
        ("rss_overhead_ratio", f"{resident / max(shard_resident, 1):.2f}"),
        ("rss_overhead_bytes", resident - shard_resident),
        # This covers only the shards' allocators. Interpreter memory would dominate a small server.
        ("mem_fragmentation_ratio", f"{active / max(allocated, 1):.2f}"),
        ("mem_fragmentation_bytes", active - allocated),
        ("mem_not_counted_for_evict", total(figures.shards, "uncounted_bytes")),
        ("mem_replication_backlog", backlog),
        ("mem_total_replication_buffers", backlog + of_replicas),
        ("mem_clients_slaves", of_replicas),
        ("mem_clients_normal", total(figures.clients, "client_bytes")),
        ("mem_cluster_links", bus.status.buffered_bytes if bus else 0),
        ("mem_aof_buffer", 0),
        ("mem_allocator", "libc"),
        ("mem_overhead_db_hashtable_rehashing", total(figures.shards, "rehashing_bytes")),
        ("active_defrag_running", 0),
        ("lazyfree_pending_objects", total(figures.shards, "lazyfree_pending")),
        ("lazyfreed_objects", total(figures.shards, "lazyfreed")),
        ("mem_in_transit", total(figures.shards, "transit_bytes")),
        ("mem_transit_budget", transit_budget(config.values)),
        ("mem_pubsub", pubsub),
        *compression(figures, used),
        ("maxmemory_auto", int(is_automatic(config))),
        ("eviction_policy", policy),
        ("cache_databases", " ".join(map(str, cache_databases(config.values)))),
        ("mem_cached", cached),
        ("mem_protected", protected),
        ("maxmemory_effective", min(stats.cache_limit.size or maximum, maximum)),
        ("maxmemory_reduced_for", stats.cache_limit.cause),
        ("maxmemory_capacity", maximum if policy == "noeviction" else capacity),
        *pressure(),
    ]


def compression(figures: Figures, used: int) -> Fields:
    """Return the fields about compress-strings."""
    stored = total(figures.shards, "compressed_stored_bytes")
    plain = total(figures.shards, "compressed_plain_bytes")
    return [
        ("compressed_strings", total(figures.shards, "compressed_strings")),
        ("compressed_strings_stored_bytes", stored),
        ("compressed_strings_plain_bytes", plain),
        *sized("used_memory_uncompressed", used + max(plain - stored, 0)),
    ]


def pressure() -> Fields:
    """Return the level of memory pressure, and what each kind of holder has and has lost."""
    overflows = PRESSURE.ignores_stated_limit and PRESSURE.is_refusing
    level = Level(max(PRESSURE.level, Level.DROP * overflows))
    return [
        ("mem_free", max(PRESSURE.free_bytes, 0)),
        ("mem_pressure_level", int(level)),
        ("mem_pressure", "unknown" if STATED.is_unenforced and not level else level.name.lower()),
        ("mem_refusing_writes", PRESSURE.is_refusing),
        ("mem_keys_exceed_limit", PRESSURE.ignores_stated_limit),
        ("mem_limit_unenforced", int(STATED.is_unenforced)),
        *((f"mem_held_{one.name.lower()}", PRESSURE.held_bytes(one)) for one in Holder),
        *((f"mem_drops_{one.name.lower()}", PRESSURE.drops(one)) for one in Holder),
    ]


def script_memory(figures: Figures) -> Fields:
    """Return the Lua fields of INFO memory.

    Memory is summed over the processes. The numbers of scripts, functions and libraries are not,
    because the shards hold copies of the same ones.
    """
    shards = figures.shards
    eval_bytes = total([*figures.workers, *shards], "lua_bytes")
    function_bytes = total(shards, "function_lua_bytes")
    scripts, libraries = total(shards, "script_bytes"), total(shards, "library_bytes")
    return [
        ("used_memory_lua", eval_bytes),
        ("used_memory_vm_eval", eval_bytes),
        ("used_memory_lua_human", human(eval_bytes)),
        ("used_memory_scripts_eval", scripts),
        ("number_of_cached_scripts", largest(shards, "scripts")),
        ("number_of_functions", largest(shards, "functions")),
        ("number_of_libraries", largest(shards, "libraries")),
        ("used_memory_vm_functions", function_bytes),
        *sized("used_memory_vm_total", eval_bytes + function_bytes),
        ("used_memory_functions", libraries),
        *sized("used_memory_scripts", scripts + libraries),
    ]
