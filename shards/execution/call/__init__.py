"""Runs a single command, and serves the blocked clients that it wakes."""
