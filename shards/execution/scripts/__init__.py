"""Runs Lua scripts inside a shard, directly or speculatively."""
