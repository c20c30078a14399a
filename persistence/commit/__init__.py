"""Shared-memory records that let a cross-shard commit survive the crash of a process."""
