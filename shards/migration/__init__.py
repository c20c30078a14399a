"""A shard's side of slot migration, as source or target."""
