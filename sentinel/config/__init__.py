"""Reads and rewrites sentinel.conf, which holds both the settings and the persistent state."""
