"""Command execution inside a shard: batches, locks, blocking, scripts and rollback."""
