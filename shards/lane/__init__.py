"""The interface between a shard and its command handlers, both Cython and Python."""
