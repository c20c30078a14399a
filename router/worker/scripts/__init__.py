"""Lua scripts that need several shards, and the script debugger."""
