"""Finds the EXEC blocks that set a short TTL. It has no Python interface."""
