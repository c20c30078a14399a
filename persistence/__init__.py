"""Data that outlives a process: RDB, snapshots, the AOF and commit records."""
