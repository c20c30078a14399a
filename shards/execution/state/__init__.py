"""Holds a shard's state other than data: locks, blocked clients, watches, tracking, maxmemory."""
