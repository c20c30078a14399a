"""Serializes keys that move between shards."""
