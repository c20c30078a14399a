"""Implements `shards auto`, in which the server chooses its own shard count."""
