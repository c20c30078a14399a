"""Stores data that outlives a process: RDB snapshots, the AOF and cross-shard commit records."""
