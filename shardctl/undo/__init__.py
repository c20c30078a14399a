"""Implements `shardctl undo`, which restores keys from a backup into a running server.

These modules need the compiled extensions.
"""
