"""shardctl assess: estimates how a Redis workload would perform on shardis, before a migration."""
