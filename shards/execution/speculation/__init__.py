"""Executes batches of cross-shard requests speculatively, and turns them into writes."""
