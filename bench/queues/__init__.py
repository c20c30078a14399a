"""Benchmarks job queue frameworks on shardis and Redis, with default settings and no hash tags."""
