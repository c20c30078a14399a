"""Holds one shard's search indexes, and updates them as its keys change."""
