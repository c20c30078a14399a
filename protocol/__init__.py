"""Defines the wire formats and command metadata that all processes share. It does no I/O.

This includes RESP, the framing of messages from workers to shards, hash slots, the positions of
keys in commands, and error texts.
"""
