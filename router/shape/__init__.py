"""Chooses the number of shards for `shards auto`, without I/O. See docs/internals/resharding.md."""
