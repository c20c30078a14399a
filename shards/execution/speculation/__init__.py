"""Runs batches of cross-shard requests on trial, and turns their results into writes to commit."""
