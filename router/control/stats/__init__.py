"""Collects stats from workers and shards, and keeps the totals across their restarts."""
