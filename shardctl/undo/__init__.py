"""Implements `shardctl undo`, which restores keys from a backup into a running server.

Except for command.py, these modules need the compiled extensions.
"""
