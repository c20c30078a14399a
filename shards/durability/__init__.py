"""Writes and loads one shard's snapshot and AOF."""
