"""The policy behind `shards auto`, without I/O. See docs/internals/resharding.md."""
