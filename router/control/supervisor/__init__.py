"""Starts, watches and restarts child processes, and resolves in-doubt transactions."""
