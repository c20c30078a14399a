"""Limits the replay of missed messages. It has no Python interface."""
