"""Replication with Redis's protocol; see docs/internals/replication.md."""
