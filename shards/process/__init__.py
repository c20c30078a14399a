"""Runs the shard process: startup, the event loop, messages from the control process, and stats."""
