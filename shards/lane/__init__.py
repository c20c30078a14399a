"""Defines the interface through which Cython and Python command handlers use their shard."""
