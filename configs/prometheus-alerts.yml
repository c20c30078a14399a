# Prometheus alert rules for shardis. Add this file to `rule_files`.
groups:
  - name: shardis
    rules:
      - alert: ShardisDown
        expr: redis_up == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The server does not respond.
      - alert: ShardisUnreachable
        expr: up == 0 and on (job, instance) max_over_time(shardis_process_up[1d])
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The metrics port does not respond.
      - alert: ShardisNoServer
        # By job, because replaced pods have new addresses, or none while they cannot start.
        expr: (max by (job) (max_over_time(shardis_process_up[1d]))
          or max by (job) (max_over_time(ALERTS{alertname="ShardisNoServer"}[1d]) and on (job) up))
          unless on (job) redis_up
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No server of this job can be scraped.
      - alert: ShardisProcessDown
        expr: shardis_process_up == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: A process of the server is not serving. Run shardctl status.
      - alert: ShardisProcessRestarting
        expr: increase(shardis_process_restarts_total[15m]) > 2
        labels:
          severity: warning
        annotations:
          summary: A process keeps restarting. Check the log.
      - alert: ShardisScriptStopped
        expr: increase(shardis_stopped_scripts_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: A script was stopped and rolled back. The server log names it.
      - alert: ShardisDamaged
        expr: shardis_replication_damaged == 1
        labels:
          severity: critical
        annotations:
          summary: A shard lost its data, and the server has stopped serving. Run shardctl doctor.
      - alert: ShardisStuck
        expr: shardis_replication_stuck == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The server refuses writes because a process or its disk is stuck.
      - alert: ShardisMemoryNearlyFull
        expr: redis_memory_used_bytes / (redis_memory_max_bytes > 0) > 0.9
          unless increase(redis_evicted_keys_total[1h]) > 0
          unless shardis_cache_databases > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Over 90% of maxmemory is used, and nothing is being evicted.
      - alert: ShardisProtectedDataNearlyFull
        expr: shardis_memory_protected_bytes / (redis_memory_max_bytes > 0) > 0.9
          and shardis_cache_databases > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Data outside the cache databases takes over 90% of maxmemory.
      - alert: ShardisMemoryPressure
        expr: shardis_check{check="pressure"} >= 2
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The container or machine is running out of memory. Run shardctl doctor.
      - alert: ShardisReplicaUndersized
        expr: shardis_check{check="undersized"} >= 2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A replica's maxmemory is too small for its primary's data.
      - alert: ShardisRejectingConnections
        expr: increase(redis_rejected_connections_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: Connections are being rejected. Check maxclients.
      - alert: ShardisRefusingClients
        expr: shardis_check{check="refused"} >= 2
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Commands are refused, or clients are dropped. Run shardctl doctor.
      - alert: ShardisWritesPaused
        expr: shardis_check{check="paused"} >= 2
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: CLIENT PAUSE or FAILOVER holds back all writes. Run shardctl doctor.
      - alert: ShardisSnapshotFailing
        expr: redis_rdb_last_bgsave_status == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Snapshots fail. Check the disk.
      - alert: ShardisAofFailing
        expr: redis_aof_last_write_status == 0 or redis_aof_last_bgrewrite_status == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: AOF writes or rewrites fail. Check the disk.
      - alert: ShardisDatabaseEmptied
        expr: redis_db_keys == 0 and max_over_time(redis_db_keys[15m]) > 1000
          unless on (job, instance) redis_loading_dump_file == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A database that had over 1,000 keys is now empty.
      - alert: ShardisResizeFailing
        expr: increase(shardis_shape_decisions_total{decision="failed"}[1h]) > 2
        labels:
          severity: warning
        annotations:
          summary: Automatic resizes keep failing. The server log says why.
      - alert: ShardisMergeBlocked
        expr: shardis_shape_stuck == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: One shard would be faster, but the shards could not be merged. Run shardctl doctor.
      - alert: ShardisReplicaLinkDown
        expr: redis_master_link_up == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The replica is not following its primary.
      - alert: ShardisReplicaLost
        expr: shardis_lost_replicas > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A replica is missing. Run shardctl doctor on the primary.
      - alert: ShardisSyncGuaranteeInactive
        expr: shardis_sync_guarantee_inactive == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A failover can lose writes despite min-sync-replicas. Run shardctl doctor.
      - alert: ShardisConfigDrift
        expr: shardis_shared_config_drift == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A failover could change the group's users or settings. Run shardctl doctor.
      - alert: ShardisReplicaLagging
        expr: redis_connected_slave_lag_seconds > 10 or shardis_connected_replica_lag_bytes > 128e6
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: A replica is far behind, so a failover to it would lose writes.
      - alert: ShardisBackupBehind
        expr: shardis_backup_age_seconds > 60
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The continuous backup is more than a minute behind.
      - alert: ShardisBackupMissing
        # The second line keeps it firing after the last sample has left the range.
        expr: (max by (job) (max_over_time(shardis_backup_age_seconds[1d]))
          or max by (job) (max_over_time(ALERTS{alertname="ShardisBackupMissing"}[1d]) and on (job) up))
          unless on (job) shardis_backup_age_seconds
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: No server of this job has seen the backup follower since a restart or failover.
      - alert: ShardisScriptBusy
        expr: shardis_check{check="script"} >= 3
        labels:
          severity: critical
        annotations:
          summary: A script blocks the server. Run shardctl doctor.
      - alert: ShardisFailoverImpossible
        expr: shardis_check{check="failover"} >= 3
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The sentinels could not replace the primary. Run shardctl doctor.
      - alert: ShardisPasswordOverridden
        expr: shardis_check{check="password"} >= 3
        labels:
          severity: critical
        annotations:
          summary: requirepass is set, but the default user needs no password. Run shardctl doctor.
      - alert: ShardisClientBuffers
        expr: shardis_check{check="buffers"} >= 2
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Clients do not read their replies. Run shardctl doctor.
      - alert: ShardisCertificateExpiring
        expr: shardis_check{check="certificate"} >= 2
        labels:
          severity: warning
        annotations:
          summary: A TLS certificate expires soon. Run shardctl doctor.
      - alert: ShardisDiskNearlyFull
        expr: shardis_check{check="disk"} >= 2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The data directory is nearly full, or not writable. Run shardctl doctor.
      - alert: ShardisDataNotLoaded
        expr: shardis_check{check="unloaded"} >= 2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The start skipped a snapshot or an AOF. Run shardctl doctor.
      - alert: ShardisSplitBlocked
        # The check passes between two attempts to split.
        expr: max_over_time(shardis_check{check="split"}[5m]) >= 2
        for: 7m
        labels:
          severity: warning
        annotations:
          summary: The server is saturated, but a split does not fit. Run shardctl doctor.
