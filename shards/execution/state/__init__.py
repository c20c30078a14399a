"""Per-shard state beside the data: locks, blocked clients, watches, tracking, maxmemory."""
