"""Coordinates snapshots, AOF rewrites and crash recovery across all shards."""
