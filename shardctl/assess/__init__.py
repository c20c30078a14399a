"""shardctl assess: judges a Redis workload before a migration."""
