"""Descriptions of the INFO fields that Redis lacks, or that mean something else in shardis."""

ALWAYS = {
    "server": {
        "shardis_version": "The version of shardis.",
        "shardis_health": "`ok`, `damaged` or `stuck`.",
        "shardis_key_groups": (
            "The key groups in effect, [encoded](../internals/formats.md#key-groups)."
        ),
        "python_version": "The version of the interpreter.",
    },
    "memory": {
        "used_memory_rss": "An estimate for all processes, which counts shared pages once.",
        "total_system_memory": "The cgroup limit, if that is below physical memory.",
        "mem_in_transit": "[Temporary copies](memory.md#memory-in-transit) between shards.",
        "mem_transit_budget": "The limit on `mem_in_transit`.",
        "mem_pubsub": "An estimate for all subscriptions, which `used_memory` does not include.",
        "compressed_strings": "How many strings are [stored compressed](compression.md).",
        "compressed_strings_stored_bytes": "The memory of their values.",
        "compressed_strings_plain_bytes": "The sum of their lengths.",
        "used_memory_uncompressed": "What `used_memory` would be without compression, as in Redis.",
        "used_memory_uncompressed_human": "The same, with a unit.",
        "maxmemory_auto": "1 if `maxmemory` [follows the container](../guide/cache.md).",
        "eviction_policy": "That of `cache-databases`, or else `maxmemory-policy`.",
        "cache_databases": "The only databases that keys are evicted from, if any.",
        "mem_cached": "The memory of the keys that the policy may evict.",
        "mem_protected": "The rest of what counts towards `maxmemory`.",
        "maxmemory_effective": "Less than `maxmemory` while the cache has to run smaller.",
        "maxmemory_reduced_for": (
            "Why it does: `maxmemory` is above the advice, `overhead` such as fragmentation, or "
            "`snapshots`, `scripts`, `index_builds` or `slot_moves`. Otherwise empty."
        ),
        "maxmemory_capacity": "The estimated size from which the cache would have to run smaller.",
        "mem_free": "How much more the server can use, in its container or machine.",
        "mem_pressure_level": "The [step](memory.md#when-memory-runs-out) in force: 0 to 4.",
        "mem_pressure": (
            "Its name: `ample`, `give_back`, `hold_back`, `refuse` or `drop`. It is `unknown` "
            "instead of `ample` if `memory-limit` cannot be enforced."
        ),
        "mem_refusing_writes": "1 while commands get `-OOM` because the container is nearly full.",
        "mem_keys_exceed_limit": "1 if eviction cannot bring the server within `memory-limit`.",
        "mem_limit_unenforced": "1 if the kernel hides the usage that `memory-limit` applies to.",
        "mem_held_clients": (
            "Clients' buffers of 32 KiB or more, unanswered requests and `MONITOR` lines. Clients "
            "with `CLIENT NO-EVICT on` are left out."
        ),
        "mem_held_copies": "Memory beyond the backlog that waits for replicas and backups.",
        "mem_held_snapshots": "Old values that saves and syncs have queued, beyond 4 MB a shard.",
        "mem_held_scripts": "The growth of the processes during a running script.",
        "mem_held_index_builds": "Search indexes that are being built.",
        "mem_held_slot_moves": "The batch of slots that is being copied.",
        "mem_drops_clients": "How often clients were dropped for lack of memory, since the start.",
        "mem_drops_copies": "The same for replicas and continuous backups.",
        "mem_drops_snapshots": "The same for saves and full syncs.",
        "mem_drops_scripts": "The same for scripts.",
        "mem_drops_index_builds": "The same for index builds.",
        "mem_drops_slot_moves": "The same for slot migrations.",
    },
    "stats": {
        "stopped_scripts": "Scripts that were [stopped](../develop/scripts.md#slow-scripts)."
    },
    "persistence": {"rdb_saved_since_start": "0 until a snapshot succeeds."},
    "shards": {
        "shards": "The number of shards.",
        "shape_mode": "`auto`, `fixed`, or `manual` if slots were placed by hand.",
        "shape_max": "The most shards that `shards auto` would use.",
        "shape_target": "The number of shards after the current resize.",
        "shape_resizing": "1 during an automatic resize.",
        "shape_reason": "Why the server has this number of shards.",
        "shape_outlook": "What would change that number.",
        "shape_obstacle": "What prevents a change at the moment.",
        "shape_move_problem": "Why the last resize or slot move left slots where they were.",
        "shape_splits": "Automatic splits so far.",
        "shape_merges": "Automatic merges so far.",
        "shape_regroupings": "Changes to the learned key groups so far.",
        "shape_postponed": "Resizes that had to wait.",
        "shape_failed": "Resizes that failed.",
        "shape_on_demand": "How many shards a slot move may name; missing ones are started.",
        "shape_stuck": "1 if a merge has recently failed or had to wait.",
        "shape_failure": "Why a resize was abandoned. Empty once another has finished.",
        "shape_hold_seconds": "How long the last merge or failed trial still delays a split.",
        "shape_busy_slots": (
            "The number of [busy slots](sizing.md#busy-slots) that the placement is made for."
        ),
        "shape_busy_age_seconds": "How long ago those slots were measured; 0 without any.",
        "shape_corrections": "How often `shards auto` has placed the slots anew.",
        "shape_ticks": "How often the policy has run.",
        "shardN": (
            "One shard. `epoch` changes at each restart, `connections` are those on its shard "
            "port, `queued_bytes` is the size of its requests in flight, `unsynced_ms` the age of "
            "its oldest write awaiting fsync, and `saved_perc` its snapshot's progress. `cpu` is "
            "in seconds, and includes the [busy-polling](sizing.md#connections) in `spin`."
        ),
    },
    "workers": {
        "workers": "The number of workers.",
        "workerN": (
            "One worker. `messages` counts those sent to shards, and `commands` those that the "
            "worker executed itself."
        ),
    },
    "router": {"router": "The router."},
    "slots": {"slots_N": "A range of slots, as in `slots_0-8191`, and the `shard` that owns it."},
    "search": {
        "search_number_of_indexes": "The number of indexes.",
        "search_indexes_building": "How many of them are being built.",
        "search_used_memory_indexes": "Their memory, which counts towards `maxmemory`.",
    },
    "batching": {
        "cross_shard_commands": "Commands that used several shards, excluding a script's calls.",
        "dependent_requests": (
            "Requests that could not be split by shard, and `EXEC` calls on contended keys."
        ),
        "batched_requests": (
            "How many of those ran in a [batch](../develop/transactions.md#batches)."
        ),
        "batches": "The number of batches.",
        "batch_usec": "Time that batches spent waiting for and holding locks.",
        "link_messages": (
            "Messages between workers and shards. Large values and `zeromq-io-threads yes` are "
            "not counted."
        ),
        "link_reads": "The system calls that read those messages.",
        "path_fan_out": (
            "Keyless commands that ran on the shards without locks. The `path_` fields count "
            "cross-shard requests by [how they ran](../internals/transactions.md#paths)."
        ),
        "path_summary": "`PFCOUNT` calls that merged one summary from each shard.",
        "path_lock_free_read": "Reads that took no locks.",
        "path_one_phase": "Writes sent as a one-phase commit.",
        "path_bundle": "Requests that joined a [bundle](../develop/transactions.md#bundles).",
        "path_two_phase": "Requests that were split by shard in advance, and took locks.",
        "path_series_batch": "Commands on time series with compaction rules that ran in a batch.",
        "path_wait": "Blocking commands that ran outside a batch, whether or not they blocked.",
        "path_delegated_wait": "How many of those a shard served directly after a push.",
        "path_pipelined_exec": "`EXEC` calls that a worker ran command by command.",
        "path_pipelined_script": "Scripts that ran in a worker, other than those in an `EXEC`.",
        "path_own_locking": "`MIGRATE` and `DEBUG` calls that a worker ran.",
        "path_locked_fan_out": "Attempts to run a keyless command under locks.",
        "path_series_plan": "Attempts to run an unbatched command on series with compaction rules.",
        "path_stepwise_plan": "Attempts to run any other command in steps, under locks.",
    },
    "shardlatency": {
        "shardN_latency_usec": "A histogram of non-cumulative `upper bound=calls` buckets."
    },
    "health": {
        "disk_total_bytes": "The size of the file system of `dir`. The disk fields are "
        "missing while it does not respond.",
        "disk_free_bytes": "How much of it the server can still use.",
        "disk_writable": "0 if the server may not write to `dir`.",
        "disk_skipped_aof_bytes": "The size of the `skipped-aof-*` folders in `dir`.",
        "derived_config": "The directives whose value the server has chosen, each with the "
        "requested value, URL-encoded.",
        "data_losses": "How many shard crashes have lost acknowledged writes since the start.",
        "last_data_loss_time": "The Unix time of the last one, or 0.",
        "last_data_loss_since": "The Unix time from which it lost writes: that of the last "
        "snapshot, or else of the start. It is 0 with the AOF.",
        "client_pause_seconds": "The time left of a `CLIENT PAUSE`.",
        "maxclients_ceiling": "The highest `maxclients` that the open file limit allows.",
        "requirepass_overridden": "1 if the default user needs no password despite `requirepass`.",
    },
}
"""Descriptions of the fields that every server reports, by INFO section."""

