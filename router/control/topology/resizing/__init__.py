"""Changes the number of shards."""
