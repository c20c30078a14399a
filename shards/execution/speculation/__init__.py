"""Runs requests whose keys are on several shards, by trying them out on a single shard.

1. That shard receives copies of the other shards' keys.
2. It runs a batch of requests, and records their replies and their changes to the keys.
3. It rolls the batch back.
4. The recorded changes are committed as writes on the shards that own the keys.
"""
