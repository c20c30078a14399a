"""Provides the client handling that all processes with clients share.

This includes running commands that need another process, CLIENT PAUSE, and closing connections
gracefully before a restart.
"""
