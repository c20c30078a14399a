"""Rewrites, locates and recovers the AOFs of all shards."""
