"""Runs the shard process: startup, the event loop, messages from the router, and stats."""
