"""A deterministic simulation that runs workers, shards and clients in one process from a seed."""
