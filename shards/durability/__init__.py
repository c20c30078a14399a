"""A shard's side of persistence: it writes and loads its snapshot and its AOF."""
