"""The replicator process."""
