"""Saves and loads RDB snapshots of all shards."""
