"""Runs batches of cross-shard requests speculatively on one shard.

The shard runs a batch on copies of the other shards' keys, records its replies and changes, and
rolls it back. The changes are then committed as writes on the shards that own the keys.
"""
