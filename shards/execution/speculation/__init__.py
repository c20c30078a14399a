"""Runs batches of cross-shard requests speculatively, and turns their results into writes."""
