"""Parses search queries, and finds and ranks their matches on a shard."""
