"""Describes commands to clients and tools: their docs, keys, aliases and error counts."""
