"""Presents each shard as a cluster node with its own port."""
