"""Implements replication with Redis's protocol. See docs/internals/replication.md."""
