"""Serves a shard's own TCP port, where cluster clients reach the shard without a worker process."""
