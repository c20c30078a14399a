"""The query language, and how a shard evaluates and ranks a query."""
