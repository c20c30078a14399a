"""Implements the replicator, the process that handles replication as a primary and as a replica."""
