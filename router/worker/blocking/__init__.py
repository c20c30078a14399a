"""Blocking commands whose keys are on several shards (docs/internals/blocking.md)."""