SOMETIMES = {
    "health": {
        "busy_script": "`SCRIPT` or `FUNCTION`, while one is past `busy-reply-threshold`.",
        "failover_readiness": "On a group member: `ready`; `degraded` if some sentinels could not "
        "run a failover; `impossible` if too few could without the primary's machine; "
        "`unknown` if a step is not known to be possible.",
        "failover_readiness_reason": "What is wrong with each sentinel or replica.",
        "group_sentinelN": "A sentinel's `address`, and its `state`, which takes the rest of the "
        "line: `ok`, or why it could not run a failover.",
        "replica_ageN": "A replica's `ip` and `port`, and the age in `seconds` of the oldest write "
        "that it has not acknowledged.",
        "certificateN": "A loaded certificate file's `directive`, `expires_at` in Unix time, and "
        "the `lifetime` in seconds by which that is judged.",
    },
    "server": {"shardis_key_groups_hidden": "How many learned key groups this user may not see."},
    "clients": {
        "relayed_clients": "Connections to `primary-port` that are relayed to the primary.",
        "clients_waiting_for_primary": "Connections to `primary-port` that await a primary.",
        "held_clients": "Clients with a reply that `min-sync-replicas` is holding.",
        "held_bytes": "The size of those replies.",
        "total_held_replies": "Replies held so far.",
        "total_held_usec": "The time for which they were held.",
        "total_held_timeouts": "Holds that reached `sync-replicas-timeout`.",
        "sync_replicas": "The replicas that count for `min-sync-replicas`.",
        "sync_lease": "0 while reads are refused for lack of a confirmation.",
    },
    "persistence": {
        "shardis_merged_copy_status": "`err` if [`dump.rdb`](persistence.md#dumprdb) failed.",
        "shardis_unloaded_data": "Data that the start ignored because of `appendonly`.",
        "loading_indexed_perc": "The progress of search index builds during loading.",
    },
    "replication": {
        "master_link_error": "Why the link is down.",
        "master_link_stopped": "The link has [stopped](replication.md#stopped-links).",
        "refuses_stale_reads": "The replica answers `-MASTERDOWN`.",
        "lost_replicas": (
            "Replicas that have disconnected and not been replaced. A failover, restart or "
            "`CONFIG RESETSTAT` clears it."
        ),
        "missing_replicas": (
            "How many replicas are missing, judging by `sentinel-servers`. An unlisted replica "
            "can hide a missing one."
        ),
        "damaged": "The server is [damaged](replication.md#damaged-servers).",
        "damaged_reason": "The cause of the damage.",
        "stuck": "The server is [stuck](replication.md#stuck-servers).",
        "stuck_reason": "The process or disk that does not respond.",
        "stalled_seconds": "For how long replication has not advanced, from two seconds on.",
        "stalled_reason": "The cause of the stall.",
        "sentinel_state": "A group member's [readiness](availability.md#readiness).",
        "sentinel_state_reason": "Why the member is `isolated`.",
        "failover_steps": "`possible`, or why this member may refuse a sentinel's commands.",
        "member_id": "A group member's ID, which changes if it loses its volume.",
        "member_position": "[How recent](availability.md#comparing-positions) its data is.",
        "group_id": "The [ID of its group](availability.md#members), or `none`.",
        "group_members": "Digests of its listed servers and sentinels, and its `databases`.",
        "group_standing": (
            "`member`; `detached` on a primary that the sentinels have not confirmed; or `alone` "
            "on the last server, after `shardctl accept-loss`."
        ),
        "sync_guarantee": (
            "`active` if [no write can be lost](../guide/three-servers.md#no-lost-writes)."
        ),
        "sync_guarantee_reason": "Why the guarantee is `inactive`.",
        "backup_followers": "Connected followers of a continuous backup.",
        "backup_age_seconds": "The age of the latest state that the backup can restore.",
        "backup_restorable": "0 until the follower reports a state that can be restored.",
    },
    "cluster": {
        "cluster_member": "`server` on a node of a cluster across machines.",
        "cluster_down": "1 while that node considers its cluster down.",
        "cluster_bus_pid": "The PID of its bus process.",
        "cluster_bus_restarts": "Restarts of that process.",
    },
    "shards": {"shardis_series_rules": "1 if a time series has had a compaction rule."},
    "workers": {"replicator": "The process that produces or applies the replication stream."},
    "search": {
        "search_index_N": "An index's `name`, `docs`, `memory`, `failures` and `percent_indexed`, "
        "and `out_of_memory=1` if its build was stopped.",
        "search_skipped_index_N": "The `name` of an index that was not loaded, and the `reason`.",
    },
    "crosskeys": {
        "cross_keyN": "A key that dependent requests often declare, estimated by sampling.",
        "cross_prefixN": (
            "A prefix that all keys of such requests share, up to the given number of `colons`: "
            "a candidate for a [key group](../develop/key-groups.md)."
        ),
        "cross_sampleN": "The `keys` of a sampled request.",
    },
    "commandlatency": {
        "queue_wait_usec": "The longest sampled round trip to a shard in the last 10 seconds.",
        "latency_histogram_usec_NAME": "A command's histogram, as in `Shardlatency`.",
    },
    "slotstats": {
        "slot_N": "A slot's `keys`, and its estimated `memory`, `ops_per_sec` and `ops` so far."
    },
    "topkeys": {"largest_keyN": "The largest keys.", "busiest_keyN": "The busiest keys."},
}
"""Descriptions of the fields that appear only with some config, state or traffic, by section."""
