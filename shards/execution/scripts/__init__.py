"""Runs Lua scripts inside a shard."""
